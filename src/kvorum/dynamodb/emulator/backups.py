"""On-demand backups, which are compressed copies of a table in the node's catalog table.

A backup is on the same disk as its table, so it protects against a script's mistakes only. That is
why clusters do not offer these operations.
"""

import re
import zlib
from base64 import b64decode, b64encode
from typing import Annotated, Final, Literal, TypeVar

import msgspec
from msgspec import Meta, field

from kvorum.dynamodb.emulator.backup_descriptions import Backup, restored_definition
from kvorum.dynamodb.emulator.records import (
    BACKUP_ITEMS_KEY,
    BACKUPS_KEY,
    all_items,
    delete_records,
    read_records,
    without_client,
    write_record,
)
from kvorum.dynamodb.emulator.settings_store import Settings, SettingsStore
from kvorum.dynamodb.operations import tool_operations
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.leader_functions import encode, json_of
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.item_json import estimated_size
from kvorum.dynamodb.operations.schema.request_types import Arn, Name, NamedTable, Shape
from kvorum.dynamodb.operations.schema.request_validation import decode, table_named
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.tables import control_plane
from kvorum.dynamodb.operations.tables.unsupported import existing_table
from kvorum.dynamodb.operations.tool_operations import LOAD_ITEMS_MAX, Restoring, TableRequest

CHUNK_BYTES: Final = 256 << 10
_ARN: Final = re.compile(r"arn:[^/]*:table/([\w.-]+/backup/\d{14}-[0-9a-f]{8})", re.ASCII)
T = TypeVar("T")
POLL_SECONDS: Final = 0.005


class WritePause:
    """Lets either writes or snapshots run.

    Transactions must always pass through ``run_write``. Other writes need to do so only while
    ``is_wanted``: one that began earlier is concurrent with the snapshot, which may include it.
    """

    def __init__(self) -> None:
        self._snapshots = 0
        self._writes = 0

    @property
    def is_wanted(self) -> bool:
        return self._snapshots > 0

    def run_write(self, call: ApiCall, operation: Operation) -> Steps[bytes]:
        while self._snapshots:
            call.api.call_limit.forget(call)  # The pause is no sign of overload.
            yield from call.pause(POLL_SECONDS)
        self._writes += 1
        try:
            return (yield from operation(call))
        finally:
            self._writes -= 1

    def run_snapshot(self, call: ApiCall, reads: Steps[T]) -> Steps[T]:
        self._snapshots += 1
        try:
            while self._writes:
                yield from call.pause(POLL_SECONDS)
            return (yield from reads)
        finally:
            self._snapshots -= 1


class NamedBackup(Shape):
    backup_arn: Arn


class ListBackups(NamedTable):
    limit: Annotated[int, Meta(ge=1, le=100)] | None = None
    time_range_lower_bound: float | None = None
    time_range_upper_bound: float | None = None
    exclusive_start_backup_arn: Arn | None = None
    backup_type: Literal["USER", "SYSTEM", "AWS_BACKUP", "ALL"] | None = None


class RestoreTableFromBackup(NamedBackup, kw_only=True):
    target_table_name: Name
    billing_mode_override: Literal["PROVISIONED", "PAY_PER_REQUEST"] | None = None
    global_secondary_index_override: list[request_types.GlobalSecondaryIndex] | None = None
    local_secondary_index_override: list[request_types.LocalSecondaryIndex] | None = None
    vector_index_override: list[request_types.VectorIndex] | None = None
    provisioned_throughput_override: request_types.ProvisionedThroughput | None = None
    on_demand_throughput_override: request_types.OnDemandThroughput | None = None
    sse_specification_override: request_types.SSESpecification | None = field(
        default=None, name="SSESpecificationOverride"
    )


class Backups:
    """The operations."""

    def __init__(self, pause: WritePause, settings: SettingsStore) -> None:
        self._pause = pause
        self._settings = settings

    def operations(self) -> dict[str, Operation]:
        return {
            "CreateBackup": self._create,
            "DeleteBackup": _delete,
            "DescribeBackup": _describe,
            "ListBackups": _list,
            "RestoreTableFromBackup": self._restore,
        }

    def _create(self, call: ApiCall) -> Steps[bytes]:
        request = decode(request_types.CreateBackup, call.body)
        record = yield from existing_table(call, request.table_name, "TableNotFoundException")
        call.outlive_connection()
        table = yield from call.api.catalog.open(call, record)
        values = yield from self._pause.run_snapshot(call, all_items(call, table))
        now_ms = call.env.wall // 1000
        content, size = yield from call.in_thread(lambda: _packed(values))
        starts = range(0, len(content), CHUNK_BYTES)
        path = f"{record.name}/backup/{now_ms:014}-{call.env.entropy(4).hex()}"
        backup = Backup(
            path, request.backup_name, now_ms / 1000, record, len(values), size, len(starts)
        )
        # The description is written last, so that a crash cannot leave an incomplete backup.
        for key, start in zip(_chunk_keys(backup), starts, strict=True):
            yield from write_record(call, key, content[start : start + CHUNK_BYTES])
        yield from write_record(call, (BACKUPS_KEY, path.encode()), encode(backup))
        return encode({"BackupDetails": backup.details(call.client.region())})

    def _restore(self, call: ApiCall) -> Steps[bytes]:
        request = decode(RestoreTableFromBackup, call.body)
        backup = yield from _find(call, request.backup_arn)
        name, region = request.target_table_name, call.client.region()
        overrides = {
            member.removesuffix("Override").replace("Index", "Indexes"): value
            for member, value in msgspec.to_builtins(request).items()
            if member.endswith("Override")
        }
        definition = encode(restored_definition(backup.table, name, overrides))
        record = control_plane.defined_table(decode(request_types.CreateTable, definition))
        chunks = yield from read_records(call, BACKUP_ITEMS_KEY, f"{backup.path}/".encode())
        if len(chunks) != backup.chunks:
            raise _not_found(request.backup_arn)  # The backup was deleted meanwhile.
        items = yield from call.in_thread(lambda: _unpacked(b"".join(chunks)))
        call.outlive_connection()
        try:
            with without_client(call):
                yield from call.unthrottled(_load(call, record, items))
        except Failure as failure:
            if failure.name != "ResourceInUseException":
                raise
            raise Failure("TableAlreadyExistsException", f"Table already exists: {name}") from None
        record = yield from existing_table(call, name)
        summary = backup.restore_summary(region)

        def edit(settings: Settings) -> None:
            settings.restore = summary

        yield from self._settings.change(call, record.id, edit)
        description = control_plane.table_description(call, record, "CREATING")
        description["RestoreSummary"] = summary | {"RestoreInProgress": True}
        return encode({"TableDescription": description})


def _load(call: ApiCall, record: TableRecord, items: list[msgspec.Raw]) -> Steps[None]:
    """Create a table that becomes visible only when it has all its items."""
    restoring = Restoring(record, token=call.new_put_id().hex())

    def run(operation: Operation, items: list[msgspec.Raw]) -> Steps[bytes]:
        call.body = encode(TableRequest(record.name, items, restoring=restoring))
        return (yield from operation(call))

    yield from run(tool_operations.begin_restore, [])
    for first in range(0, len(items), LOAD_ITEMS_MAX):
        response = yield from run(tool_operations.load_items, items[first : first + LOAD_ITEMS_MAX])
        for error in filter(None, msgspec.json.decode(response)):
            raise Failure("InternalServerError", f"An item could not be restored: {error}")
    yield from run(tool_operations.finish_restore, [])


def _describe(call: ApiCall) -> Steps[bytes]:
    backup = yield from _find(call, decode(NamedBackup, call.body).backup_arn)
    return encode({"BackupDescription": backup.description(call.client.region())})


def _delete(call: ApiCall) -> Steps[bytes]:
    backup = yield from _find(call, decode(NamedBackup, call.body).backup_arn)
    call.outlive_connection()
    yield from delete_records(call, [(BACKUPS_KEY, backup.path.encode())])
    yield from delete_records(call, _chunk_keys(backup))
    return encode({"BackupDescription": backup.description(call.client.region(), "DELETED")})


def _list(call: ApiCall) -> Steps[bytes]:
    request = decode(ListBackups, call.body)
    prefix = f"{table_named(request.table_name)}/" if request.table_name else ""
    start, lower, upper = (
        request.exclusive_start_backup_arn,
        request.time_range_lower_bound,
        request.time_range_upper_bound,
    )
    after = _path_in(start) if start else ""
    summaries = [
        backup.summary(call.client.region())
        for backup in (yield from _stored(call, prefix))
        if backup.path > after
        and request.backup_type in (None, "USER", "ALL")
        and (lower is None or backup.created >= lower)
        and (upper is None or backup.created < upper)
    ]
    page = summaries[: request.limit]
    more = {"LastEvaluatedBackupArn": page[-1]["BackupArn"]} if page != summaries else {}
    return encode({"BackupSummaries": page, **more})


def _stored(call: ApiCall, prefix: str) -> Steps[list[Backup]]:
    values = yield from read_records(call, BACKUPS_KEY, prefix.encode())
    return [msgspec.json.decode(value, type=Backup) for value in values]


def _find(call: ApiCall, arn: str) -> Steps[Backup]:
    backups = yield from _stored(call, _path_in(arn))
    if not backups:
        raise _not_found(arn)
    return backups[0]


def _path_in(arn: str) -> str:
    match = _ARN.fullmatch(arn)
    if match is None:
        raise invalid(f"Invalid BackupArn: {arn}")
    return match[1]


def _not_found(arn: str) -> Failure:
    return Failure("BackupNotFoundException", f"Backup not found: {arn}")


def _chunk_keys(backup: Backup) -> list[tuple[bytes, bytes]]:
    paths = [f"{backup.path}/{number:08}" for number in range(backup.chunks)]
    return [(BACKUP_ITEMS_KEY, path.encode()) for path in paths]


def _packed(values: list[bytes]) -> tuple[bytes, int]:
    """Return the content of a backup, which has one item on each line, and the items' size."""
    items = [json_of(value) for value in values]
    return b64encode(zlib.compress(b"\n".join(items), 1)), sum(map(estimated_size, items))


def _unpacked(content: bytes) -> list[msgspec.Raw]:
    return [msgspec.Raw(line) for line in zlib.decompress(b64decode(content)).splitlines()]
