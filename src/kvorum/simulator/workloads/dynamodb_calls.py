"""The DynamoDB calls of simulated applications, recorded for ``checks/dynamodb/history.py``.

An item's key is written as ``table/id``. Besides its log, an item has two index keys: ``tag``,
which the writer chooses, and ``version``, which the leader computes from the previous item.
"""

from random import Random
from typing import Any, Final

from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.simulator.checks.dynamodb.history import DynamoHistory, Log, Read, Search, Write
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed, Sdk, key_schema

INDEXED: Final = "indexed"  # The table with indexes.
STREAMED: Final = "streamed"  # The table with a stream.
TABLES: Final = (INDEXED, STREAMED)
INDEXES: Final = {"by-tag": ("tag",), "by-version": ("tag", "version"), "added": ("tag", "id")}
TAGS: Final = 2
CONDITION_FAILED: Final = "ConditionalCheckFailedException"


def index_definition(name: str) -> dict[str, Any]:
    keys = key_schema(*INDEXES[name])
    return {"IndexName": name, "KeySchema": keys, "Projection": {"ProjectionType": "ALL"}}


def log_of(item: Item | None) -> Log:
    return tuple(int(number["N"]) for number in item["numbers"]["L"]) if item else ()


def _address(key: str) -> dict[str, Any]:
    return {"TableName": key.partition("/")[0], "Key": {"id": {"S": key}}}


def _item(key: str, log: Log) -> Item:
    return {
        "id": {"S": key},
        "numbers": {"L": [{"N": str(number)} for number in log]},
        "tag": {"N": str(log[-1] % TAGS)},
        "version": {"N": str(len(log))},
    }


def appending(key: str, number: int) -> dict[str, Any]:
    """Return the update that appends a number to an item's log."""
    added = _item(key, (number,))
    return _address(key) | {
        "UpdateExpression": "SET numbers = list_append(if_not_exists(numbers, :none), :added),"
        " tag = :tag ADD version :one",
        "ExpressionAttributeValues": {
            ":none": {"L": []},
            ":added": added["numbers"],
            ":tag": added["tag"],
            ":one": added["version"],
        },
    }


def _replacing(key: str, seen: Log, number: int) -> dict[str, Any]:
    """Return the put that appends a number, provided that the item still has the log ``seen``."""
    return {
        "TableName": key.partition("/")[0],
        "Item": _item(key, (*seen, number)),
        "ConditionExpression": "attribute_not_exists(version) OR version = :seen",
        "ExpressionAttributeValues": {":seen": {"N": str(len(seen))}},
    }


class RecordedCalls:
    """The calls of one application. Each method raises ``CallFailed``."""

    def __init__(self, sdk: Sdk, history: DynamoHistory, random: Random) -> None:
        self._sdk = sdk
        self._history = history
        self._random = random

    def _begin(self, *keys: str) -> Write:
        return self._history.begin(list(keys), self._sdk.now())

    async def _write(self, write: Write, operation: str, **request: Any) -> Any:
        try:
            response = await self._sdk.call(operation, **request)
        except CallFailed as failure:
            # A retry must not fail its condition because an earlier attempt has succeeded.
            write.is_refused = not failure.is_uncertain or failure.name == CONDITION_FAILED
            raise
        if response.get("UnprocessedItems"):
            raise CallFailed("InternalServerError", response, True)
        write.ended = self._sdk.now()
        return response

    def _saw(self, began: int, items: list[tuple[str, Item | None]]) -> Read:
        read = Read(began, self._sdk.now(), [(key, log_of(item)) for key, item in items])
        self._history.reads.append(read)
        return read

    async def get(self, key: str) -> Log:
        began = self._sdk.now()
        item = (await self._sdk.call("GetItem", **_address(key))).get("Item")
        self._saw(began, [(key, item)])
        return log_of(item)

    async def update(self, key: str) -> Log:
        write = self._begin(key)
        update = appending(key, write.number)
        response = await self._write(write, "UpdateItem", **update, ReturnValues="ALL_NEW")
        self._saw(write.began, [(key, response["Attributes"])])
        return log_of(response["Attributes"])

    async def replace(self, key: str) -> None:
        seen = await self.get(key)
        write = self._begin(key)
        await self._write(write, "PutItem", **_replacing(key, seen, write.number))

    async def job(self, table: str) -> None:
        """Create an item that no other client writes, change it, and usually delete it."""
        key = f"{table}/job{len(self._history.writes)}"
        write = self._begin(key)
        batch = {table: [{"PutRequest": {"Item": _item(key, (write.number,))}}]}
        await self._write(write, "BatchWriteItem", RequestItems=batch)
        first, write = write.number, self._begin(key)
        await self._write(write, "PutItem", TableName=table, Item=_item(key, (first, write.number)))
        if self._random.randrange(3):
            write = self._begin(key)
            write.is_delete = True
            await self._write(write, "DeleteItem", **_address(key))

    async def transact(self, keys: list[str]) -> None:
        seen = await self.get(keys[0]) if self._random.randrange(3) == 0 else None
        write = self._begin(*keys)
        items = [{"Update": appending(key, write.number)} for key in keys]
        if seen is not None:
            items[0] = {"Put": _replacing(keys[0], seen, write.number)}
        token = str(write.number)
        await self._write(
            write, "TransactWriteItems", TransactItems=items, ClientRequestToken=token
        )

    async def snapshot(self, keys: list[str]) -> None:
        began, gets = self._sdk.now(), [{"Get": _address(key)} for key in keys]
        response = await self._sdk.call("TransactGetItems", TransactItems=gets)
        items = [found.get("Item") for found in response["Responses"]]
        self._saw(began, list(zip(keys, items, strict=True))).is_snapshot = True

    async def batch_get(self, table: str, keys: list[str]) -> None:
        began, wanted = self._sdk.now(), {"Keys": [_address(key)["Key"] for key in keys]}
        response = await self._sdk.call("BatchGetItem", RequestItems={table: wanted})
        items = {} if response["UnprocessedKeys"] else dict.fromkeys(keys)
        items |= {item["id"]["S"]: item for item in response["Responses"].get(table, ())}
        self._saw(began, list(items.items()))

    async def search(self, table: str, index: str = "", tag: int | None = None) -> None:
        """Query an index for a tag. Without a tag, scan the index or the table."""
        request: dict[str, Any] = {"TableName": table, "Limit": self._random.choice((2, 100, 100))}
        if index:
            request["IndexName"] = index
        if tag is not None:
            request["KeyConditionExpression"] = "tag = :tag"
            request["ExpressionAttributeValues"] = {":tag": {"N": str(tag)}}
            request["ScanIndexForward"] = self._random.choice((False, True))
        began, items, pages = self._sdk.now(), [], []
        while True:
            page = await self._sdk.call("Scan" if tag is None else "Query", **request)
            items += [(item["id"]["S"], item) for item in page["Items"]]
            pages.append([item["id"]["S"] for item in page["Items"]])
            if "LastEvaluatedKey" not in page:
                break
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

        def key_of(key: str, log: Log) -> object:
            if not key.startswith(table) or tag not in (None, log[-1] % TAGS):
                return None
            return repr([_item(key, log)[name] for name in INDEXES.get(index, ())])

        description = f"the search of {index or table} for the tag {tag}"
        read = self._saw(began, items)
        self._history.searches.append(Search(description, read, key_of, pages, tag is not None))
