"""Decides which of AWS's full and incremental exports a DynamoDB table needs next.

The table's tags record how far it has been imported, so that the record is the same for every
machine, and is dropped and restored with the table. Periods must follow each other exactly. An
overlap is as wrong as a gap, because an export omits an item that was both created and deleted in
its period, so an item from the overlap would never be deleted.
"""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.base.reporting import Reporter
from kvorum.base.retry import retry_transient
from kvorum.client.sync_client import Client
from kvorum.dynamodb.native_access import run_operation
from kvorum.errors import NotAllowed, SettingsInvalid
from kvorum.importer.aws_export import AwsExport, Time, UnusableExport

SOURCE: Final = "kvorum:import-source"  # The id of the exported table.
IMPORTED: Final = "kvorum:imported-until"  # The end of the last export that was applied completely.
STARTED: Final = "kvorum:importing-until"  # The end of the last export that was begun.


def _text(time: datetime) -> str:
    return time.astimezone(UTC).isoformat().replace("+00:00", "Z")


class LeftOut(NamedTuple):
    """An export that is not part of the chain."""

    error: UnusableExport
    is_newer: bool  # Whether it may have changes that the chain lacks.


class ImportPlan(NamedTuple):
    """The exports to apply, in order and verified, and the others that the table lacks."""

    chain: list[AwsExport]
    left_out: list[LeftOut]


class ExportChain:
    """The exports that have been applied to one table."""

    def __init__(self, client: Client, table: str, out: Reporter) -> None:
        self._client = client
        self._out = out
        self._table = table
        self._arn = self._call("DescribeTable", TableName=table)["Table"]["TableArn"]
        tags = self._call("ListTagsOfResource", ResourceArn=self._arn)["Tags"]
        self._tags: dict[str, str] = {tag["Key"]: tag["Value"] for tag in tags}

    @property
    def has_begun(self) -> bool:
        return STARTED in self._tags or IMPORTED in self._tags

    @property
    def imported_until(self) -> str:
        return self._tags.get(IMPORTED, "")

    def plan(
        self, exports: list[AwsExport], unreadable: list[UnusableExport], from_start: bool
    ) -> ImportPlan:
        """Choose the chain of intact exports that reaches the latest time.

        Raises ``SettingsInvalid`` if the table lacks an export, but none can be applied.
        """
        until, started = (None, None) if from_start else map(self._time, (IMPORTED, STARTED))
        source = self._source_of(exports, from_start)
        ends: dict[Path, datetime] = {}
        errors = [*unreadable]
        candidates: list[AwsExport] = []
        for export in exports:
            try:
                ends[export.folder] = export.end
                if export.summary.table_id != source:
                    cause = f"is not from the table with the id {source}, as others are"
                    raise UnusableExport(export.folder, cause)
                if until is None or until < export.end:
                    _check_format(export)
                    candidates.append(export)
            except UnusableExport as error:
                errors.append(error)
        unfinished = started if started and (until is None or until < started) else None
        chain = _intact_chain(candidates, until, unfinished, errors)
        end = chain[-1].end if chain else until
        for export in candidates:
            if export not in chain:
                cause = _misfit(export, end, None if chain else unfinished)
                errors.append(UnusableExport(export.folder, cause))
        # An export without a summary has no time, but AWS names folders by the time of the request.
        last = max((folder.name for folder, time in ends.items() if time == end), default="")
        left_out = [
            LeftOut(
                error,
                end is None or ends[error.folder] > end
                if error.folder in ends
                else error.folder.name > last,
            )
            for error in errors
        ]
        if not chain and (newer := [one.error for one in left_out if one.is_newer]):
            for other in newer[1:]:
                self._out.note(f"the export in {other.folder} {other.cause}")
            raise newer[0]
        if chain and not self.has_begun:
            self._check_other_full_exports(chain, exports)
        if from_start:
            self._restart(chain)
        _note_early_starts(chain, until, self._out)
        return ImportPlan(chain, left_out)

    def _source_of(self, exports: list[AwsExport], from_start: bool) -> str | None:
        """Return the id of the table whose exports are imported."""
        if SOURCE in self._tags and not from_start:
            return self._tags[SOURCE] or None
        first = exports[0].summary.table_id
        ids = {export.summary.table_id for export in exports} - {None}
        if len(ids) > 1:
            raise SettingsInvalid(
                "nothing was imported, because the exports are from the different tables "
                f"{', '.join(sorted(map(str, ids)))}. Name only the folders of one table"
            )
        return ids.pop() if ids else first

    def _check_other_full_exports(self, chain: list[AwsExport], exports: list[AwsExport]) -> None:
        """Refuse to begin a chain if the table may have the items of another full export.

        A full export that is imported alone sets no tag, so only its items show that import.
        """
        others = [one for one in exports if not one.is_incremental and one not in chain]
        if others and self._has_items():
            raise SettingsInvalid(
                "nothing was imported, because the table has items that may be from the full "
                f"export in {others[0].folder}. The chain from {chain[0].folder} would not delete "
                "those that it lacks. Import into an empty table. If the table already has exactly "
                f"one of the full exports, set the table's tag {IMPORTED} to its exportTime instead"
            )

    def _restart(self, chain: list[AwsExport]) -> None:
        """Forget the earlier imports, unless their items could survive the new chain wrongly."""
        reached = max(filter(None, map(self._time, (IMPORTED, STARTED))), default=None)
        if reached and reached not in [export.end for export in chain] and self._has_items():
            raise SettingsInvalid(
                f"nothing was imported, because the table has items as of {_text(reached)}, and "
                "none of these exports ends at that time. Starting again could keep items that the "
                "exports do not have. Import them into an empty table"
            )
        if self.has_begun:
            self._call("UntagResource", ResourceArn=self._arn, TagKeys=[SOURCE, IMPORTED, STARTED])
            self._tags = {}

    def _has_items(self) -> bool:
        request: dict[str, Any] = {"TableName": self._table, "Limit": 1}
        while not (page := self._call("Scan", **request))["Items"]:
            if "LastEvaluatedKey" not in page:
                return False
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]
        return True

    def begin(self, export: AwsExport) -> None:
        try:
            self._set({SOURCE: export.summary.table_id or "", STARTED: _text(export.end)})
        except NotAllowed as error:
            raise NotAllowed(
                f"{error}. Incremental imports set tags, so they need --admin"
            ) from None

    def finish(self, export: AwsExport) -> None:
        self._set({IMPORTED: _text(export.end)})

    def _time(self, tag: str) -> datetime | None:
        try:
            return msgspec.convert(self._tags[tag], Time) if tag in self._tags else None
        except msgspec.ValidationError:
            raise SettingsInvalid(
                f"the table's tag {tag} must be a time such as 2030-01-31T12:00:00Z"
            ) from None

    def _set(self, tags: dict[str, str]) -> None:
        listed = [{"Key": key, "Value": value} for key, value in tags.items()]
        self._call("TagResource", ResourceArn=self._arn, Tags=listed)
        self._tags |= tags

    def _call(self, operation: str, **request: Any) -> Any:
        writes = operation in ("TagResource", "UntagResource")
        body = retry_transient(lambda: run_operation(self._client, operation, request, writes))
        return msgspec.json.decode(body or b"{}")


def _check_format(export: AwsExport) -> None:
    if export.summary.output_format != "DYNAMODB_JSON":
        raise UnusableExport(export.folder, "does not have the format DYNAMODB_JSON")


def _continues(export: AwsExport, until: datetime | None) -> bool:
    """Return whether an export can be applied to a table whose state is that of ``until``."""
    start = export.summary.export_from_time
    # A full export's time has milliseconds by default, whereas the AWS CLI sends whole seconds.
    return start is None if until is None else start in (until, until.replace(microsecond=0))


def _longest_chain(
    exports: list[AwsExport], until: datetime | None, unfinished: datetime | None
) -> list[AwsExport]:
    """Return the chain that reaches the latest time, with as few exports as possible.

    ``unfinished`` is the end of an export that was begun, with which the chain must start.
    """
    chains: dict[datetime | None, list[AwsExport]] = {until: []}
    for export in sorted(exports, key=lambda export: export.end):
        for end, chain in list(chains.items()):
            if _continues(export, end) and (chain or unfinished in (None, export.end)):
                known = chains.get(export.end)
                if known is None or len(chain) + 1 < len(known):
                    chains[export.end] = [*chain, export]
    return [*chains.values()][-1]


def _intact_chain(
    candidates: list[AwsExport],
    until: datetime | None,
    unfinished: datetime | None,
    errors: list[UnusableExport],
) -> list[AwsExport]:
    """Return the longest verified chain. Damaged ``candidates`` move to ``errors``."""
    verified: set[AwsExport] = set()
    while True:
        chain = _longest_chain(candidates, until, unfinished)
        try:
            for export in chain:
                if export not in verified:
                    export.verify()
                    verified.add(export)
        except UnusableExport as error:
            candidates.remove(export)
            errors.append(error)
        else:
            return chain


def _misfit(export: AwsExport, end: datetime | None, unfinished: datetime | None) -> str:
    """Say why an intact export is not part of a chain that ends at ``end``."""
    start = export.summary.export_from_time
    if unfinished and _continues(export, end):
        return f"is not the one that ends at {_text(unfinished)}, which must be completed first"
    if end is None:
        return (
            "is incremental, and the table has no record of a full export. Name the folder of "
            "the full export too. If the table already has exactly that export, set the "
            f"table's tag {IMPORTED} to its exportTime instead"
        )
    if export.end <= end:
        return "is not needed, because other exports cover its time"
    if start is None:
        return (
            f"is a full export, which would not delete what was deleted after {_text(end)}. "
            "Leave it out, or import it into a new table"
        )
    return (
        f"begins at {_text(start)}, which leaves {'a gap' if start > end else 'an overlap'}. "
        f"The next export must begin at {_text(end)}"
    )


def _note_early_starts(chain: list[AwsExport], until: datetime | None, out: Reporter) -> None:
    for export in chain:
        if export.summary.export_from_time != until:
            out.note(
                f"{export.folder} begins less than a second early. If an item was created in that "
                "moment and deleted within the period, it remains; `kvorum dynamodb compare` "
                "finds it"
            )
        until = export.end
