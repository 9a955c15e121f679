"""Maps the names of DynamoDB operations to the functions that implement them."""

from typing import Final

from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.items import batch, query, single_item, transactions
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.partiql import execute
from kvorum.dynamodb.operations.partiql.batch import batch_execute_statement
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.streams import consumer_calls
from kvorum.dynamodb.operations.tables import control_plane, recovery, tags, unsupported
from kvorum.dynamodb.operations.tables.alternatives import not_supported
from kvorum.model.dynamodb_names import COPY_HEADER


def _describe_limits(call: ApiCall) -> Steps[bytes]:
    """DescribeLimits: return the default quotas of an AWS account."""
    yield from ()
    account_limits = {"AccountMaxReadCapacityUnits": 80_000, "AccountMaxWriteCapacityUnits": 80_000}
    return encode(
        account_limits | {"TableMaxReadCapacityUnits": 40_000, "TableMaxWriteCapacityUnits": 40_000}
    )


def _describe_endpoints(call: ApiCall) -> Steps[bytes]:
    """DescribeEndpoints: return the address to which the client sent this request."""
    yield from ()
    endpoints = [{"Address": call.client.host(), "CachePeriodInMinutes": 1440}]
    extensions = {"AcceptsUnindexedItems": True} if call.client.header(COPY_HEADER) else {}
    return encode({"Endpoints": endpoints, **extensions})


def _search_vectors(call: ApiCall) -> Steps[bytes]:
    # Imported on first use, because most nodes never search and should start without the cost.
    from kvorum.dynamodb.operations.vectors.search import search_vectors

    return search_vectors(call)


def unknown_operation(call: ApiCall) -> Steps[bytes]:
    """Reject a request whose ``X-Amz-Target`` header is not in ``SERVICES``."""
    yield from ()
    name = call.client.operation_name()
    text = (
        not_supported(name)
        if name
        else "The X-Amz-Target header is missing or does not name an operation"
    )
    raise Failure("UnknownOperationException", text)


OPERATIONS: Final[dict[bytes, Operation]] = {
    b"BatchExecuteStatement": batch_execute_statement,
    b"BatchGetItem": batch.batch_get_item,
    b"BatchWriteItem": batch.batch_write_item,
    b"CreateTable": control_plane.create_table,
    b"DeleteItem": single_item.delete_item,
    b"DeleteTable": control_plane.delete_table,
    b"DescribeContinuousBackups": recovery.describe_continuous_backups,
    b"DescribeEndpoints": _describe_endpoints,
    b"DescribeLimits": _describe_limits,
    b"DescribeTable": control_plane.describe_table,
    b"DescribeTimeToLive": control_plane.describe_time_to_live,
    b"ExecuteStatement": execute.execute_statement,
    b"ExecuteTransaction": execute.execute_transaction,
    b"GetItem": single_item.get_item,
    b"ListTables": control_plane.list_tables,
    b"ListTagsOfResource": tags.list_tags_of_resource,
    b"PutItem": single_item.put_item,
    b"Query": query.query,
    b"Scan": query.scan,
    b"SearchVectors": _search_vectors,
    b"TagResource": tags.tag_resource,
    b"TransactGetItems": transactions.transact_get_items,
    b"TransactWriteItems": transactions.transact_write_items,
    b"UntagResource": tags.untag_resource,
    b"UpdateContinuousBackups": recovery.update_continuous_backups,
    b"UpdateItem": single_item.update_item,
    b"UpdateTable": control_plane.update_table,
    b"UpdateTimeToLive": control_plane.update_time_to_live,
    **unsupported.OPERATIONS,
}
# The operations of each service, by the prefix of the ``X-Amz-Target`` header.
SERVICES: Final = {
    b"DynamoDB_20120810": OPERATIONS,
    b"DynamoDBStreams_20120810": consumer_calls.OPERATIONS,
}
