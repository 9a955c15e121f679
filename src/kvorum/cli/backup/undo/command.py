"""The arguments of ``kvorum undo``, and its steps from reading the backup to the final report."""

from binascii import unhexlify
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime, timedelta
from functools import partial
from tempfile import TemporaryFile, gettempdir
from typing import Annotated, Final, NamedTuple

from kvorum.backup.continuous.node_requests import request_save
from kvorum.backup.continuous.timeline import RestorePoint
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.repository import now_in_utc
from kvorum.backup.stores.files import describe_error
from kvorum.backup.stores.location import BackupPath
from kvorum.backup.undo.changes import Change, Scope, changes_between
from kvorum.backup.undo.later_writes import LaterWrites, wait_for_log
from kvorum.backup.undo.period import surrounding_points
from kvorum.backup.undo.plan import Plan, Selection
from kvorum.backup.undo.reverter import Outcome, Reverter, TableUndo
from kvorum.base.file_errors import using
from kvorum.base.quantities import counted
from kvorum.cli.backup.location import KeyFile, open_location
from kvorum.cli.backup.output import note_oldest_expiry
from kvorum.cli.backup.undo.report import Report
from kvorum.cli.backup.undo.tables import check_existed, live_tables
from kvorum.cli.backup.undo.times import PeriodTime, end_moment, start_moment
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    Nodes,
    Yes,
    connect_to,
    directory,
    utf8,
)
from kvorum.cli.framework.output import out, require_consent, typed_bytes
from kvorum.cli.framework.time_arguments import Moment, local_text
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed, KvorumError, SettingsInvalid
from kvorum.model.key_hashing import engine_key

SECOND: Final = timedelta(seconds=1)
SAVE_POLL_US: Final = 250_000
CONFLICT_ADVICE: Final = (
    "--dry-run --json lists the conflicts. --skip-conflicts leaves them as they are, and "
    "--overwrite reverts them too"
)


def _not_empty(text: str) -> None:
    """Reject what an unset shell variable expands to, because it could select the whole table."""
    if not text:
        raise ValueError("must not be empty")


class KeyOptions(NamedTuple):
    """The options that restrict an undo to some keys."""

    prefixes: Annotated[
        list[str] | None,
        "--prefix TEXT",
        "Revert only keys that begin with this text. Can be repeated.",
        {"check": _not_empty},
    ] = None
    keys: Annotated[
        list[str] | None,
        "--key KEY",
        "Revert only this key, with all of its sort keys. Can be repeated.",
        {"check": _not_empty},
    ] = None
    sort_keys: Annotated[
        list[str] | None,
        "--sort-key KEY",
        "Revert only this sort key of a single --key. Can be repeated.",
    ] = None
    hex_key: Annotated[
        bool, "--hex-key", "Interpret --prefix, --key and --sort-key as hexadecimal bytes."
    ] = False

    def selection(self) -> Selection:
        if self.prefixes and self.keys:
            raise SettingsInvalid("--prefix and --key cannot be combined; run one undo for each")
        if self.sort_keys and len(self.keys or ()) != 1:
            raise SettingsInvalid("--sort-key requires exactly one --key")
        return Selection(
            tuple(map(self._bytes, self.prefixes or ())),
            frozenset(map(self._bytes, self.keys or ())),
            frozenset(map(self._bytes, self.sort_keys or ())),
        )

    def _bytes(self, text: str) -> bytes:
        try:
            return unhexlify(text) if self.hex_key else typed_bytes(text)
        except ValueError:
            raise SettingsInvalid(f"--hex-key: {text!r} is not hexadecimal") from None


def undo(
    source: Annotated[
        str,
        "SRC",
        "The folder or bucket of this cluster's continuous backup.",
        {"check": directory},
    ],
    names: Annotated[
        list[str], "--table, -t NAME", "A table to revert. Can be repeated.", {"check": utf8}
    ],
    since: Annotated[
        PeriodTime,
        "--since TIME",
        'A time just before the first bad write, such as "2026-12-20 14:31:59" or 14:31 (local '
        "time).",
    ],
    key_options: KeyOptions,
    until: Annotated[
        PeriodTime | None,
        "--until TIME",
        "A time just after the last bad write. The default is now. Required with --yes.",
    ] = None,
    overwrite: Annotated[
        bool,
        "--overwrite",
        "Also revert keys that were changed again after the period, which loses those changes.",
    ] = False,
    skip_conflicts: Annotated[
        bool,
        "--skip-conflicts",
        "Leave the keys that were changed again after the period, and revert the others. This can "
        "revert only a part of a transaction.",
    ] = False,
    dry_run: Annotated[bool, "--dry-run", "Show counts and examples, and write nothing."] = False,
    yes: Yes = False,
    key_file: KeyFile = None,
    nodes: Nodes = DEFAULT_NODES,
    ignore_expiry: Annotated[
        bool,
        "--ignore-expiry",
        "Also bring back values from before --since that have expired, even in keys that the "
        "period has not changed. The values that the undo writes never expire.",
    ] = False,
) -> None:
    """Revert the writes of a period in live tables, using a continuous backup.

    All writes to the selected keys in the period are lost, including correct ones. Each key gets
    back its earlier contents, or is deleted if it had none. A key that was written again after the
    period is a conflict. If there is one, the command writes nothing and exits with 1, unless you
    pass --skip-conflicts or --overwrite. Indexes, streams and triggers follow.

    The period is widened to the surrounding restore points, normally by up to a second at each end.
    If the command is interrupted, run it again with the same times; nothing is reverted twice.

    Without a date, --since means today, or yesterday if that is at most 12 hours ago. --until needs
    no date if its time has occurred only once after --since, on the same day or within 12 hours.
    The command prints the complete times.

    With --json, the command prints a line for each changed key, and then a line with the counts.
    """
    if overwrite and skip_conflicts:
        raise SettingsInvalid("--overwrite and --skip-conflicts cannot be combined")
    # Whether a conflict stops the undo, because the operator has not said what to do with one.
    is_strict = not (overwrite or skip_conflicts or dry_run)
    selection = key_options.selection()
    start_time, end_time = _period(since, until, is_unattended=yes and not dry_run)
    location = open_location(source, key_file)
    with using(gettempdir(), CommandFailed):
        scratch = TemporaryFile(prefix="kvorum-undo-")  # noqa: SIM115 (closed by the next block)
    with scratch, closing(LaterWrites()) as later, connect_to(nodes) as client:
        by_stored_name = live_tables(client, names)
        tables = list(by_stored_name.values())
        plan = Plan(scratch, tables, selection, later)
        reverter = Reverter(client, tables, overwrite)
        with _reading(source):
            start, end = surrounding_points(
                location,
                list(by_stored_name),
                start_time,
                end_time,
                now_in_utc,
                partial(_pause, client),
            )
            _check_origin(client, tables, start, source)
            out.note(f"comparing the restore points of {_text(start.began)} and {_text(end.ended)}")
            if ignore_expiry:
                note_oldest_expiry(start.manifest)
            scope = _scope(client, tables, selection)._replace(with_expired=ignore_expiry)
            plan.fill(_changes(location, scope, start, end), reverter.wall, ignore_expiry)
            if not overwrite:
                _search_log(
                    later, location, end, client if yes and not dry_run else None, is_strict
                )
        if until is None:
            out.note(f'to repeat this undo, add --until "{local_text(end_time)}"')
        if yes and is_strict:
            _check_conflicts(reverter, plan, tables)
        report = Report(tables, dry_run=dry_run or not yes)
        _run(reverter, plan, report, lists_keys=dry_run or yes)
        if is_strict and not yes:
            _refuse_conflicts(report)
        if not dry_run and not yes and report.writes:
            _confirm(report, tables)
            if not overwrite:
                with _reading(source):
                    _search_log(later, location, end, client, is_strict)
            if is_strict:  # The question may have been open for a long time.
                _check_conflicts(reverter, plan, tables)
            report = Report(tables, dry_run=False)
            _run(reverter, plan, report, lists_keys=True)
    period = {"since": start_time.isoformat(), "until": end_time.isoformat()}
    points = {"start_point": start.began.isoformat(), "end_point": end.ended.isoformat()}
    _finish(report, dry_run, is_strict, period | points)


@contextmanager
def _reading(source: str) -> Iterator[None]:
    try:
        yield
    except BackupDamaged as error:
        raise CommandFailed(f"nothing was reverted: {error}") from None
    except OSError as error:
        raise CommandFailed(f"nothing was reverted: {describe_error(error, source)}") from None


def _search_log(
    later: LaterWrites,
    location: BackupPath,
    end: RestorePoint,
    waiting: Client | None,
    is_strict: bool,
) -> None:
    """Look for writes after the period. With a client, first wait for the newest ones."""
    if not later.is_needed:
        return
    problem = ""
    try:
        pause = None if waiting is None else partial(_pause, waiting)
        logged_until = partial(later.logged_until, end=end)
        timeline, reached = wait_for_log(location, logged_until, now_in_utc, pause)
        if reached is not None:
            problem = f"the backup ends or has a gap at {local_text(reached)}"
        out.progress("reading the log after the period")
        later.search(timeline, end)
    except BackupDamaged as error:
        problem = str(error)
    risk = (
        "A key that was changed and then changed back after that may not be recognized as a "
        "conflict"
    )
    if problem and is_strict:
        raise CommandFailed(
            f"nothing was reverted: {problem}. {risk}. If the backup service is stopped, start it. "
            "To accept the risk, pass --skip-conflicts, which skips only the conflicts that can be "
            "recognized"
        )
    if problem:
        out.note(f"{problem}. {risk}")


def _period(
    since: PeriodTime, until: PeriodTime | None, is_unattended: bool
) -> tuple[datetime, datetime]:
    """Return the start and end of the period. Raises ``SettingsInvalid`` unless it is valid."""
    next_second = now_in_utc().replace(microsecond=0) + SECOND
    start = start_moment(since, next_second)
    end = next_second if until is None else end_moment(until, start, next_second)
    for option, moment in (("--since", start), ("--until", end)):
        if moment > next_second:
            raise SettingsInvalid(
                f"{option} {local_text(moment)}: this time is in the future; it is now "
                f"{local_text(now_in_utc())}"
            )
    if until is None and is_unattended:
        raise SettingsInvalid(
            "--yes requires --until, because repeating the command would otherwise also revert all "
            "writes made in the meantime. To revert up to now, add "
            f'--until "{local_text(next_second)}"'
        )
    if end <= start:
        raise SettingsInvalid(
            f"--until {local_text(end)}: must be later than --since {local_text(start)}"
        )
    for option, typed, moment in (("--since", since, start), ("--until", until, end)):
        if typed is not None and not isinstance(typed.parsed, Moment):
            complete = moment.astimezone().isoformat(" ")
            out.note(f'{option} {typed} means "{complete}"; use that to repeat this undo later')
    return start, end


def _pause(client: Client) -> None:
    out.progress("waiting until the backup service has saved the latest writes")
    request_save(client)
    client.runtime.sleep(SAVE_POLL_US)


def _text(moment: datetime) -> str:
    return moment.astimezone().isoformat(" ", "milliseconds")


def _check_origin(
    client: Client, tables: list[TableUndo], start: RestorePoint, source: str
) -> None:
    cluster = client.topology.cluster_id.hex()
    if start.manifest.cluster != cluster:
        raise SettingsInvalid(
            f"{source} has the backups of cluster {start.manifest.cluster}, but the nodes belong "
            f"to cluster {cluster}. Check --nodes; only a restore can write to another cluster"
        )
    for table in tables:
        check_existed(table, start.manifest)


def _scope(client: Client, tables: list[TableUndo], selection: Selection) -> Scope:
    hash_key = client.topology.hash_key
    keys = {
        engine_key(hash_key, table.table_id, table.stored_key(key), b"")
        for table in tables
        for key in selection.in_table(table).keys
    }
    return Scope(hash_key, {table.table_id for table in tables}, keys or None)


def _changes(
    location: BackupPath, scope: Scope, start: RestorePoint, end: RestorePoint
) -> Iterator[Change]:
    out.progress("reading the backup")
    for count, change in enumerate(changes_between(location, start, end, scope), 1):
        out.count(count)
        yield change


def _check_conflicts(reverter: Reverter, plan: Plan, tables: list[TableUndo]) -> None:
    """Read all keys before the first write, and fail if any of them is in conflict."""
    preview = Report(tables, dry_run=True)
    _run(reverter, plan, preview, lists_keys=False)
    _refuse_conflicts(preview)


def _refuse_conflicts(preview: Report) -> None:
    if preview.counts[Outcome.CONFLICT]:
        preview.show_examples()
        raise CommandFailed(
            "nothing was reverted, because some keys were written again after the period "
            f"({preview.summary}). Reverting only the others could split a transaction. "
            f"{CONFLICT_ADVICE}"
        )


def _confirm(preview: Report, tables: list[TableUndo]) -> None:
    preview.show_examples()
    out.clear_progress()
    names = ", ".join(table.name for table in tables)
    question = (
        f"The current contents of {counted(preview.writes, 'record')} in {names} will be lost "
        f"({preview.summary}). Continue?"
    )
    require_consent(question, False, "nothing was reverted")


def _run(reverter: Reverter, plan: Plan, report: Report, lists_keys: bool) -> None:
    """Make one pass over the plan. With ``lists_keys``, ``--json`` prints each key."""
    try:
        for count, result in enumerate(reverter.run(plan, report.dry_run), 1):
            report.add(result)
            out.count(count, count / plan.count)
            if lists_keys and out.as_json:
                out.json(report.document(result))
    except (KeyboardInterrupt, KvorumError):
        if not report.dry_run:
            out.note(
                f"stopped after reverting at least {counted(report.writes, 'record')}; run the "
                "command again with the same times to finish. Nothing is reverted twice"
            )
        raise


def _finish(report: Report, dry_run: bool, is_strict: bool, times: dict[str, str]) -> None:
    counts = {outcome.value: report.counts[outcome] for outcome in Outcome}
    out.json({"dry_run": dry_run, **times, **counts})
    report.show_examples()
    failed, conflicts = report.counts[Outcome.FAILED], report.counts[Outcome.CONFLICT]
    verdict = "dry run" if dry_run else "incomplete" if failed or conflicts else "ok"
    out.line(f"{verdict}: {report.summary}")
    if dry_run and report.writes:
        out.note("--json shows every key with its whole contents")
    if conflicts and not is_strict:
        out.note(f"keys in conflict were written again after the period. {CONFLICT_ADVICE}")
    if failed:
        raise CommandFailed(
            f"the earlier contents of {counted(failed, 'record')} cannot be restored, for example "
            f"{report.first_failure}. Remove the cause, and run the command again"
        )
    if conflicts and is_strict:
        raise CommandFailed(
            f"the undo is incomplete, because clients wrote {counted(conflicts, 'record')} while "
            f"it ran. A transaction may be reverted only in part. {CONFLICT_ADVICE}"
        )
