"""A fast imitation of AWS's DynamoDB on loopback, with the operations that a move needs.

Unlike moto, it charges capacity, leaves parts of batches unprocessed, refuses items that do not fit
an index, and has the streams of ``imitated_stream.py``. It accepts only consistent reads.
"""

import threading
import time
import uuid
import zlib
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from math import ceil
from typing import Self

from msgspec.json import decode, encode

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import update_item
from tests.support.migration.imitated_stream import HASHES, ImitatedStream, Json

Position = tuple[int, bytes]  # The hash of a key, and its JSON.
Hook = Callable[[str, Json], object]


class ImitatedTable:
    """A table. Tests call its methods as the application, which the imitation does not count."""

    def __init__(self, request: Json, mutex: threading.RLock, empty_pages_max: int) -> None:
        arn = f"arn:aws:dynamodb:eu-west-1:123456789012:table/{request['TableName']}"
        self.description = request | {"TableArn": arn, "TableId": str(uuid.uuid4())}
        self.expiry = ""
        self.has_backup = False
        self.streams: list[ImitatedStream] = []
        self.items: dict[Position, Json] = {}
        self.order: list[Position] = []
        self.size = 0
        self._mutex = mutex
        self._empty_pages_max = empty_pages_max
        self._names = [key["AttributeName"] for key in request["KeySchema"]]
        if "StreamSpecification" in request:
            self.set_stream(request["StreamSpecification"])

    def set_stream(self, specification: Json) -> None:
        self.description["StreamSpecification"] = specification
        if specification["StreamEnabled"]:
            arn = f"{self.description['TableArn']}/stream/{len(self.streams)}"
            self.description["LatestStreamArn"] = arn
            self.streams.append(ImitatedStream(arn, self._empty_pages_max))
        else:
            self.streams[-1].status = "DISABLED"

    def key_of(self, item: Json) -> Json:
        return {name: item[name] for name in self._names}

    def position(self, item: Json) -> Position:
        json = encode(self.key_of(item))
        return zlib.crc32(json), json

    def put(self, *items: Json) -> None:
        for item in items:
            self._change(item, item, False)

    def delete(self, key: Json, is_expiry: bool = False) -> None:
        self._change(key, None, is_expiry)

    def _change(self, key: Json, item: Json | None, is_expiry: bool) -> None:
        position = self.position(key)
        with self._mutex:
            old = self.items.pop(position, None)
            if item is not None:
                self.items[position] = item
            if old is None and item is not None:
                insort(self.order, position)
                self.size += len(encode(item))
            elif old is not None and item is None:
                del self.order[bisect_left(self.order, position)]
            if old != item and self.streams and self.streams[-1].status == "ENABLED":
                self.streams[-1].add(position[0], self.key_of(key), is_expiry)

    def check_indexes(self, item: Json) -> None:
        for one in self.description["AttributeDefinitions"]:
            value = item.get(one["AttributeName"])
            if value is not None and not value.get(one["AttributeType"]):
                raise Failure("ValidationException", "Type mismatch for Index Key")


class Imitation:
    """The server. A hook may block, change tables, or raise ``Failure`` to fail a request."""

    def __init__(self, round_trip_seconds: float = 0, is_awkward: bool = True) -> None:
        """``is_awkward`` adds empty pages to streams, and unprocessed items to some batches."""
        self.tables: dict[str, ImitatedTable] = {}
        self.before: Hook = lambda operation, request: None
        self.after: Hook = lambda operation, request: None  # Runs before the response is sent.
        self.counts = Counter[str]()  # Calls by operation, and "items read".
        self.mutex = threading.RLock()
        self._round_trip_seconds = round_trip_seconds
        self._is_awkward = is_awkward
        self._http = _Server(self)
        self._thread = threading.Thread(target=self._http.serve_forever, args=(0.02,))
        self.url = f"http://127.0.0.1:{self._http.server_port}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._http.shutdown()
        self._thread.join()
        self._http.server_close()

    def create(self, request: Json) -> ImitatedTable:
        if request["TableName"] in self.tables:
            raise Failure("ResourceInUseException", "The table exists")
        table = ImitatedTable(request, self.mutex, 3 if self._is_awkward else 0)
        self.tables[request["TableName"]] = table
        return table

    def respond(self, operation: str, request: Json) -> tuple[int, bytes]:
        time.sleep(self._round_trip_seconds)
        try:
            self.before(operation, request)
            with self.mutex:
                self.counts[operation] += 1
                response = encode(self._run(operation, request))
            self.after(operation, request)
        except Failure as failure:
            return failure.status, encode(failure.document())
        return 200, response

    def _run(self, operation: str, request: Json) -> Json:
        if operation in ("DescribeStream", "GetShardIterator", "GetRecords"):
            arn = request.get("StreamArn") or request["ShardIterator"].partition("|")[0]
            *_, name, _, number = arn.split("/")
            stream = self._table(name).streams[int(number)]
            calls = {"DescribeStream": stream.describe, "GetShardIterator": stream.iterator}
            return calls.get(operation, stream.records)(request)
        if operation == "CreateTable":
            self.create(request)
            return {}
        if operation in ("BatchGetItem", "BatchWriteItem"):
            ((name, batch),) = request["RequestItems"].items()
            run = self._get if operation == "BatchGetItem" else self._write
            return run(name, self._table(name), batch)
        if "TableName" not in request:
            raise Failure("AccessDeniedException", f"{operation} is not allowed")
        table = self._table(request["TableName"])
        if operation == "Scan":
            return self._scan(table, request)
        if operation in ("GetItem", "UpdateItem"):
            old = table.items.get(table.position(request["Key"]))
            if operation == "GetItem":
                return {"Item": old} if old else {}
            new, response, _ = update_item(encode(old) if old else None, encode(request))
            table.put(decode(new or b""))
            return dict(decode(response))
        return _manage(table, operation, request)

    def _table(self, name: str) -> ImitatedTable:
        if name not in self.tables:
            raise Failure("ResourceNotFoundException", f"There is no table {name}")
        return self.tables[name]

    def _scan(self, table: ImitatedTable, request: Json) -> Json:
        assert request["ConsistentRead"]
        number, total = request.get("Segment", 0), request.get("TotalSegments", 1)
        start, end = (
            bisect_left(table.order, (HASHES * n // total,)) for n in (number, number + 1)
        )
        if "ExclusiveStartKey" in request:
            start = bisect_right(table.order, table.position(request["ExclusiveStartKey"]))
        items = [table.items[at] for at in table.order[start : min(end, start + request["Limit"])]]
        self.counts["items read"] += len(items)
        response: Json = {
            "Items": [*map(table.key_of, items)] if "ProjectionExpression" in request else items,
            "ConsumedCapacity": {"CapacityUnits": ceil(len(encode(items)) / 4096)},
        }
        if len(items) == request["Limit"]:
            response["LastEvaluatedKey"] = table.key_of(items[-1])
        return response

    def _processed(self, operation: str, batch: list[Json], limit: int) -> int:
        assert 0 < len(batch) <= limit
        return ceil(len(batch) / 2) if self._is_awkward and self.counts[operation] == 3 else limit

    def _get(self, name: str, table: ImitatedTable, batch: Json) -> Json:
        keys = batch["Keys"]
        assert batch["ConsistentRead"]
        assert len({*map(table.position, keys)}) == len(keys)
        count = self._processed("BatchGetItem", keys, 100)
        found = [table.items.get(table.position(key)) for key in keys[:count]]
        self.counts["items read"] += len(found)
        items = [item for item in found if item]
        if "ProjectionExpression" in batch:
            items = [*map(table.key_of, items)]
        units = sum(ceil(len(encode(item)) / 4096) for item in found)
        return {
            "Responses": {name: items[::-1]},
            "UnprocessedKeys": {name: batch | {"Keys": keys[count:]}} if keys[count:] else {},
            "ConsumedCapacity": [{"TableName": name, "CapacityUnits": units}],
        }

    def _write(self, name: str, table: ImitatedTable, writes: list[Json]) -> Json:
        for write in writes:
            table.check_indexes(write.get("PutRequest", {}).get("Item", {}))
        count = self._processed("BatchWriteItem", writes, 25)
        for write in writes[:count]:
            if "PutRequest" in write:
                table.put(write["PutRequest"]["Item"])
            else:
                table.delete(write["DeleteRequest"]["Key"])
        return {"UnprocessedItems": {name: writes[count:]} if writes[count:] else {}}


def _manage(table: ImitatedTable, operation: str, request: Json) -> Json:
    description = table.description
    indexes = description.get("GlobalSecondaryIndexes", [])
    if operation == "DescribeTable":
        sizes = {"ItemCount": len(table.items), "TableSizeBytes": table.size}
        response = decode(encode({"Table": description | sizes | {"TableStatus": "ACTIVE"}}))
        for index in indexes:
            index["IndexStatus"] = "ACTIVE"
        return dict(response)
    if operation == "DescribeTimeToLive":
        status = "ENABLED" if table.expiry else "DISABLED"
        return {
            "TimeToLiveDescription": {"TimeToLiveStatus": status, "AttributeName": table.expiry}
        }
    if operation == "DescribeContinuousBackups":
        recovery = {"PointInTimeRecoveryStatus": "ENABLED" if table.has_backup else "DISABLED"}
        return {"ContinuousBackupsDescription": {"PointInTimeRecoveryDescription": recovery}}
    if operation == "UpdateTimeToLive":
        table.expiry = request["TimeToLiveSpecification"]["AttributeName"]
    elif "StreamSpecification" in request:
        table.set_stream(request["StreamSpecification"])
    else:
        (update,) = request["GlobalSecondaryIndexUpdates"]
        assert all(index.get("IndexStatus") != "CREATING" for index in indexes)
        created = update["Create"] | {"IndexStatus": "CREATING"}
        description["GlobalSecondaryIndexes"] = [*indexes, created]
        known = description["AttributeDefinitions"]
        known += [one for one in request["AttributeDefinitions"] if one not in known]
    return {}


class _Server(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, imitation: Imitation) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.imitation = imitation


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def do_POST(self) -> None:
        request = decode(self.rfile.read(int(self.headers["Content-Length"])))
        operation = self.headers["X-Amz-Target"].partition(".")[2]
        try:
            status, body = self.server.imitation.respond(operation, request)
        except AssertionError as error:  # A request that AWS would refuse must not be retried.
            status, body = 400, encode({"__type": "Invalid", "message": f"{error} {request}"})
        head = b"HTTP/1.1 %d -\r\nContent-Length: %d\r\nx-amz-crc32: %d\r\n\r\n"
        self.wfile.write(head % (status, len(body), zlib.crc32(body)) + body)
