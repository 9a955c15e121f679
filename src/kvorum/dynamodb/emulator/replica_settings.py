"""The settings that each replica of a global table has for itself: recovery, protection and tags.

Deployments set them in every region, and would otherwise overwrite those of the original table.
"""

from collections.abc import Callable
from functools import partial

from kvorum.dynamodb.emulator.item_calls import tables_in
from kvorum.dynamodb.emulator.settings_store import ReplicaSettings, Settings, SettingsStore
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.tables import recovery, tags
from kvorum.dynamodb.operations.tables.control_plane import with_tags
from kvorum.model.users import AccessLevel

# Takes the body of a request, reads or modifies the settings, and returns the response.
Handler = Callable[[bytes, ReplicaSettings], bytes]


def replica_operations(store: SettingsStore) -> dict[str, Operation]:
    """Return the operations whose effect depends on whether the caller's region is a replica's."""
    handlers: dict[str, tuple[Operation, Handler]] = {
        "DescribeContinuousBackups": (recovery.describe_continuous_backups, _describe_recovery),
        "ListTagsOfResource": (tags.list_tags_of_resource, _list_tags),
        "TagResource": (tags.tag_resource, _tag),
        "UntagResource": (tags.untag_resource, _untag),
        "UpdateContinuousBackups": (recovery.update_continuous_backups, _update_recovery),
    }
    return {name: partial(run_in_region, store, *pair) for name, pair in handlers.items()}


def run_in_region(
    store: SettingsStore, operation: Operation, handler: Handler, call: ApiCall
) -> Steps[bytes]:
    """Run ``handler`` if the call is meant for a replica, and otherwise ``operation``."""
    region, names = call.client.region(), tables_in(call.body)
    if not names or not (yield from store.all(call)):
        return (yield from operation(call))
    _, record = yield from call.api.catalog.read(call, names[0], AccessLevel.READ)
    if record is None or region not in (yield from store.of(call, record.id)).of_replicas:
        return (yield from operation(call))
    responses: list[bytes] = []

    def edit(settings: Settings) -> None:
        responses.append(handler(call.body, settings.of_replicas.get(region) or ReplicaSettings()))

    yield from store.change(call, record.id, edit)
    return responses[0]


def _update_recovery(body: bytes, replica: ReplicaSettings) -> bytes:
    wanted = decode(
        request_types.UpdateContinuousBackups, body
    ).point_in_time_recovery_specification
    days = wanted.recovery_period_in_days or recovery.RECOVERY_DAYS
    replica.recovery_days = days if wanted.point_in_time_recovery_enabled else 0
    return _describe_recovery(body, replica)


def _describe_recovery(body: bytes, replica: ReplicaSettings) -> bytes:
    status: dict[str, object] = {"PointInTimeRecoveryStatus": "DISABLED"}
    if days := replica.recovery_days:
        status = {"PointInTimeRecoveryStatus": "ENABLED", "RecoveryPeriodInDays": days}
    description = {"ContinuousBackupsStatus": "ENABLED", "PointInTimeRecoveryDescription": status}
    return encode({"ContinuousBackupsDescription": description})


def _tag(body: bytes, replica: ReplicaSettings) -> bytes:
    replica.tags = with_tags(replica.tags, decode(request_types.TagResource, body).tags)
    return b""


def _untag(body: bytes, replica: ReplicaSettings) -> bytes:
    for key in decode(request_types.UntagResource, body).tag_keys:
        replica.tags.pop(key, None)
    return b""


def _list_tags(body: bytes, replica: ReplicaSettings) -> bytes:
    return encode({"Tags": [{"Key": key, "Value": value} for key, value in replica.tags.items()]})
