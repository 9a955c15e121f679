"""The errors with which AWS throttles a table, which depend on the table's billing mode."""

from typing import Final

from kvorum.dynamodb.operations.errors import CAPACITY_EXCEEDED, THROTTLED, Failure
from kvorum.dynamodb.operations.schema.request_validation import table_arn
from kvorum.dynamodb.operations.store.catalog import TableRecord

TABLE_EXCEEDED: Final = (
    "The level of configured provisioned throughput for the table was exceeded. Consider increasing"
    " your provisioning level with the UpdateTable API."
)
INDEX_EXCEEDED: Final = (
    "The level of configured provisioned throughput for one or more global secondary indexes of the"
    " table was exceeded. Consider increasing your provisioning level for the under-provisioned"
    " global secondary indexes with the UpdateTable API."
)
MAXIMUM_EXCEEDED: Final = (
    "Throughput exceeds the maximum OnDemandThroughput configured on table or index"
)


def throttled(record: TableRecord, region: str, is_write: bool, index: str = "") -> Failure:
    """Return the error for a request that exceeds the throughput of a table or a global index."""
    arn = table_arn(region, record.name) + (f"/index/{index}" if index else "")
    subject = ("Index" if index else "Table") + ("Write" if is_write else "Read")
    if record.billing == "PROVISIONED":
        reasons = [{"reason": f"{subject}ProvisionedThroughputExceeded", "resource": arn}]
        text = INDEX_EXCEEDED if index else TABLE_EXCEEDED
        return Failure(CAPACITY_EXCEEDED, text, ThrottlingReasons=reasons)
    reasons = [{"reason": f"{subject}MaxOnDemandThroughputExceeded", "resource": arn}]
    return Failure(THROTTLED, MAXIMUM_EXCEEDED, throttlingReasons=reasons)
