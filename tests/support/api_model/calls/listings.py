"""Ranges and listings. Each is a read of every record that it covers."""

from tests.support.api_model.calls import CRDTS, NATIVE, step
from tests.support.api_model.calls.keys import check_present
from tests.support.api_model.model.history import Mismatch
from tests.support.api_model.model.tables import RECORD_KEYS

PREFIXES = ("", "", "a", "ab", "b/", "r", "z")
BOUNDS = (None, None, "1", "2", "3", "4")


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


def _check_records(c, call, pairs, covered):
    listed = _by_key(pairs, covered)
    for key in covered:
        if key not in listed:
            c.table.records[key].check(call, c.record.empty)
        elif not listed[key]:
            raise Mismatch(f"wrong listing: {key} is listed without a value")
        else:
            c.at(key).check_found(call, listed[key])


def _with_prefix(c):
    prefix = c.random.choice(PREFIXES)
    return prefix, [key for key in RECORD_KEYS if key[0].startswith(prefix)]


@step(NATIVE)
def list_records(c, prefix=None):
    prefix, covered = _with_prefix(c) if prefix is None else (prefix, RECORD_KEYS)
    call, records = c.read(lambda: list(c.open().records(prefix=prefix)))
    _check_records(c, call, [(one.key, one.sort_key, one.found) for one in records], covered)


@step(NATIVE, weight=0.5)
def list_items(c):
    prefix, covered = _with_prefix(c)
    covered = [key for key in covered if not key[1]]
    if c.table.resolution in CRDTS and c.chance(0.5):
        call, items = c.read(lambda: list(c.open_elements().items(prefix=prefix)))
        listed = _by_key([(key, "", plain) for key, plain in items], covered)
        for key in covered:
            c.table.records[key].check(call, c.contents(listed.get(key)))
    else:
        call, items = c.read(lambda: list(c.open().items(prefix=prefix)))
        _check_records(c, call, [(key, "", found) for key, found in items], covered)


@step(NATIVE, weight=0.5)
def list_keys(c):
    prefix, covered = _with_prefix(c)
    table = c.open_elements() if c.table.resolution in CRDTS and c.chance(0.5) else c.open()
    call, keys = c.read(lambda: list(table.keys(prefix=prefix)))
    listed = _by_key([(key, "", None) for key in keys], [(key, "") for key, _ in covered])
    for key in covered:
        if (key[0], "") in listed:
            check_present(c, call, [other for other in covered if other[0] == key[0]])
        else:
            c.table.records[key].check(call, c.record.empty)


@step(NATIVE)
def read_range(c):
    start, end = c.random.choice(BOUNDS), c.random.choice(BOUNDS)
    reverse, limit = c.chance(0.5), c.random.choice((None, None, 1, 2))
    options = {"start": start, "end": end, "reverse": reverse, "limit": limit}
    call, records = c.read(lambda: list(c.open().range("r", **options)))
    covered = sorted(
        (key for key in RECORD_KEYS if key[0] == "r" and (start or "") <= key[1] < (end or "z")),
        reverse=reverse,
    )
    listed = [("r", text_of(one.sort_key)) for one in records]
    if listed != [key for key in covered if key in listed][:limit]:
        raise Mismatch(f"wrong listing: range({options}) has returned {listed}")
    if len(listed) == limit:
        covered = covered[: covered.index(listed[-1]) + 1]
    _check_records(c, call, [(one.key, one.sort_key, one.found) for one in records], covered)
