"""Decides which of AWS's full and incremental exports a DynamoDB table needs next.

The table's tags record how far it has been imported, so that the record is the same for every
machine, and is dropped and restored with the table. Periods must follow each other exactly. An
overlap is as wrong as a gap, because an export omits an item that was both created and deleted in
its period, so an item from the overlap would never be deleted.
"""

from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from kvorum.base.retry import retry_transient
from kvorum.cli.data.dynamodb_tables import run_operation
from kvorum.cli.framework.output import out
from kvorum.cli.importer.aws_export import AwsExport, Time
from kvorum.client.sync_client import Client
from kvorum.errors import NotAllowed, SettingsInvalid

SOURCE: Final = "kvorum:import-source"  # The id of the exported table.
IMPORTED: Final = "kvorum:imported-until"  # The end of the last export that was applied completely.
STARTED: Final = "kvorum:importing-until"  # The end of the last export that was begun.


def _text(time: datetime) -> str:
    return time.astimezone(UTC).isoformat().replace("+00:00", "Z")


def _refusal(export: AwsExport, cause: str) -> SettingsInvalid:
    return SettingsInvalid(f"nothing was imported, because the export in {export.folder} {cause}")


class ExportChain:
    """The exports that have been applied to one table."""

    def __init__(self, client: Client, table: str) -> None:
        self._client = client
        self._arn = self._call("DescribeTable", TableName=table)["Table"]["TableArn"]
        tags = self._call("ListTagsOfResource", ResourceArn=self._arn)["Tags"]
        self._tags: dict[str, str] = {tag["Key"]: tag["Value"] for tag in tags}

    @property
    def has_begun(self) -> bool:
        return STARTED in self._tags or IMPORTED in self._tags

    @property
    def imported_until(self) -> str:
        return self._tags.get(IMPORTED, "")

    def pending(self, exports: list[AwsExport]) -> list[AwsExport]:
        """Return the exports that the table lacks, in order and verified.

        Raises ``SettingsInvalid`` unless all of them can be applied.
        """
        until, started = self._time(IMPORTED), self._time(STARTED)
        source = self._tags.get(SOURCE, exports[0].summary.table_id)
        pending: list[AwsExport] = []
        for export in sorted(exports, key=lambda export: export.end):
            if export.summary.table_id != source:
                raise _refusal(export, f"is not from the table with the id {source}, as others are")
            if until is not None and export.end <= until:
                continue
            _check_start(export, until)
            if started and (until is None or until < started) and export.end != started:
                cause = (
                    f"is not the one that ends at {_text(started)}, which must be completed first"
                )
                raise _refusal(export, cause)
            if export.summary.output_format != "DYNAMODB_JSON":
                raise _refusal(export, "does not have the format DYNAMODB_JSON")
            pending.append(export)
            until = export.end
        for export in pending:
            export.verify()
        return pending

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
        writes = operation == "TagResource"
        body = retry_transient(lambda: run_operation(self._client, operation, request, writes))
        return msgspec.json.decode(body or b"{}")


def _check_start(export: AwsExport, until: datetime | None) -> None:
    """Refuse an export that does not continue a table whose state is that of ``until``."""
    start = export.summary.export_from_time
    if until is None:
        if start is not None:
            raise _refusal(
                export,
                "is incremental, and the table has no record of a full export. Name the folder of "
                "the full export too. If the table already has exactly that export, set the "
                f"table's tag {IMPORTED} to its exportTime instead",
            )
    elif start is None:
        raise _refusal(
            export,
            f"is a full export, which would not delete what was deleted after {_text(until)}. "
            "Leave it out, or import it into a new table",
        )
    # A full export's time has milliseconds by default, whereas the AWS CLI sends whole seconds.
    elif start not in (until, until.replace(microsecond=0)):
        raise _refusal(
            export,
            f"begins at {_text(start)}, which leaves {'a gap' if start > until else 'an overlap'}. "
            f"The next export must begin at {_text(until)}",
        )
    elif start != until:
        out.note(
            f"{export.folder} begins less than a second early. If an item was created in that "
            "moment and deleted within the period, it remains; `kvorum dynamodb compare` finds it"
        )
