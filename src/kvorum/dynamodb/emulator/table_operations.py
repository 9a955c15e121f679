"""Extends the operations on tables with an initial resource policy, and with replicas.

All regions see the same tables anyway, so a replica is only an entry in the table's description.
"""

from typing import Any, Final, Literal

import msgspec
from msgspec import field

from kvorum.dynamodb.emulator.item_calls import Document
from kvorum.dynamodb.emulator.replica_settings import run_in_region
from kvorum.dynamodb.emulator.settings_store import ReplicaSettings, Settings, SettingsStore
from kvorum.dynamodb.emulator.table_settings import TableSettings, check_policy
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.request_types import Name, NamedTable, Shape
from kvorum.dynamodb.operations.schema.request_validation import decode, table_arn
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.tables import control_plane
from kvorum.dynamodb.operations.tables.unsupported import existing_table

# An UpdateTable with no other members than these changes nothing but replicas.
REPLICA_MEMBERS: Final = {"TableName", "MultiRegionConsistency", "AttributeDefinitions"}


class CreateTable(Shape):
    resource_policy: str | None = None


class ThroughputOverride(Shape):
    read_capacity_units: int | None = None
    max_read_request_units: int | None = None


class Overrides(Shape, kw_only=True):
    provisioned_throughput_override: ThroughputOverride | None = None
    on_demand_throughput_override: ThroughputOverride | None = None


class ReplicaIndex(Overrides, kw_only=True):
    index_name: Name


class Replica(Overrides, kw_only=True):
    region_name: str
    kms_master_key_id: str | None = field(default=None, name="KMSMasterKeyId")
    global_secondary_indexes: list[ReplicaIndex] | None = None
    table_class_override: Literal["STANDARD", "STANDARD_INFREQUENT_ACCESS"] | None = None


class ReplicaUpdate(Shape):
    create: Replica | None = None
    update: Replica | None = None
    delete: Replica | None = None


class UpdateTable(NamedTable):
    replica_updates: list[ReplicaUpdate] | None = None
    multi_region_consistency: Literal["EVENTUAL", "STRONG"] | None = None


class TableOperations:
    """CreateTable, DescribeTable, UpdateTable and DeleteTable."""

    def __init__(self, store: SettingsStore, settings: TableSettings) -> None:
        self._store = store
        self._settings = settings

    def operations(self) -> dict[str, Operation]:
        return {
            "CreateTable": self._create,
            "DeleteTable": self._delete,
            "DescribeTable": self._describe,
            "UpdateTable": self._update,
        }

    def _create(self, call: ApiCall) -> Steps[bytes]:
        policy = decode(CreateTable, call.body).resource_policy
        if not policy:
            return (yield from control_plane.create_table(call))
        check_policy(policy)
        _remove_member(call, "ResourcePolicy")
        response = yield from control_plane.create_table(call)
        yield from self._settings.set_policy(call, _table_id(response), policy)
        return response

    def _describe(self, call: ApiCall) -> Steps[bytes]:
        return (
            yield from self._with_settings(call, (yield from control_plane.describe_table(call)))
        )

    def _delete(self, call: ApiCall) -> Steps[bytes]:
        response = yield from control_plane.delete_table(call)
        yield from self._store.delete(call, _table_id(response))
        return response

    def _update(self, call: ApiCall) -> Steps[bytes]:
        request = decode(UpdateTable, call.body)
        if not request.replica_updates:
            return (yield from self._with_settings(call, (yield from self._update_table(call))))
        record = yield from existing_table(call, request.table_name)
        if _remove_member(call, "ReplicaUpdates").keys() - REPLICA_MEMBERS:
            raise invalid("Replica modification must be the only operation in the request")

        def edit(settings: Settings) -> None:
            _update_replicas(settings, request, call.client.region())

        yield from self._store.change(call, record.id, edit)
        self._store.log_once("Replicas are stored, but all regions use the same table, without lag")
        return (yield from self._with_settings(call, _updating(call, record)))

    def _update_table(self, call: ApiCall) -> Steps[bytes]:
        """Run an UpdateTable. If it only sets the deletion protection, it may be for a replica."""
        request = decode(request_types.UpdateTable, call.body)
        if msgspec.to_builtins(request).keys() != {"TableName", "DeletionProtectionEnabled"}:
            return (yield from control_plane.update_table(call))
        record = yield from existing_table(call, request.table_name)

        def protect(body: bytes, replica: ReplicaSettings) -> bytes:
            replica.is_protected = bool(request.deletion_protection_enabled)
            return _updating(call, record)

        return (yield from run_in_region(self._store, control_plane.update_table, protect, call))

    def _with_settings(self, call: ApiCall, body: bytes) -> Steps[bytes]:
        """Add the replicas and the RestoreSummary to a response that describes a table."""
        if not (yield from self._store.all(call)):
            return body
        response: Document = msgspec.json.decode(body)
        (table,) = response.values()
        settings = yield from self._store.of(call, table["TableId"])
        if settings.restore:
            table["RestoreSummary"] = settings.restore
        if (own := settings.of_replicas.get(call.client.region())) is not None:
            table["DeletionProtectionEnabled"] = own.is_protected
        if settings.replicas:
            table["GlobalTableVersion"] = "2019.11.21"
            table["MultiRegionConsistency"] = settings.consistency
            table["Replicas"] = [
                replica
                | {"ReplicaStatus": "ACTIVE", "ReplicaArn": table_arn(region, table["TableName"])}
                for region, replica in settings.replicas.items()
                if region != call.client.region()
            ]
        return encode(response)


def _update_replicas(settings: Settings, request: UpdateTable, own_region: str) -> None:
    replicas = settings.replicas or {own_region: {"RegionName": own_region}}
    for update in request.replica_updates or ():
        replica = update.create or update.update or update.delete
        if replica is None:
            raise invalid("A replica update must contain one of Create, Update and Delete")
        region = replica.region_name
        if update.create is not None and region in replicas:
            raise invalid(f"The table already has a replica in the region {region}")
        if update.create is None and region not in replicas:
            raise invalid(
                "Replica specified in the Replica Update or Replica Delete action of the request"
                " was not found."
            )
        if replica is update.create:
            settings.of_replicas[region] = ReplicaSettings()
        if replica is update.delete:
            del replicas[region]
            settings.of_replicas.pop(region, None)
        else:
            replicas[region] = replicas.get(region, {}) | _described(replica)
    settings.replicas = replicas if len(replicas) > 1 else {}
    settings.consistency = request.multi_region_consistency or settings.consistency


def _described(replica: Replica) -> dict[str, Any]:
    described: dict[str, Any] = msgspec.to_builtins(replica)
    if table_class := described.pop("TableClassOverride", None):
        described["ReplicaTableClassSummary"] = {"TableClass": table_class}
    return described


def _remove_member(call: ApiCall, name: str) -> Document:
    """Remove a member from the body of a call, and return the others that have a value."""
    members = msgspec.json.decode(call.body)
    others = {key: value for key, value in members.items() if key != name and value is not None}
    call.body = encode(others)
    return others


def _updating(call: ApiCall, record: TableRecord) -> bytes:
    return encode({"TableDescription": control_plane.table_description(call, record, "UPDATING")})


def _table_id(response: bytes) -> str:
    return str(msgspec.json.decode(response)["TableDescription"]["TableId"])
