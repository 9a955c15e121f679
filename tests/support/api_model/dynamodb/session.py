"""One caller with tables of its own. It sends requests, and compares responses with predictions."""

import json

import kvorum
from kvorum.simulator.workloads.dynamodb_sdk import definitions, key_schema
from tests.support.api_model.calls.dynamodb import Rejected, api
from tests.support.api_model.dynamodb.choices import all_keys, draw_item
from tests.support.api_model.model.history import SECOND, Call, Mismatch
from tests.support.api_model.model.item_table import Index, ItemTable, Write
from tests.support.api_model.model.items import only, typed_item

VIEWS = ("KEYS_ONLY", "NEW_IMAGE", "OLD_IMAGE", "NEW_AND_OLD_IMAGES")
INCLUDED = ["number", "list"]
REFUSED = {"Error": "ValidationException"}
NOT_FOUND = {"Error": "ResourceNotFoundException"}
# A session has no concurrent callers, so only a fault explains these errors. The first three are
# codes of single items in a batch or a transaction.
TEMPORARY = (
    "InternalServerError", "ThrottlingError", "TransactionConflict", "ServiceUnavailable",
    "TransactionConflictException",
)  # fmt: skip
# Nodes cache a table's description for this long.
DESCRIPTION_CACHE_US = SECOND


def present(document):
    """Return a document without the members that are None."""
    if isinstance(document, list):
        return list(map(present, document))
    if isinstance(document, dict):
        return {name: present(value) for name, value in document.items() if value is not None}
    return document


def _comparable(document):
    """Sort the members of sets, and leave out the wording of errors."""
    if isinstance(document, list):
        return list(map(_comparable, document))
    if not isinstance(document, dict):
        return document
    return {
        name: sorted(value) if name in ("SS", "NS", "BS") else _comparable(value)
        for name, value in document.items()
        if name not in ("Message", "message", "__type")
    }


def text_of(document):
    return json.dumps(document, sort_keys=True, ensure_ascii=False)


def in_any_order(documents):
    return sorted(documents, key=text_of)


def _first_difference(actual, expected, path=""):
    parts = ()
    if isinstance(actual, dict) and isinstance(expected, dict):
        parts = [(name, actual.get(name), expected.get(name)) for name in actual | expected]
    elif isinstance(actual, list) and isinstance(expected, list) and len(actual) == len(expected):
        parts = zip(range(len(actual)), actual, expected, strict=True)
    for name, one, other in parts:
        if one != other:
            return _first_difference(one, other, f"{path}/{name}")
    return f"{path or 'the result'} is {text_of(actual)} instead of {text_of(expected)}"


def check(what, actual, expected):
    if actual != expected:
        text = f"wrong response: {_first_difference(actual, expected)}, in {what}"
        raise Mismatch(text.replace("x" * 64, ""))  # Padding would fill the screen.


class Session:
    def __init__(self, c, dealer):
        self.c, self.program, self.random = c, c.program, c.random
        self._dealer = dealer
        self._exercise = ""
        self._tables = {}

    def run(self, exercises):
        for exercise in exercises:
            self._exercise = exercise.__name__
            exercise(self)
        for table in self._tables.values():
            self.check_contents(table)

    def deal(self, deck, *options):
        """Choose the next option from a deck that belongs to the current exercise."""
        return self._dealer.deal((self._exercise, deck), options)

    def capacity_mode(self):
        return self.deal("capacity", None, "NONE", "TOTAL", "INDEXES", "INDEXES")

    # Requests.

    def send(self, operation, request):
        """Return the response, or a refusal as a document with the member ``Error``."""
        try:
            response = api(self.c, Call(self.c.now), operation, **present(request))
        except Rejected as error:
            response = {"Error": error.name} | error.document
        parts = response.get("Responses") if operation == "BatchExecuteStatement" else None
        reasons = [one["Error"] for one in parts or () if "Error" in one]
        codes = [one["Code"] for one in reasons + response.get("CancellationReasons", [])]
        is_partial = response.get("UnprocessedKeys") or response.get("UnprocessedItems")
        if is_partial or any(code in TEMPORARY for code in [response.get("Error"), *codes]):
            raise kvorum.OutcomeUnknown(f"{operation} was not completed: {response}")
        return _comparable(response)

    def call(self, operation, **request):
        """Send a request that must succeed."""
        response = self.send(operation, request)
        check(f"the error of {operation} {text_of(present(request))}", response.get("Error"), None)
        return response

    def expect(self, operation, request, expected):
        try:
            response = self.send(operation, request)
        except kvorum.UnknownTable:
            if expected != NOT_FOUND:
                raise
        else:
            check(f"{operation} {text_of(present(request))}", response, present(expected))

    # Tables.

    def new_name(self):
        return f"{self.c.table.name}-{self.program.new_number()}"

    def table(self):
        return self.deal("table", self.indexed_table, self.plain_table)()

    def both_tables(self):
        return self.random.sample([self.indexed_table(), self.plain_table()], 2)

    def indexed_table(self):
        if "indexed" not in self._tables:
            self._tables["indexed"] = self.new_table(self._dealer.deal("sort", "SNB"), True)
        return self._tables["indexed"]

    def plain_table(self):
        """Nodes write to a table without indexes in another way."""
        if "plain" not in self._tables:
            self._tables["plain"] = self.new_table(self._dealer.deal("sort", (*"SNB", None)))
        return self._tables["plain"]

    def new_table(self, sort_type, has_indexes=False, has_stream=True, is_empty=False):
        """Create a table, and fill about two thirds of its keys."""
        types = {"id": "S", "part": sort_type} if sort_type else {"id": self.random.choice("SNB")}
        table = ItemTable(self.new_name(), types, tuple(types))
        request = {"BillingMode": "PAY_PER_REQUEST", "KeySchema": key_schema(*table.keys)}
        if has_indexes:
            request["LocalSecondaryIndexes"] = [self.define_index(table, "local", "id", "rank")]
            request["GlobalSecondaryIndexes"] = [
                self.define_index(table, "global", "group", "rank")
            ]
        if has_stream:
            table.view = self._dealer.deal("view", VIEWS)
            request["StreamSpecification"] = {"StreamEnabled": True, "StreamViewType": table.view}
        request["AttributeDefinitions"] = definitions(table.types)
        self.call("CreateTable", TableName=table.name, **request)
        if not is_empty:
            keys = all_keys(table)
            chosen = self.random.sample(keys, len(keys) * 2 // 3)
            self.put_all(table, [draw_item(self, key) for key in chosen])
        return table

    def define_index(self, table, name, *keys):
        """Add an index to a table's model, and return its definition."""
        kind = self._dealer.deal(name, ("ALL", "KEYS_ONLY", "INCLUDE"))
        included = INCLUDED if kind == "INCLUDE" else None
        attributes = None if kind == "ALL" else frozenset([*table.keys, *keys, *(included or ())])
        table.indexes.append(Index(name, name != "local", keys, attributes))
        table.types = {"group": "S", "rank": "N"} | table.types
        projection = {"ProjectionType": kind, "NonKeyAttributes": included}
        return {"IndexName": name, "KeySchema": key_schema(*keys), "Projection": projection}

    def describe(self, name):
        """DescribeTable completes the backfill of a small table, unless a fault prevents that."""
        table = self.call("DescribeTable", TableName=name)["Table"]
        indexes = [*table.get("GlobalSecondaryIndexes", ()), *table.get("VectorIndexes", ())]
        if any(index.get("Backfilling") for index in indexes):
            raise kvorum.OutcomeUnknown(f"the backfill of {name} is delayed")
        return table

    def put_all(self, table, items):
        puts = [{"PutRequest": {"Item": typed_item(item)}} for item in items]
        self.call("BatchWriteItem", RequestItems={table.name: puts})
        for item in items:
            table.apply(table.effect(Write("Put", item, item)))

    def check_item(self, table, key):
        item = table.get(key)
        request = {"TableName": table.name, "Key": typed_item(only(key, table.keys))}
        self.expect("GetItem", request, {"Item": item and typed_item(item)})

    def check_contents(self, table):
        for index in (None, *table.indexes):
            page = self.call("Scan", TableName=table.name, IndexName=index and index.name)
            items = [typed_item(index.entry(one) if index else one) for one in table.items(index)]
            check(f"a Scan of {index or table.name}", *map(in_any_order, (page["Items"], items)))
