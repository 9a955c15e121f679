"""The command ``kvorum backup history``."""

from binascii import unhexlify
from contextlib import suppress
from datetime import datetime, timedelta
from math import ceil
from typing import Annotated, Final

from kvorum.backup.continuous.history import History, Minute, Step, Version, has_items
from kvorum.backup.continuous.periods import local_text, round_down, round_up, time_of
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.repository import find_backup
from kvorum.backup.undo.contents import contents_of, visible_in
from kvorum.cli.backup.location import KeyFile, open_location
from kvorum.cli.backup.output import contents_text, entry_document, file_errors_as
from kvorum.cli.data.export import json_text
from kvorum.cli.framework.common_options import directory, utf8
from kvorum.cli.framework.output import out, shown, typed_bytes
from kvorum.cli.framework.parser import nearest
from kvorum.cli.framework.time_arguments import Moment
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import decode_item, json_of
from kvorum.dynamodb.operations.schema.attribute_values import checked_item
from kvorum.dynamodb.operations.schema.key_encoding import key_bytes
from kvorum.errors import CommandFailed, SettingsInvalid
from kvorum.model.dynamodb_cuts import without_undo
from kvorum.model.dynamodb_locks import LOCK_SEPARATOR
from kvorum.model.dynamodb_names import public_names
from kvorum.model.quorum import Resolution

DEFAULT_PERIOD: Final = timedelta(days=1)
MINUTE: Final = timedelta(minutes=1)
BAR_WIDTH: Final = 30
VALUE_BYTES: Final = 200  # Longer contents are cut, except with --json.


def history(
    location: Annotated[
        str, "SRC", "The folder or bucket of a continuous backup.", {"check": directory}
    ],
    table: Annotated[str, "--table, -t NAME", "Show only this table.", {"check": utf8}] = "",
    key: Annotated[
        str | None, "--key KEY", "Show the versions of this key. Requires --table."
    ] = None,
    sort_key: Annotated[str | None, "--sort-key KEY", "Show only this sort key of --key."] = None,
    hex_key: Annotated[
        bool, "--hex-key", "Interpret --key and --sort-key as hexadecimal bytes."
    ] = False,
    since: Annotated[
        Moment | None,
        "--since TIME",
        "The start of the period. The default is a day before its end.",
    ] = None,
    until: Annotated[
        Moment | None, "--until TIME", "The end of the period. The default is the backup's end."
    ] = None,
    key_file: KeyFile = None,
) -> None:
    """Show when records were written or deleted, and when tables were dropped.

    Without --key, a bar chart shows the writes (+) and deletes (-) of each minute. Records that
    nodes copy to each other, for example after a join, count as well. With --key, each version is
    listed with the two times between which it was written, which suit kvorum undo as --since and
    --until. With --json, the command prints a line for each minute or version.
    """
    if key is not None and not table:
        raise SettingsInvalid("--key requires --table")
    if sort_key is not None and key is None:
        raise SettingsInvalid("--sort-key requires --key")
    if since and until and until.time <= since.time:
        raise SettingsInvalid(f"--until {local_text(until.time)}: must be later than --since")
    keys, sort_keys = _spellings(key, hex_key), _spellings(sort_key, hex_key)
    source = open_location(location, key_file)
    with file_errors_as(source):
        find_backup(source)
        timeline = Timeline(source)
    if not timeline.spans:
        raise SettingsInvalid(
            f"{location}: there is no log here; only `kvorum backup --continuous` saves a history"
        )
    first, last = time_of(timeline.spans[0].start_us), time_of(timeline.spans[-1].end_us)
    end = min(until.time, last) if until else last
    period = since.time if since else end - DEFAULT_PERIOD, end
    log = History(source, timeline, table, period, _show_progress)
    if not log.spans:
        raise SettingsInvalid(
            f"{location} has no restore points in this period. Its log begins at "
            f"{local_text(first)} and ends at {local_text(last)}; `kvorum backup list` shows gaps"
        )
    out.note(f"history from {local_text(time_of(log.start_us))} to {local_text(end)}")
    with file_errors_as(source, CommandFailed):
        try:
            if keys:
                _show_versions(log, table, keys, sort_keys)
            else:
                _show_chart(log, table)
        except BackupDamaged as error:
            raise CommandFailed(
                f"{error}. Choose another period with --since and --until"
            ) from None


def _show_progress(fraction: float) -> None:
    out.progress(f"reading the log: {fraction:.0%}")


def _spellings(typed: str | None, is_hex: bool) -> set[bytes]:
    """Return the forms in which a key can be stored. DynamoDB tables encode numbers."""
    if typed is None:
        return set()
    try:
        spellings = {unhexlify(typed) if is_hex else typed_bytes(typed)}
    except ValueError:
        raise SettingsInvalid(f"--hex-key: {typed!r} is not hexadecimal") from None
    if not is_hex and typed.isascii():
        with suppress(Failure):  # The key is not a number.
            item = {"key": {"N": typed}}
            checked_item(item)
            spellings.add(key_bytes("key", item["key"]))
    return spellings


def _check_table(log: History, name: str) -> None:
    if name and not log.tables:
        hint = nearest(name, public_names(log.names))
        raise SettingsInvalid(
            f"--table {name}: no such table existed in this period{hint or '.'} If the table was "
            "dropped earlier, pass an earlier --since"
        )


def _dropped_names(step: Step) -> list[str]:
    return public_names(table["name"] for table in step.dropped)


def _times(step: Step | None) -> dict[str, object]:
    return {"after": step and step.after.isoformat(), "by": step and step.by.isoformat()}


def _time_cells(step: Step | None) -> list[str]:
    if step is None:
        return ["(earlier)", ""]
    return [local_text(round_down(step.after)), local_text(round_up(step.by))]


# The chart.


def _show_chart(log: History, table: str) -> None:
    minutes = log.minutes()
    _check_table(log, table)
    for start, writes, deletes, drops in minutes:
        dropped = [
            {"table": name} | _times(step) for step in drops for name in _dropped_names(step)
        ]
        out.json(
            {"minute": start.isoformat(), "writes": writes, "deletes": deletes, "dropped": dropped}
        )
    peak = max([1, *[minute.writes + minute.deletes for minute in minutes]])
    rows: list[list[str]] = []
    for previous, minute in zip([None, *minutes], minutes, strict=False):
        if previous and minute.start - previous.start > MINUTE:
            note = "not polled; the writes count in the next row"
            rows.append([_minute_text(previous.start + MINUTE), "", "", "", note])
        elif previous and _is_idle(previous) and _is_idle(minute):
            rows[-1][-1] = f"idle until {_minute_text(minute.start + MINUTE)}"
            continue
        rows.append(_chart_row(minute, peak))
    out.table(["!minute", ">writes", ">deletes", "!chart", "events"], rows)


def _is_idle(minute: Minute) -> bool:
    return not (minute.writes or minute.deletes or minute.drops)


def _minute_text(start: datetime) -> str:
    return start.astimezone().isoformat(" ", "minutes")


def _chart_row(minute: Minute, peak: int) -> list[str]:
    bar = "+" * ceil(minute.writes * BAR_WIDTH / peak) + "-" * ceil(
        minute.deletes * BAR_WIDTH / peak
    )
    events = "; ".join(
        f"{name} dropped after {local_text(step.after)}"
        for step in minute.drops
        for name in _dropped_names(step)
    )
    return [_minute_text(minute.start), f"{minute.writes:,}", f"{minute.deletes:,}", bar, events]


# The versions of a key.


def _show_versions(log: History, table: str, keys: set[bytes], sort_keys: set[bytes]) -> None:
    rows = []
    numbers: dict[bytes, bytes] = {}
    for event in log.versions(keys):
        if isinstance(event, Step):
            out.json(_times(event) | {"event": "table_dropped"})
            rows.append([*_time_cells(event), "", "(table dropped)"])
        elif not sort_keys or event.sort_key in sort_keys:
            rows.append(_show_version(event, numbers))
    _check_table(log, table)
    if rows:
        out.table(["!after", "!by", "sort key", "contents"], rows)
    else:
        out.note("the key was not written in this period; pass --since to look further back")


def _show_version(version: Version, numbers: dict[bytes, bytes]) -> list[str]:
    """Print a version's line of JSON, and return its row of the table.

    ``numbers`` collects the readable forms of numeric sort keys, which only the items contain.
    """
    resolution, is_item = Resolution[version.table["resolution"].upper()], has_items(version.table)
    contents = contents_of(visible_in(version.record, resolution, 0))
    if is_item:
        items = [
            each._replace(
                data=json_of((without_undo(each.data) or b"").partition(LOCK_SEPARATOR)[0])
            )
            for each in contents
        ]
        contents = tuple(item for item in items if item.data)
        for name, value in decode_item(contents[0].data).items() if contents else ():
            if "N" in value and key_bytes(name, value) == version.sort_key:
                numbers[version.sort_key] = value["N"].encode()
    sort_key = numbers.get(version.sort_key, version.sort_key)
    out.json(
        _times(version.step)
        | {
            "event": "write" if contents else "delete",
            "sort_key": json_text(sort_key),
            "contents": [entry_document(resolution, is_item, entry) for entry in contents],
        }
    )
    text = shown(contents_text(resolution, contents), VALUE_BYTES) if contents else "(deleted)"
    return [*_time_cells(version.step), shown(sort_key), text]
