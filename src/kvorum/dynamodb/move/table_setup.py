"""Gives the target's table the definition of the source's, and enables streams."""

from typing import TYPE_CHECKING, Any, Final

from kvorum.dynamodb.move.progress import PROGRESS_TABLE
from kvorum.dynamodb.move.remote.equality import KEY, definition_of, stream_of
from kvorum.dynamodb.move.remote.errors import NOT_FOUND, RequestFailed
from kvorum.dynamodb.move.remote.table import RemoteTable
from kvorum.errors import SettingsInvalid

if TYPE_CHECKING:
    from kvorum.dynamodb.move.remote.endpoint import Endpoint

POLL_SECONDS: Final = 1.0
LOCAL: Final = "LocalSecondaryIndexes"
# The kinds of indexes that can be added later, each with its member in UpdateTable.
UPDATES: Final = {
    "GlobalSecondaryIndexes": "GlobalSecondaryIndexUpdates",
    "VectorIndexes": "VectorIndexUpdates",
}
INDEX_MEMBERS: Final = (
    "Dimensions", "DistanceFunction", "IndexName", "KeySchema", "Projection", "SearchSchema",
    "VectorAttribute",
)  # fmt: skip
Description = dict[str, Any]


def find_table(endpoint: "Endpoint", name: str, share: float | None) -> RemoteTable | None:
    try:
        if _describe(endpoint, name).get("TableStatus") == "CREATING":
            _wait_until_active(endpoint, name)
        return RemoteTable(endpoint, name, share)
    except RequestFailed as error:
        if error.name == NOT_FOUND:
            return None
        raise


def create_progress_table(endpoint: "Endpoint") -> None:
    if find_table(endpoint, PROGRESS_TABLE, None) is None:
        key = {"AttributeName": "table"}
        request = {
            "KeySchema": [key | {"KeyType": "HASH"}],
            "AttributeDefinitions": [key | {"AttributeType": "S"}],
        }
        _create(endpoint, PROGRESS_TABLE, request)


def create_copy(source: RemoteTable, endpoint: "Endpoint") -> RemoteTable:
    """Create an on-demand table with the source's keys.

    AWS refuses an item whose attribute does not fit an index, unless the item is older than the
    index. Outside kvorum, the global indexes are therefore left for ``add_indexes``.
    """
    description = source.description
    request = {"KeySchema": description["KeySchema"]}
    for member in (LOCAL, *UPDATES) if endpoint.is_kvorum else (LOCAL,):
        if indexes := description.get(member):
            request[member] = [*map(_index_request, indexes)]
    indexes = [index for member in (LOCAL, *UPDATES) for index in request.get(member, ())]
    request["AttributeDefinitions"] = _definitions(description, [description, *indexes])
    _create(endpoint, source.name, request)
    return RemoteTable(endpoint, source.name, None)


def _create(endpoint: "Endpoint", name: str, request: Description) -> None:
    try:
        endpoint.call(
            "CreateTable", {"TableName": name, "BillingMode": "PAY_PER_REQUEST"} | request
        )
    except RequestFailed as error:
        if error.name != "ResourceInUseException":  # An earlier attempt has created the table.
            raise
    _wait_until_active(endpoint, name)


def _index_request(index: Description) -> Description:
    return {member: index[member] for member in INDEX_MEMBERS if index.get(member)}


def _definitions(table: Description, users: list[Description]) -> list[Description]:
    """Return the definitions of the attributes that these tables and indexes use as keys."""
    names = {
        attribute["AttributeName"]
        for user in users
        for attribute in (*user.get("KeySchema", ()), *user.get("SearchSchema", ()))
    }
    return [one for one in table["AttributeDefinitions"] if one["AttributeName"] in names]


def check_definition(source: RemoteTable, target: RemoteTable) -> None:
    """Raise ``SettingsInvalid`` if an existing table cannot get the definition of the source."""
    wanted, actual = (
        definition_of(one.description, one.expiry_attribute) for one in (source, target)
    )
    for part in wanted | actual:
        left, right = wanted.get(part), actual.get(part)
        can_be_added = right is None and part != KEY and not part.startswith("local")
        if left is None and "index" in part:
            source.endpoint.out.note(f"{source.name}: only the target has the {part}")
        elif left != right and not can_be_added:
            raise SettingsInvalid(
                f"{source.name} cannot be moved, because its {part} is {left or 'none'} in the "
                f"source, but {right or 'none'} in the target. Change or delete the target's table"
            )


def enable_time_to_live(source: RemoteTable, target: RemoteTable) -> None:
    if source.expiry_attribute and not target.expiry_attribute:
        specification = {"Enabled": True, "AttributeName": source.expiry_attribute}
        request = {"TableName": target.name, "TimeToLiveSpecification": specification}
        try:
            target.endpoint.call("UpdateTimeToLive", request)
        except RequestFailed:
            if target.read_expiry_attribute() != source.expiry_attribute:  # Not by a retry.
                raise
        target.expiry_attribute = source.expiry_attribute


def add_indexes(source: RemoteTable, target: RemoteTable) -> None:
    """Create the missing indexes one at a time, as AWS demands, and wait until all are filled."""
    wanted = source.describe()
    for member, updates in UPDATES.items():
        for index in wanted.get(member, ()):
            actual = _wait_until_active(target.endpoint, target.name)
            if _has_index(actual, member, index) or index.get("IndexStatus") == "DELETING":
                continue
            target.endpoint.out.note(f"{target.name}: creating the index {index['IndexName']}")
            create = _index_request(index)
            units = actual.get("ProvisionedThroughput", {})
            if units.get("ReadCapacityUnits"):
                names = "ReadCapacityUnits", "WriteCapacityUnits"
                create["ProvisionedThroughput"] = {name: units[name] for name in names}
            request = {"TableName": target.name, updates: [{"Create": create}]}
            request["AttributeDefinitions"] = _definitions(wanted, [wanted, index])
            try:
                target.endpoint.call("UpdateTable", request)
            except RequestFailed:
                if not _has_index(target.describe(), member, index):  # Not by a retry.
                    raise
    _wait_until_active(target.endpoint, target.name)


def _has_index(table: Description, member: str, index: Description) -> bool:
    return any(one["IndexName"] == index["IndexName"] for one in table.get(member, ()))


def enable_stream(table: RemoteTable, view_type: str) -> str:
    """Return the ARN of the table's stream. If there is none, enable one with this view type."""
    if stream_of(table.describe()) == "none":
        table.endpoint.out.note(
            f"{table.name}: enabling a stream of the type {view_type} at {table.endpoint.url}"
        )
        _wait_until_active(table.endpoint, table.name, with_indexes=False)
        specification = {"StreamEnabled": True, "StreamViewType": view_type}
        try:
            request = {"TableName": table.name, "StreamSpecification": specification}
            table.endpoint.call("UpdateTable", request)
        except RequestFailed:
            if stream_of(table.describe()) == "none":  # Not by a retry.
                raise
        _wait_until_active(table.endpoint, table.name, with_indexes=False)
    return str(table.describe()["LatestStreamArn"])


def _describe(endpoint: "Endpoint", name: str) -> Description:
    return dict(endpoint.call("DescribeTable", {"TableName": name}).get("Table", {}))


def _wait_until_active(endpoint: "Endpoint", name: str, with_indexes: bool = True) -> Description:
    # Right after CreateTable, AWS may not find the table yet.
    missing_polls = 30
    while True:
        try:
            table = _describe(endpoint, name)
        except RequestFailed as error:
            if error.name != NOT_FOUND or not (missing_polls := missing_polls - 1):
                raise
        else:
            indexes = [one for member in UPDATES if with_indexes for one in table.get(member, ())]
            states = {table["TableStatus"], *(one.get("IndexStatus", "ACTIVE") for one in indexes)}
            if states == {"ACTIVE"}:
                return table
        endpoint.pause(POLL_SECONDS)


def has_backup(table: RemoteTable) -> bool | None:
    """Return whether point-in-time recovery is enabled, or None if the endpoint does not say."""
    response = table.endpoint.try_call("DescribeContinuousBackups", {"TableName": table.name})
    if not (backups := response.get("ContinuousBackupsDescription")):
        return None
    recovery = backups.get("PointInTimeRecoveryDescription", {})
    return bool(recovery.get("PointInTimeRecoveryStatus") == "ENABLED")


def settings_left_out(source: RemoteTable) -> list[str]:
    """Return the source's settings that a new copy does not get."""
    table = source.description
    tags = source.endpoint.try_call("ListTagsOfResource", {"ResourceArn": table["TableArn"]})
    settings = {
        "provisioned capacity": table.get("ProvisionedThroughput", {}).get("ReadCapacityUnits"),
        "maximum throughput": table.get("OnDemandThroughput"),
        "table class": table.get("TableClassSummary", {}).get("TableClass", "STANDARD")
        != "STANDARD",
        "encryption key": table.get("SSEDescription"),
        "replicas in other regions": table.get("Replicas"),
        "deletion protection": table.get("DeletionProtectionEnabled"),
        "point-in-time recovery": has_backup(source),
        "tags": tags.get("Tags"),
    }
    return [name for name, value in settings.items() if value]
