"""DynamoDB's limits: a request that reaches one is accepted, and one that exceeds it is refused."""

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.session import REFUSED, check
from tests.support.api_model.dynamodb.syntax import write_members
from tests.support.api_model.model.item_expressions import Action, Comparison
from tests.support.api_model.model.item_table import Write
from tests.support.api_model.model.items import typed_item

ITEM_BYTES_MAX = 400 * 1024
KEY = {"id": "a", "part": "a"}


def _write(s, table, write, is_valid):
    s.expect(f"{write.kind}Item", write_members(table, write), {} if is_valid else REFUSED)
    if is_valid:
        table.apply(table.effect(write))


def _nested(depth):
    return [_nested(depth - 1)] if depth else 0


@exercise(rounds=1)
def reach_limits_of_items(s):
    table = s.new_table("S", has_indexes=True, has_stream=False)
    for valid, invalid in (
        ({"id": "é" * 1024}, {"id": "é" * 1024 + "a"}),
        ({"part": "é" * 512}, {"part": "é" * 512 + "a"}),
        ({"text": ""}, {"part": ""}),
        ({"group": "a"}, {"group": ""}),
        ({"rank": 0}, {"rank": "0"}),
        ({"number": 10**38 - 1}, {"number": 10**39 - 1}),
        ({"list": _nested(31)}, {"list": _nested(32)}),
    ):
        _write(s, table, Write("Put", KEY | valid, KEY | valid), True)
        _write(s, table, Write("Put", KEY | invalid, KEY | invalid), False)
    _write(s, table, Write("Update", KEY, [Action(("part",), "SET", "b")]), False)
    _write(s, table, Write("Delete", {"id": "a"}), False)
    _write(s, table, Write("Delete", KEY | {"text": "a"}), False)
    for count in (100, 101):
        _write(s, table, Write("Put", KEY, KEY | {"rank": 99}), True)
        condition = Comparison(("rank",), "IN", tuple(range(count)))
        _write(s, table, Write("Delete", KEY, condition=condition), count == 100)
    for size in (ITEM_BYTES_MAX, ITEM_BYTES_MAX + 1):
        _write(s, table, Write("Put", KEY, choices.padded(KEY, size)), size == ITEM_BYTES_MAX)
    _write(s, table, Write("Update", KEY, [Action(("n",), "SET", "")]), False)
    s.check_contents(table)


@exercise(rounds=1)
def reach_limits_of_batches(s):
    table = s.new_table("N", has_stream=False)
    name, items = table.name, [{"id": "b", "part": number} for number in range(101)]
    keys, named = list(map(typed_item, items)), {"TableName": table.name}
    statement = f'SELECT * FROM "{name}" WHERE id = ? AND part = ?'
    check_exists = named | {"ConditionExpression": "attribute_exists(id)"}

    def selects(some):
        return [{"Statement": statement, "Parameters": list(key.values())} for key in some]

    requests = {
        "BatchWriteItem": lambda some: {
            "RequestItems": {name: [{"PutRequest": {"Item": key}} for key in some]}
        },
        "BatchGetItem": lambda some: {"RequestItems": {name: {"Keys": some}}},
        "BatchExecuteStatement": lambda some: {"Statements": selects(some)},
        "ExecuteTransaction": lambda some: {"TransactStatements": selects(some)},
        "TransactGetItems": lambda some: {
            "TransactItems": [{"Get": named | {"Key": key}} for key in some]
        },
        "TransactWriteItems": lambda some: {
            "TransactItems": [{"ConditionCheck": check_exists | {"Key": key}} for key in some]
        },
    }
    for first in range(0, 100, 25):
        s.put_all(table, items[first : first + 25])
    for operation, request_for in requests.items():
        most = 25 if operation in ("BatchWriteItem", "BatchExecuteStatement") else 100
        for invalid in ([], keys[: most + 1], keys[:1] * 2):
            s.expect(operation, request_for(invalid), REFUSED)
        responses = s.call(operation, **request_for(keys[:most])).get("Responses")
        if responses is not None:
            found = responses[name] if name in responses else [one["Item"] for one in responses]
            check(f"the number of items from {operation}", len(found), most)
    s.check_contents(table)


@exercise(rounds=1)
def exceed_limits_of_reads(s):
    named = {"TableName": s.indexed_table().name}
    for options in (
        {"Limit": 0},
        {"Segment": 2, "TotalSegments": 2},
        {"Segment": 0},
        {"TotalSegments": 1},
        {"AttributesToGet": []},
        {"IndexName": "missing"},
        {"Select": "ALL_PROJECTED_ATTRIBUTES"},
        {"Select": "SPECIFIC_ATTRIBUTES"},
        {"Select": "COUNT", "ProjectionExpression": "id"},
        {"ProjectionExpression": "id", "AttributesToGet": ["id"]},
        {"ProjectionExpression": "id", "ExpressionAttributeNames": {"#unused": "id"}},
        {"FilterExpression": "id = :undefined"},
    ):
        s.expect("Scan", named | options, REFUSED)
    s.call("Scan", **named, Segment=999_999, TotalSegments=1_000_000)
