"""Operations on AWS features that kvorum lacks, or provides in a different way.

Operations that describe or disable such a feature succeed. Operations that need the feature fail
with an error that AWS clients know.
"""

from typing import Final

from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure, invalid
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import TableRecord, not_found
from kvorum.dynamodb.operations.tables.alternatives import not_supported
from kvorum.dynamodb.operations.tables.control_plane import checked_name
from kvorum.dynamodb.operations.tables.tags import table_name_in_arn
from kvorum.model.users import MONITOR, AccessLevel


def existing_table(
    call: ApiCall, table_name: str | None, missing: str = RESOURCE_NOT_FOUND
) -> Steps[TableRecord]:
    """Return a table's description, or raise the ``Failure`` named by ``missing``."""
    name = checked_name(table_name)
    _, record = yield from call.api.catalog.read(call, name, AccessLevel.READ)
    if record is None:
        raise not_found(name) if missing == RESOURCE_NOT_FOUND else no_table(name)
    return record


def no_table(name: str) -> Failure:
    """Return the error that backup operations report for a missing table."""
    return Failure("TableNotFoundException", f"Table not found: {name}")


# Backups.


def create_backup(call: ApiCall) -> Steps[bytes]:
    """CreateBackup: always fails, because backups are made with ``kvorum backup``."""
    request = decode(request_types.CreateBackup, call.body)
    yield from existing_table(call, request.table_name, "TableNotFoundException")
    raise Failure("ContinuousBackupsUnavailableException", not_supported("CreateBackup"))


def restore_table_to_point_in_time(call: ApiCall) -> Steps[bytes]:
    """RestoreTableToPointInTime: always fails, because ``kvorum restore`` does that."""
    yield from ()
    raise Failure(
        "PointInTimeRecoveryUnavailableException",
        not_supported("RestoreTableToPointInTime"),
    )


def _empty_list(member: str) -> Operation:
    """Return an operation that responds with an empty list named ``member``."""

    def listed(call: ApiCall) -> Steps[bytes]:
        yield from ()
        call.check(AccessLevel.READ, MONITOR)
        return encode({member: []})

    return listed


# Insights, Kinesis and policies.


def describe_contributor_insights(call: ApiCall) -> Steps[bytes]:
    """DescribeContributorInsights: always reports that insights are disabled."""
    return _insights(call)


def update_contributor_insights(call: ApiCall) -> Steps[bytes]:
    """UpdateContributorInsights: accepts disabling insights, and rejects enabling them."""
    return _insights(call)


def _insights(call: ApiCall) -> Steps[bytes]:
    request = decode(request_types.ContributorInsights, call.body)
    record = yield from existing_table(call, request.table_name)
    index = request.index_name
    if index is not None and all(candidate.name != index for candidate in record.indexes):
        raise not_found(f"{record.name}/index/{index}")
    if request.contributor_insights_action == "ENABLE":
        raise invalid(not_supported("ContributorInsights"))
    response = {"TableName": record.name, "ContributorInsightsStatus": "DISABLED"}
    return encode(response | ({} if index is None else {"IndexName": index}))


def describe_kinesis_streaming_destination(call: ApiCall) -> Steps[bytes]:
    """DescribeKinesisStreamingDestination: always reports that there is no destination."""
    record = yield from existing_table(call, decode(request_types.NamedTable, call.body).table_name)
    return encode({"TableName": record.name, "KinesisDataStreamDestinations": []})


def put_resource_policy(call: ApiCall) -> Steps[bytes]:
    """PutResourcePolicy: always fails, because access rights are managed with ``kvorum user``."""
    yield from _resource(call)
    raise invalid(not_supported("PutResourcePolicy"))


def get_resource_policy(call: ApiCall) -> Steps[bytes]:
    """GetResourcePolicy: always reports that there is no policy."""
    arn = yield from _resource(call)
    text = f"Resource-based policy not found for the provided ResourceArn: {arn}"
    raise Failure("PolicyNotFoundException", text)


def delete_resource_policy(call: ApiCall) -> Steps[bytes]:
    """DeleteResourcePolicy: succeeds without effect, because there is never a policy."""
    yield from _resource(call)
    return b"{}"


def _resource(call: ApiCall) -> Steps[str]:
    """Return the ARN that a request names. Raises ``Failure`` if its table does not exist."""
    arn = decode(request_types.NamedResource, call.body).resource_arn
    yield from existing_table(call, table_name_in_arn(arn.partition("/stream/")[0]))
    return arn


OPERATIONS: Final[dict[bytes, Operation]] = {
    b"CreateBackup": create_backup,
    b"DeleteResourcePolicy": delete_resource_policy,
    b"DescribeContributorInsights": describe_contributor_insights,
    b"DescribeKinesisStreamingDestination": describe_kinesis_streaming_destination,
    b"GetResourcePolicy": get_resource_policy,
    b"ListBackups": _empty_list("BackupSummaries"),
    b"ListContributorInsights": _empty_list("ContributorInsightsSummaries"),
    b"ListExports": _empty_list("ExportSummaries"),
    b"ListGlobalTables": _empty_list("GlobalTables"),
    b"ListImports": _empty_list("ImportSummaryList"),
    b"PutResourcePolicy": put_resource_policy,
    b"RestoreTableToPointInTime": restore_table_to_point_in_time,
    b"UpdateContributorInsights": update_contributor_insights,
}
