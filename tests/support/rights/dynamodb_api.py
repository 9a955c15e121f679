"""The operations of the DynamoDB API, on its own port and on the native port."""

import json
from base64 import b64encode
from typing import Any, NamedTuple

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from kvorum.dynamodb.operations.native_calls import NATIVE_OPERATIONS
from kvorum.dynamodb.operations.routes import SERVICES
from tests.support.fakes.dynamodb import table as table_definition
from tests.support.fakes.vectors import search_request
from tests.support.rights.case import Case, Need
from tests.support.rights.teams import disposable, dynamodb_response

_SERVICE_OF = {
    operation.decode(): service.decode()
    for service, operations in SERVICES.items()
    for operation in operations
}
REGISTERED = {f"dynamodb {operation}" for operation in _SERVICE_OF} | {
    f"DynamoQuery {operation.decode()}" for operation in NATIVE_OPERATIONS
}


def _signed(user, operation, request):
    """Run an operation through the DynamoDB port."""
    headers = {
        "Content-Type": "application/x-amz-json-1.0",
        "X-Amz-Target": f"{_SERVICE_OF[operation]}.{operation}",
    }
    body = json.dumps(request).encode()
    signed = AWSRequest("POST", f"https://{user.node.dynamodb}/", headers, body)
    if user.key:
        SigV4Auth(Credentials(user.login, user.key), "dynamodb", "us-east-1").add_auth(signed)
    return dynamodb_response(*user.http("dynamodb", "POST", "/", body, **signed.headers))


class Call(NamedTuple):
    need: Need
    request: Any = lambda name, given: {}  # Returns the request, given the table's name.
    given: Any = lambda root, table: None
    fails: bool = False


def _with(**fields):
    return lambda name, given: {"TableName": name, **fields}


def _with_arn(**fields):
    arn = "arn:aws:dynamodb:us-east-1:000000000000:table/"
    return lambda name, given: {"ResourceArn": arn + name, **fields}


def _select(name):
    return {"Statement": f"SELECT * FROM \"{name}\" WHERE id = 'k' AND \"at\" = '1'"}


def _delete(name):
    return {"Statement": f"DELETE FROM \"{name}\" WHERE id = 'w' AND \"at\" = '1'"}


def _pages(name, first, cursor="LastEvaluatedKey", parameter="ExclusiveStartKey"):
    """Return the calls for the first and the second page of a listing."""

    def given(root, table):
        return root.dynamodb(name.split()[0], first(table.short_name, None)).document[cursor]

    second = name.removesuffix(")") + (", second page)" if "(" in name else " (second page)")
    return {
        name: Call(Need.READ, first),
        second: Call(Need.READ, lambda name, start: first(name, None) | {parameter: start}, given),
    }


def _listing(name, cursor, parameter):
    """Return the calls for the pages of a listing that shows each user the permitted tables."""

    def given(root, table):
        return {parameter: root.dynamodb(name, {"Limit": 1}).document[cursor]}

    return {name: Call(Need.LOGIN), f"{name} (second page)": Call(Need.LOGIN, _as_given, given)}


def _stream(root, table):
    description = root.dynamodb("DescribeTable", {"TableName": table.short_name}).document
    return {"StreamArn": description["Table"]["LatestStreamArn"]}


def _shard(root, table):
    stream = _stream(root, table)
    shard = root.dynamodb("DescribeStream", stream).document["StreamDescription"]["Shards"][0]
    return stream | {"ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}


def _after_first_shard(root, table):
    shard = _shard(root, table)
    return {"StreamArn": shard["StreamArn"], "ExclusiveStartShardId": shard["ShardId"]}


def _iterator(root, table):
    return root.dynamodb("GetShardIterator", _shard(root, table)).document | {"Limit": 1}


def _next_iterator(root, table):
    first = root.dynamodb("GetRecords", _iterator(root, table)).document
    return {"ShardIterator": first["NextShardIterator"]}


def _as_given(name, given):
    return given


def _disposable(root, table):
    return {"TableName": disposable(root, table).removeprefix("dynamodb.")}


def _new_table(root, table):
    return table_definition(table.new_name().removeprefix("dynamodb."), "id")


def _restore(root, table):
    name = _new_table(root, table)["TableName"]
    description = {"name": name, "id": "", "created": 0, "definitions": {"id": "S"}, "keys": ["id"]}
    return {"TableName": name, "Restoring": {"description": description, "token": "t"}}


def _checked_write(name, given):
    check = {"TableName": name, "Key": KEY, "ConditionExpression": "attribute_exists(id)"}
    return {"TransactItems": [{"Put": {"TableName": OWN, "Item": NEW}}, {"ConditionCheck": check}]}


def _swap(root, table):
    return {"TableName": table.short_name, "Key": NEW, "StorageId": b64encode(table.id).decode()}


OWN = "shop.orders"
KEY, NEW = ({"id": {"S": key}, "at": {"S": "1"}} for key in "kw")
BY_KEY = {"KeyConditionExpression": "id = :k", "ExpressionAttributeValues": {":k": {"S": "k"}}}
BY_NOTE = {"KeyConditionExpression": "note = :n", "ExpressionAttributeValues": {":n": {"S": "n"}}}
LISTS = ("Backups", "ContributorInsights", "Exports", "GlobalTables", "Imports")
CALLS = {
    "GetItem": Call(Need.READ, _with(Key=KEY)),
    "PutItem": Call(Need.WRITE, _with(Item=NEW, ReturnValues="ALL_OLD")),
    "UpdateItem": Call(Need.WRITE, _with(Key=NEW, ReturnValues="ALL_NEW")),
    "DeleteItem": Call(Need.WRITE, _with(Key=NEW, ReturnValues="ALL_OLD")),
    **_pages("Query", _with(Limit=1, **BY_KEY)),
    **_pages("Query (index)", _with(Limit=1, IndexName="notes", **BY_NOTE)),
    **_pages("Scan", _with(Limit=1)),
    **_pages("Scan (index)", _with(Limit=1, IndexName="notes")),
    "SearchVectors": Call(Need.READ, lambda name, _: search_request((0, 0), TableName=name)),
    "BatchGetItem": Call(Need.READ, lambda name, _: {"RequestItems": {name: {"Keys": [KEY]}}}),
    "BatchWriteItem": Call(
        Need.WRITE, lambda name, _: {"RequestItems": {name: [{"PutRequest": {"Item": NEW}}]}}
    ),
    "BatchGetItem (after a permitted table)": Call(
        Need.READ, lambda name, _: {"RequestItems": {OWN: {"Keys": [KEY]}, name: {"Keys": [KEY]}}}
    ),
    "TransactWriteItems (condition after a permitted table)": Call(Need.WRITE, _checked_write),
    "TransactGetItems": Call(
        Need.READ, lambda name, _: {"TransactItems": [{"Get": {"TableName": name, "Key": KEY}}]}
    ),
    "TransactWriteItems": Call(
        Need.WRITE, lambda name, _: {"TransactItems": [{"Put": {"TableName": name, "Item": NEW}}]}
    ),
    **_pages(
        "ExecuteStatement",
        lambda name, _: {"Statement": f'SELECT * FROM "{name}"', "Limit": 1},
        "NextToken",
        "NextToken",
    ),
    "ExecuteStatement (write)": Call(Need.WRITE, lambda name, _: _delete(name)),
    "BatchExecuteStatement": Call(Need.READ, lambda name, _: {"Statements": [_select(name)]}),
    "BatchExecuteStatement (write)": Call(
        Need.WRITE, lambda name, _: {"Statements": [_delete(name)]}
    ),
    "ExecuteTransaction": Call(Need.READ, lambda name, _: {"TransactStatements": [_select(name)]}),
    "ExecuteTransaction (write)": Call(
        Need.WRITE, lambda name, _: {"TransactStatements": [_delete(name)]}
    ),
    "CreateTable": Call(Need.ADMIN, _as_given, _new_table),
    "DeleteTable": Call(Need.ADMIN, _as_given, _disposable),
    "UpdateTable": Call(Need.ADMIN, _with(DeletionProtectionEnabled=False)),
    "UpdateTimeToLive": Call(
        Need.ADMIN,
        lambda _, given: (
            given | {"TimeToLiveSpecification": {"Enabled": True, "AttributeName": "t"}}
        ),
        _disposable,
    ),
    "UpdateContinuousBackups": Call(
        Need.ADMIN, _with(PointInTimeRecoverySpecification={"PointInTimeRecoveryEnabled": False})
    ),
    "TagResource": Call(Need.ADMIN, _with_arn(Tags=[{"Key": "a", "Value": "b"}])),
    "UntagResource": Call(Need.ADMIN, _with_arn(TagKeys=["a"])),
    "ListTagsOfResource": Call(Need.READ, _with_arn()),
    "DescribeTable": Call(Need.READ, _with()),
    "DescribeTimeToLive": Call(Need.READ, _with()),
    "DescribeContinuousBackups": Call(Need.READ, _with()),
    "DescribeContributorInsights": Call(Need.READ, _with()),
    "DescribeKinesisStreamingDestination": Call(Need.READ, _with()),
    **_listing("ListTables", "LastEvaluatedTableName", "ExclusiveStartTableName"),
    "DescribeEndpoints": Call(Need.LOGIN),
    "DescribeLimits": Call(Need.LOGIN),
    **_listing("ListStreams", "LastEvaluatedStreamArn", "ExclusiveStartStreamArn"),
    "ListStreams (one table)": Call(Need.READ, _with()),
    "DescribeStream": Call(Need.READ, _as_given, _stream),
    "DescribeStream (second page)": Call(Need.READ, _as_given, _after_first_shard),
    "GetShardIterator": Call(Need.READ, _as_given, _shard),
    "GetRecords": Call(Need.READ, _as_given, _iterator),
    "GetRecords (next iterator)": Call(Need.READ, _as_given, _next_iterator),
    # These concern features that kvorum lacks, and change nothing.
    **{f"List{name}": Call(Need.MONITOR) for name in LISTS},
    "CreateBackup": Call(Need.READ, _with(BackupName="backup"), fails=True),
    "RestoreTableToPointInTime": Call(Need.LOGIN, fails=True),
    "UpdateContributorInsights": Call(Need.READ, _with(ContributorInsightsAction="DISABLE")),
    "GetResourcePolicy": Call(Need.READ, _with_arn(), fails=True),
    "PutResourcePolicy": Call(Need.READ, _with_arn(Policy="{}"), fails=True),
    "DeleteResourcePolicy": Call(Need.READ, _with_arn()),
    # Only the native port has these.
    "DescribeKeys": Call(Need.READ, _with()),
    "ConfigureStorage": Call(Need.READ, _with()),
    "ConfigureStorage (limits)": Call(Need.ADMIN, _with(Limits=[["@requests", 0]])),
    "DisableTimeToLive": Call(Need.ADMIN, _with()),
    "LoadItems": Call(Need.WRITE, _with(Items=[NEW])),
    "LoadItems (restore)": Call(Need.ADMIN, _as_given, _restore),
    "SwapItem": Call(Need.WRITE, _as_given, _swap),
    "BeginRestore": Call(Need.ADMIN, _as_given, _restore),
    "FinishRestore": Call(Need.ADMIN, _as_given, _restore),
}


def _case(entrance, operation, call):
    def run(user, table, given):
        request = call.request(table.short_name, given)
        if entrance == "dynamodb":
            return _signed(user, operation, request)
        return user.dynamodb(operation, request)

    return Case(call.need, run, call.given, is_for_dynamodb=True, fails=call.fails)


CASES = {
    f"{entrance} {name}": _case(entrance, name.split()[0], call)
    for name, call in CALLS.items()
    for entrance in ("dynamodb", "DynamoQuery")
    if entrance != "dynamodb" or name.split()[0] in _SERVICE_OF
}
