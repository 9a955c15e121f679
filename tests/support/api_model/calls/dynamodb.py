"""The DynamoDB API. Each item is an atomic record whose value is the attribute ``n``.

Whether a transaction is atomic across items, and whether indexes match their tables, is judged by
``kvorum simulate --dynamodb``. The sessions of ``dynamodb/`` pass all other parameters.
"""

from functools import wraps

import kvorum
from tests.support.api_model.calls import step
from tests.support.api_model.calls.tables import check_id, drop_and_replace
from tests.support.api_model.model.atomic import State
from tests.support.api_model.model.history import SECOND, Call, Mismatch, Outcome
from tests.support.api_model.model.item_expressions import Comparison
from tests.support.api_model.model.tables import RECORD_KEYS

DYNAMODB = ("dynamodb",)
CONDITION_FAILED = ("ConditionalCheckFailedException", "DuplicateItemException")
CONTENTION = ("TransactionConflictException", "TransactionCanceledException")
WHERE = "WHERE id = ? AND part = ?"


class Rejected(kvorum.Refused):
    """An error of the API that no fault explains, such as a failed condition."""

    def __init__(self, name, document):
        super().__init__(f"{name}: {document}")
        self.name, self.document = name, document


def item_step(weight=1.0):
    """Register a step that a concurrent transaction may cancel."""

    def register(function):
        @wraps(function)
        def run(c):
            try:
                function(c)
            except Rejected as error:
                if error.name not in CONTENTION or not c.table.has_transactions:
                    raise

        return step(DYNAMODB, weight)(run)

    return register


def api(c, call, operation, **request):
    return c.run(call, c.program.dynamodb, c.client, operation, **request)


def _key(key):
    return {"id": {"S": key[0]}, "part": {"S": f"#{key[1]}"}}


def _item(key, number):
    return _key(key) | {"n": {"N": str(number)}}


def key_of(item):
    return item["id"]["S"], item["part"]["S"][1:]


def values_of(item):
    return frozenset([int(item["n"]["N"])] if item else [])


def _of_item(c):
    return {"TableName": c.table.name, "Key": _key(c.key)}


def _write(c, call, number, condition=None):
    c.record.write(call, number, c.table.expiry(call, 0), condition)
    c.table.numbers_written.append((call, c.key, number))


# Tables.


@step(DYNAMODB, weight=0.3)
def create_item_table(c):
    name, began = c.table.name, c.now
    c.table.drop.creations.append(creation := Call(began))
    try:
        api(
            c,
            creation,
            "CreateTable",
            TableName=name,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[
                {"AttributeName": "id", "KeyType": "HASH"},
                {"AttributeName": "part", "KeyType": "RANGE"},
            ],
            AttributeDefinitions=[
                {"AttributeName": attribute, "AttributeType": "S"} for attribute in ("id", "part")
            ],
            StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"},
        )
    except Rejected as error:
        if error.name != "ResourceInUseException":
            raise
    call = Call(began)
    while (table := api(c, call, "DescribeTable", TableName=name)["Table"])[
        "TableStatus"
    ] != "ACTIVE":
        c.program.sleep(SECOND // 10)
    check_id(c, table["LatestStreamArn"])
    c.table.creation = c.table.creation or call
    if c.chance(0.5):
        read_stream(c)


@step(DYNAMODB, weight=0.2)
def list_item_tables(c):
    names = api(c, call := Call(c.now), "ListTables")["TableNames"]
    if c.table.name not in names and call.ended < c.table.drop.began:
        raise Mismatch(f"wrong listing: the table {c.table.name} is missing")


@step(DYNAMODB, weight=0.2)
def delete_item_table(c):
    def drop_if_present():
        if c.table.name in api(c, Call(c.now), "ListTables")["TableNames"]:
            drop()

    def drop():
        api(c, Call(c.now), "DeleteTable", TableName=c.table.name)

    def read(c):
        return api(c, Call(c.now), "GetItem", **_of_item(c))

    drop_and_replace(c, drop, drop_if_present, read)


# Single items.


@item_step(weight=4)
def get_item(c):
    call = Call(c.now)
    if c.chance(0.3):
        statement = f'SELECT * FROM "{c.table.name}" {WHERE}'
        parameters = list(_key(c.key).values())
        items = api(c, call, "ExecuteStatement", Statement=statement, Parameters=parameters)[
            "Items"
        ]
        item = items[0] if items else None
    else:
        item = api(c, call, "GetItem", **_of_item(c)).get("Item")
    c.record.observe(call, values_of(item))


@item_step(weight=4)
def put_or_delete_item(c):
    call, number = Call(c.now), None if c.chance(0.3) else c.program.new_number()
    olds = []
    _write(c, call, number, lambda value: olds in ([], [{value} - {None}]))
    request = _of_item(c) | {"ReturnValues": "ALL_OLD"}
    if number is not None:
        request["Item"] = _item(c.key, number)
        del request["Key"]
    response = api(c, call, "DeleteItem" if number is None else "PutItem", **request)
    olds.append(values_of(response.get("Attributes")))
    c.record.verify()


def _conditionally(c, call, must_exist, operation, **request):
    """Run a write whose condition is that the item exists, or that it does not."""
    try:
        return api(c, call, operation, **request)
    except Rejected as error:
        if error.name not in CONDITION_FAILED:
            raise
    if must_exist:
        c.record.observe(call, frozenset())
    elif not c.record.may_have_contents(call):
        raise Mismatch(f"false conflict: {c.key} does not exist")
    return None


@item_step(weight=1.5)
def insert_item(c):
    call, number = Call(c.now), c.program.new_number()
    item, name = _item(c.key, number), c.table.name
    _write(c, call, number, lambda value: value is None)
    if c.chance(0.5):
        statement = f"""INSERT INTO "{name}" VALUE {{'id': ?, 'part': ?, 'n': ?}}"""
        request = {"Statement": statement, "Parameters": list(item.values())}
        _conditionally(c, call, False, "ExecuteStatement", **request)
    else:
        request = {"Item": item, "ConditionExpression": "attribute_not_exists(id)"}
        _conditionally(c, call, False, "PutItem", TableName=name, **request)
    c.record.verify()


def _add(c, call, must_exist=False):
    """Record an addition. Return its amount, and a list for the sum that the response reports."""
    amount, totals = c.program.new_number(), []

    def apply(state):
        total = (state.value or 0) + amount
        is_refused = must_exist and state.value is None
        return None if is_refused or totals not in ([], [{total}]) else State(total)

    c.record.add(call, f"add {amount}", apply)
    return {"N": str(amount)}, totals


def _addition(c, amount):
    expression = {"UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": amount}}
    return _of_item(c) | expression


@item_step(weight=4)
def update_item(c):
    call, is_partiql = Call(c.now), c.chance(0.3)
    amount, totals = _add(c, call, must_exist=is_partiql)
    if is_partiql:
        statement = f'UPDATE "{c.table.name}" SET n = n + ? {WHERE} RETURNING ALL NEW *'
        request = {"Statement": statement, "Parameters": [amount, *_key(c.key).values()]}
        if response := _conditionally(c, call, True, "ExecuteStatement", **request):
            totals.append(values_of(response["Items"][0]))
    else:
        response = api(c, call, "UpdateItem", **_addition(c, amount), ReturnValues="ALL_NEW")
        totals.append(values_of(response["Attributes"]))
    c.record.verify()


@item_step(weight=3)
def write_item_if(c):
    """Read an item, and write it on a condition whose bound is the number that was read."""
    read = Call(c.now)
    seen = values_of(api(c, read, "GetItem", **_of_item(c)).get("Item"))
    c.record.observe(read, seen)
    bound, sign = min(seen, default=0), c.random.choice(("=", "=", "<>", "<", "<=", ">", ">="))
    condition = Comparison(("n",), sign, (bound,))

    def holds(value):
        return condition.holds({} if value is None else {"n": value})

    operation = c.random.choice(("PutItem", "UpdateItem", "DeleteItem"))
    call, number = Call(c.now), None if operation == "DeleteItem" else c.program.new_number()
    request = _of_item(c) | {
        "ConditionExpression": f"n {sign} :bound",
        "ExpressionAttributeValues": {":bound": {"N": str(bound)}},
        "ReturnValuesOnConditionCheckFailure": "ALL_OLD",
    }
    if operation == "PutItem":
        request["Item"] = request.pop("Key") | {"n": {"N": str(number)}}
    elif operation == "UpdateItem":
        request["UpdateExpression"] = "SET n = :n"
        request["ExpressionAttributeValues"][":n"] = {"N": str(number)}
    _write(c, call, number, holds)
    try:
        api(c, call, operation, **request)
    except Rejected as error:
        if error.name not in CONDITION_FAILED:
            raise
        found = values_of(error.document.get("Item"))
        if holds(min(found, default=None)):
            raise Mismatch(f"false conflict: n {sign} {bound} holds for {found}") from None
        c.record.observe(call, found)
    c.record.verify()


# Several items.


def _check_items(c, call, items, covered):
    listed = {key_of(item): item for item in items}
    if len(listed) < len(items) or not listed.keys() <= set(covered):
        raise Mismatch(f"wrong listing: {items} instead of some of {covered}")
    for key in covered:
        c.table.records[key].check(call, values_of(listed.get(key)))


def _pages(c, call, operation, **request):
    items = []
    while True:
        page = api(c, call, operation, TableName=c.table.name, **request)
        items += page["Items"]
        if "LastEvaluatedKey" not in page:
            return items
        request["ExclusiveStartKey"] = page["LastEvaluatedKey"]


@item_step()
def scan(c):
    call = Call(c.now)
    items = _pages(c, call, "Scan", Limit=c.random.choice((2, 100)))
    _check_items(c, call, items, RECORD_KEYS)


@item_step()
def query(c):
    call, is_forward = Call(c.now), c.chance(0.5)
    items = _pages(
        c,
        call,
        "Query",
        KeyConditionExpression="id = :id",
        ExpressionAttributeValues={":id": {"S": c.key[0]}},
        ScanIndexForward=is_forward,
        Limit=c.random.choice((1, 100)),
    )
    if (keys := list(map(key_of, items))) != sorted(keys, reverse=not is_forward):
        raise Mismatch(f"wrong listing: a Query has returned {keys} in this order")
    _check_items(c, call, items, [key for key in RECORD_KEYS if key[0] == c.key[0]])


@item_step()
def get_items(c):
    call, wanted, name = Call(c.now), c.some_keys(), c.table.name
    if c.chance(0.5):
        request = {name: {"Keys": list(map(_key, wanted))}}
        response = api(c, call, "BatchGetItem", RequestItems=request)
        left = list(map(key_of, response["UnprocessedKeys"].get(name, {}).get("Keys", ())))
        items, wanted = response["Responses"].get(name, []), [k for k in wanted if k not in left]
    else:
        c.table.has_transactions = True
        gets = [{"Get": _of_item(c.at(key))} for key in wanted]
        responses = api(c, call, "TransactGetItems", TransactItems=gets)["Responses"]
        items = [one["Item"] for one in responses if one.get("Item")]
    _check_items(c, call, items, wanted)


def _send_batch(c, calls, operation, left_out, **request):
    """Run a batch. ``left_out`` returns the keys that a response reports as not written."""
    try:
        keys = left_out(api(c, Call(c.now), operation, **request))
    except kvorum.KvorumError as error:
        for call in calls.values():
            c.end(call, error)
        raise
    for key, call in calls.items():
        c.end(call, kvorum.OutcomeUnknown("left out") if key in keys else None)
    # The API may leave out any item, but kvorum needs a reason: a fault or a transaction.
    if keys and not c.table.has_transactions:
        raise kvorum.OutcomeUnknown(f"{operation} has not written {keys}")


@item_step()
def write_items(c):
    calls, requests, name = {key: Call(c.now) for key in c.some_keys()}, [], c.table.name
    for key, call in calls.items():
        number = None if c.chance(0.3) else c.program.new_number()
        _write(c.at(key), call, number)
        put = {"PutRequest": {"Item": _item(key, number)}}
        requests.append({"DeleteRequest": {"Key": _key(key)}} if number is None else put)

    def left_out(response):
        unprocessed = response["UnprocessedItems"].get(name, ())
        return [key for key, one in zip(calls, requests, strict=True) if one in unprocessed]

    _send_batch(c, calls, "BatchWriteItem", left_out, RequestItems={name: requests})


def _deletions(c, calls):
    for key, call in calls.items():
        _write(c.at(key), call, None)
    statement = f'DELETE FROM "{c.table.name}" {WHERE}'
    return [{"Statement": statement, "Parameters": list(_key(key).values())} for key in calls]


@item_step(weight=0.5)
def delete_by_statements(c):
    calls = {key: Call(c.now) for key in c.some_keys()}

    def left_out(response):
        return [
            key for key, one in zip(calls, response["Responses"], strict=True) if "Error" in one
        ]

    _send_batch(c, calls, "BatchExecuteStatement", left_out, Statements=_deletions(c, calls))


@item_step()
def transact(c):
    call, keys = Call(c.now), c.some_keys()[:3]
    c.table.has_transactions = True
    token = {"ClientRequestToken": f"token-{c.program.new_number()}"}
    if c.chance(0.3):
        statements = _deletions(c, dict.fromkeys(keys, call))
        api(c, call, "ExecuteTransaction", TransactStatements=statements, **token)
    else:
        updates = [{"Update": _addition(c.at(key), _add(c.at(key), call)[0])} for key in keys]
        api(c, call, "TransactWriteItems", TransactItems=updates, **token)


# The stream.


class StreamReader:
    """A consumer that has read a stream from its start. The changes of an item form a chain."""

    def __init__(self):
        self.iterator = None
        self.is_busy = False
        self._values = {}
        self._seen = set()

    def _open(self, c):
        call = Call(c.now)
        streams = api(c, call, "ListStreams", TableName=c.table.name)["Streams"]
        arn = min(c.table.ids)  # There are several only while the table is being deleted.
        if arn not in [stream["StreamArn"] for stream in streams]:
            raise Mismatch(f"wrong listing: ListStreams lacks {arn}")
        (shard,) = api(c, call, "DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
        position = {
            "StreamArn": arn,
            "ShardId": shard["ShardId"],
            "ShardIteratorType": "TRIM_HORIZON",
        }
        if c.chance(0.5):
            position |= {
                "ShardIteratorType": "AT_TIMESTAMP",
                "Timestamp": c.program.epoch_us // SECOND,
            }
        self.iterator = api(c, call, "GetShardIterator", **position)["ShardIterator"]

    def poll(self, c):
        if self.iterator is None:
            self._open(c)
        limit = c.random.choice((2, 1000))
        page = api(c, Call(c.now), "GetRecords", ShardIterator=self.iterator, Limit=limit)
        if "NextShardIterator" not in page and not c.table.is_dropped:
            raise Mismatch("missed change: the shard is closed, although its table exists")
        self.iterator = page.get("NextShardIterator", self.iterator)
        for record in page["Records"]:
            change = record["dynamodb"]
            key, old = key_of(change["Keys"]), values_of(change.get("OldImage"))
            if old != self._values.get(key, frozenset()):
                raise Mismatch(f"missed change: {change} follows {self._values.get(key)}")
            self._values[key] = values_of(change.get("NewImage"))
            self._seen |= self._values[key]
        return bool(page["Records"])

    def finish(self, c):
        call = Call(c.now)
        for _ in range(2):
            while self.poll(c):
                pass
            c.program.sleep(SECOND // 4)
        c.end(call, None)
        for key, record in c.table.records.items():
            record.check(call, self._values.get(key, frozenset()))
        for write, key, number in c.table.numbers_written:
            if write.outcome is Outcome.OK and number is not None and number not in self._seen:
                raise Mismatch(f"missed change: the stream lacks {number} for {key}")


@step(DYNAMODB, weight=2)
def read_stream(c):
    reader = c.table.parts.setdefault("stream", StreamReader())
    if not reader.is_busy:
        reader.is_busy = True
        try:
            reader.poll(c)
        finally:
            reader.is_busy = False
