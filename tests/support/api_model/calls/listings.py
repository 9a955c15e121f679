"""Ranges and listings. Each is a read of every record that it covers."""

from tests.support.api_model.calls import CRDTS, NATIVE, step
from tests.support.api_model.calls.keys import check_present
from tests.support.api_model.model.history import Mismatch
from tests.support.api_model.model.tables import RECORD_KEYS
from tests.support.api_model.options import check_read, read_options

PREFIXES = ("", "a", "ab", "b/", "r", "z")
# The sort keys are "", "1", "2/é" and "3". Each bound is on a record, between two, or beyond all.
# The third number is the limit.
RANGES = (
    (None, None, None), ("1", "3", None), ("1", None, 2), (None, "3", 3), ("2", "4", None),
    ("", "2/é", None), ("1", "1", None), ("3", "1", None), (None, "", None), ("4", None, None),
    (None, None, 1), ("1", "3", 1), (None, None, 0),
)  # fmt: skip


def text_of(key):
    return key.decode() if isinstance(key, bytes) else key


def _by_key(pairs, covered):
    """Return the listed results by record, after checking that each belongs there once."""
    listed = {(text_of(key), text_of(sort_key)): result for key, sort_key, result in pairs}
    if len(listed) < len(pairs) or not listed.keys() <= set(covered):
        raise Mismatch(
            f"wrong listing: {[pair[:2] for pair in pairs]} instead of some of {covered}"
        )
    return listed


def _check_records(c, call, pairs, covered, options):
    listed = _by_key(pairs, covered)
    for found in listed.values():
        if found.fallback_read or found.may_miss_acknowledged:
            call.is_reliable = call.is_healthy
        if not c.is_atomic:
            check_read(c.table.plan, call, found, options)
    for key in covered:
        if key not in listed:
            c.table.records[key].check(call, c.record.empty)
        elif not listed[key]:
            raise Mismatch(f"wrong listing: {key} is listed without a value")
        else:
            c.at(key).check_found(call, listed[key])


def _rows_of(records):
    return [(one.key, one.sort_key, one.found) for one in records]


def _as_elements(c):
    return c.table.resolution in CRDTS and c.branch("as elements", (False, True))


def _with_prefix(c):
    prefix = c.choose("prefix", PREFIXES, 0.2)
    return prefix, [key for key in RECORD_KEYS if key[0].startswith(prefix)]


def _first_page(c):
    size = c.choose("first page", (None, 1), 0.6)
    return {} if size is None else {"first_page_size": size}


@step(NATIVE)
def list_records(c, prefix=None, options=None):
    prefix, covered = _with_prefix(c) if prefix is None else (prefix, RECORD_KEYS)
    options = read_options(c) | _first_page(c) if options is None else options
    call, records = c.listing(c.open().records, prefix=prefix, **options)
    _check_records(c, call, _rows_of(records), covered, options)


@step(NATIVE, weight=0.5)
def list_items(c):
    as_elements, (prefix, covered) = _as_elements(c), _with_prefix(c)
    covered = [key for key in covered if not key[1]]
    if as_elements:
        call, items = c.listing(c.open_elements().items, prefix=prefix, **_first_page(c))
        listed = _by_key([(key, "", plain) for key, plain in items], covered)
        for key in covered:
            c.table.records[key].check(call, c.contents(listed.get(key)))
    else:
        options = read_options(c)
        call, items = c.listing(c.open().items, prefix=prefix, **options, **_first_page(c))
        _check_records(c, call, [(key, "", found) for key, found in items], covered, options)


@step(NATIVE, weight=0.5)
def list_keys(c):
    as_elements, (prefix, covered) = _as_elements(c), _with_prefix(c)
    table, options = (c.open_elements(), {}) if as_elements else (c.open(), read_options(c))
    call, keys = c.listing(table.keys, prefix=prefix, **options, **_first_page(c))
    listed = _by_key([(key, "", None) for key in keys], [(key, "") for key, _ in covered])
    for key in covered:
        if (key[0], "") in listed:
            check_present(c, call, [other for other in covered if other[0] == key[0]])
        else:
            c.table.records[key].check(call, c.record.empty)


@step(NATIVE)
def read_range(c):
    reverse = c.branch("reverse", (False, True))
    start, end, limit = c.choose("range", RANGES)
    options = {"start": start, "end": end, "reverse": reverse, "limit": limit} | read_options(c)
    call, records = c.listing(c.open().range, "r", **options, **_first_page(c))
    first, last = start or "", "z" if end is None else end
    covered = sorted(
        (key for key in RECORD_KEYS if key[0] == "r" and first <= key[1] < last), reverse=reverse
    )
    listed = [("r", text_of(one.sort_key)) for one in records]
    if listed != [key for key in covered if key in listed][:limit]:
        raise Mismatch(f"wrong listing: range({options}) has returned {listed}")
    if len(listed) == limit:
        covered = covered[: covered.index(listed[-1]) + 1] if listed else []
    _check_records(c, call, _rows_of(records), covered, options)
