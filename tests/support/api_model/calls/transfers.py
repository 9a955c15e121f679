"""The commands that carry a table's contents elsewhere: export with import, and undo."""

import csv
import gzip
import json
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial

from kvorum.backup.continuous.service import ContinuousBackup, Intervals
from kvorum.simulator.exemptions import Exemption
from tests.support.api_model.calls import ELEMENTS, NATIVE, VALUES, elements, step
from tests.support.api_model.calls.sequences import write_in_sequence
from tests.support.api_model.calls.tables import settings_of
from tests.support.api_model.model.history import NEVER, SECOND, Expiry, Mismatch
from tests.support.api_model.model.records import NAMES
from tests.support.api_model.model.tables import RECORD_KEYS

# An import turns an expiry time into a lifetime, so the time can move by the duration of a request.
EXPIRY_TOLERANCE_US = SECOND
INTERVALS = Intervals(poll_us=SECOND // 2, save_us=SECOND // 2)
# An undo widens its period by "at most two seconds at the start and about five at the end".
UNDO_MARGIN_US = 5 * SECOND // 2
BAD_PERIOD_US = 3 * SECOND


def _read_all(c, name=""):
    """Return the ``Found`` of every record, without checking it."""
    return dict(zip(RECORD_KEYS, c.open(name).get_many(RECORD_KEYS), strict=True))


@step(NATIVE, weight=0.7)
def export_and_import(c):
    """Export a table now, and import the file into a table that has other contents."""
    program, name = c.program, f"{c.table.name}-copy{c.program.new_number()}"
    formats = ("jsonl", "jsonl.gz", *["csv"] * (c.table.resolution in VALUES))
    file = program.folder / f"{name}.{c.choose('format', formats)}"
    call, _ = c.read(program.command, "export", str(file), "--table", c.table.name)
    if program.is_healthy_until_end():
        _import(c, call, file, name)
    else:
        c.table.parts[name] = _LaterImport(partial(_import, export=call, file=file, name=name))


class _LaterImport:
    def __init__(self, finish):
        self.finish = finish


def _import(c, export, file, name):
    settings = settings_of(c.table)
    settings.pop("ttl_seconds", None)
    c.client.create_table(name, **settings | ({} if c.is_atomic else {"r": c.program.n}))
    earlier = {key: _write_other_contents(c.at(key), name) for key in c.some_keys()}
    c.program.command("import", str(file), "--table", name)
    copies = _read_all(c, name)
    if c.table.may_have_lifetimes:
        # Values can expire between the export and this read.
        export = replace(export, ended=c.now, over_at=c.now)
    expired = set(_expired_keys(c, file))
    for key, found in copies.items():
        record, contents = c.table.records[key], c.contents_of(found)
        expires_at = c.expiry_of(found)
        try:
            if contents == earlier.get(key, record.empty) and expires_at == NEVER:
                # The file lacks the record, unless it has the same contents.
                # An import also skips a row that has expired, even if the original lives on.
                with c.program.excusing(Exemption.EXPIRED_EXPORT.when(key in expired)):
                    _check_either(record, export, record.empty, contents)
            else:
                record.check(export, contents, NEVER if expires_at == NEVER else None)
                _check_expiry(c.at(key), export, contents, expires_at)
        except Mismatch as error:
            raise Mismatch(f"wrong copy: {key} in {file.suffix}: {error}") from None


def _expired_keys(c, file):
    """Yield the keys for which an export has a value that has expired by now."""
    with (gzip.open if file.suffix == ".gz" else open)(file, "rt", encoding="utf-8-sig") as lines:
        rows = list(csv.DictReader(lines) if file.suffix == ".csv" else map(json.loads, lines))
    latest = datetime.fromtimestamp(
        (c.program.epoch_us + c.now + EXPIRY_TOLERANCE_US) / SECOND, UTC
    )
    for row in rows:
        for value in row.get("siblings", [row]):
            text = value.get("expires_at")
            if text and text != "never" and datetime.fromisoformat(text) <= latest:
                yield row["key"], row.get("sort_key", "")


def _check_either(record, call, first, second):
    try:
        record.check(call, first)
    except Mismatch:
        record.check(call, second)


def _check_expiry(c, export, contents, expires_at):
    """Compare the expiry in the copy with that of the original, if that is still the same."""
    original = c.open().get(c.key[0], **c.where)
    is_unchanged = c.record.last_write_at < export.began and export.is_reliable
    if is_unchanged and original and abs(c.expiry_of(original) - expires_at) > EXPIRY_TOLERANCE_US:
        raise Mismatch(f"{contents} expires at {expires_at}, not {c.expiry_of(original)}")


def _write_other_contents(c, name):
    number = c.program.new_number()
    if c.table.resolution == "counter":
        c.open_elements(name)[c.key].add(number)
        return number
    if c.table.resolution in ELEMENTS:
        written = elements.new_elements(c, c.random.sample(NAMES, 2))
        c.open_elements(name)[c.key].change(*elements.python_form(c, written))
        return written if c.record.is_map else frozenset(written)
    c.open(name).set(c.key[0], c.encoding.value_of(number), **c.where)
    return frozenset([number])


@step(NATIVE, weight=0.15)
def undo(c):
    """Let the program write for a while under a continuous backup, and then undo those writes."""
    if not c.program.is_healthy_until_end() or c.program.parts.get("undo"):
        return
    c.program.parts["undo"] = True
    try:
        under_backup(c, partial(_undo_a_period, c))
    finally:
        c.table.is_reserved = c.table.is_dropped


def wall_clock(c):
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=c.program.epoch_us + c.now)


def under_backup(c, function):
    """Start a continuous backup, and call a function with its folder while the backup runs."""
    program, stopping = c.program, []
    folder = program.folder / f"backup{program.new_number()}"
    folder.mkdir()
    program.parts["continuous backup"] = True
    now = partial(wall_clock, c)
    service = ContinuousBackup(program.new_client(), folder, now=now, intervals=INTERVALS)

    def serve():
        with closing(service):
            while not stopping:
                service.step()

    def call():
        try:
            program.wait_until(lambda: service.reported is not None or c.table.is_dropped)
            function(folder)
        finally:
            stopping.append(True)

    program.together([serve, call])


def _pause_writes(c):
    c.table.is_reserved = True
    c.program.wait_until(lambda: len(c.table.steps) == 1 or c.table.is_dropped)
    c.program.sleep(UNDO_MARGIN_US)


def _undo_a_period(c, folder):
    program, table = c.program, c.table
    _pause_writes(c)
    since, (call, before) = wall_clock(c), c.read(_read_all, c)
    contents = {key: c.at(key).check_found(call, found) for key, found in before.items()}
    program.sleep(UNDO_MARGIN_US)
    table.is_reserved = table.is_dropped
    write_in_sequence(c)
    program.sleep(BAD_PERIOD_US)
    _pause_writes(c)
    call = c.begin()
    times = ["--since", since.isoformat(), "--until", wall_clock(c).isoformat()]
    for key, found in before.items():
        expiry = _expiry_after_undo(c, found)
        table.records[key].overwrite(call, contents[key], lambda expiry=expiry: expiry)
    c.run(call, program.command, "undo", str(folder), "--table", table.name, *times, "--yes")
    program.sleep(call.visible_at - call.ended)
    read, after = c.read(_read_all, c)
    for key, found in after.items():
        try:
            c.at(key).check_found(read, found)
        except Mismatch as error:
            raise Mismatch(f"wrong undo: {key}: {error}") from None


def _expiry_after_undo(c, found):
    """Values get back their expiry times. A read shows only one time for several siblings."""
    expires_at = c.expiry_of(found)
    if c.table.resolution == "siblings" and len(found.values) > 1 and c.table.may_have_lifetimes:
        return Expiry(0, NEVER)
    if expires_at == NEVER:
        return Expiry(NEVER, NEVER)
    return Expiry(expires_at - EXPIRY_TOLERANCE_US, expires_at + EXPIRY_TOLERANCE_US)
