"""A cluster of ``kvorum serve`` nodes with default settings and flushed data, and its clients."""

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count, islice
from threading import Event
from typing import Any, Final

import kvorum
from benchmarks.everyday.session import HOST, Session, StepFailed

NAMES: Final = "abcd"
DYNAMODB_PORT_OFFSET: Final = 50
VALUE: Final = b"v" * 200
LARGE_KEY_RECORDS: Final = 1000
SMALL_TABLE_RECORDS: Final = 5000
SMALL_FLUSH_BYTES: Final = 1 << 20
SINGLE_REQUESTS_PER_SECOND: Final = 100
BATCH: Final = 200  # The clients write one batch each second.
HEADERS: Final = {
    "Content-Type": "application/x-amz-json-1.0",
    "X-Amz-Date": "20260101T000000Z",
    "Authorization": "AWS4-HMAC-SHA256 Credential=any/20260101/us-east-1/dynamodb/aws4_request, "
    "SignedHeaders=host, Signature=0",
}


def key(number: int) -> str:
    return f"key-{number}"


def item_key(partition_key: str, number: int = 0) -> dict[str, Any]:
    return {"id": {"S": partition_key}, "sort": {"N": str(number)}}


def item(partition_key: str, number: int = 0) -> dict[str, Any]:
    return item_key(partition_key, number) | {"city": {"S": "Oslo"}, "text": {"S": VALUE.decode()}}


class DynamoDb:
    """A minimal client of the DynamoDB API. An SDK would use more CPU time than the nodes do."""

    def __init__(self, port: int) -> None:
        self._connection = HTTPConnection(HOST, port, timeout=60)

    def call(self, operation: str, **request: Any) -> Any:
        target = {"X-Amz-Target": f"DynamoDB_20120810.{operation}"}
        self._connection.request("POST", "/", json.dumps(request).encode(), HEADERS | target)
        response = self._connection.getresponse()
        document = json.loads(response.read())
        if response.status != 200:
            raise StepFailed(f"{operation} has failed: {document}")
        return document

    def create_table(self, name: str, **options: Any) -> None:
        self.call(
            "CreateTable",
            TableName=name,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[
                {"AttributeName": "id", "KeyType": "HASH"},
                {"AttributeName": "sort", "KeyType": "RANGE"},
            ],
            AttributeDefinitions=[
                {"AttributeName": "id", "AttributeType": "S"},
                {"AttributeName": "sort", "AttributeType": "N"},
            ],
            **options,
        )

    def write(self, table: str, items: list[dict[str, Any]]) -> None:
        puts = ({"PutRequest": {"Item": one}} for one in items)
        while batch := list(islice(puts, 25)):
            remaining = {table: batch}
            while remaining:
                remaining = self.call("BatchWriteItem", RequestItems=remaining)["UnprocessedItems"]

    def close(self) -> None:
        self._connection.close()


class Servers:
    """Three nodes that are started one by one, as on real machines."""

    def __init__(self, session: Session) -> None:
        self.session = session
        addresses = zip(NAMES, session.addresses.split(","), strict=False)
        session.run("init", "topology.json", *(f"--node={name}={at}" for name, at in addresses))
        # Reads are checked only in flushed data, so the nodes flush often while they are filled.
        self.start("abc", KVORUM_FLUSH_BYTES=str(SMALL_FLUSH_BYTES))
        self._fill()
        session.stop(*"abc")
        self.start("abc")
        self.client = session.cleanup.enter_context(kvorum.connect(session.addresses))

    def start(self, names: str, **variables: str) -> None:
        """Start nodes, and wait until the cluster is healthy. Node d joins the others."""
        session = self.session
        ports = {name: session.port + NAMES.index(name) for name in names}
        for name, port in ports.items():
            options = ["--name", name, "--data", name, "--topology", "topology.json"]
            if name == "d":
                options[-2:] = ["--join", session.addresses, "--listen", f"{HOST}:{port}"]
            options += ["--dynamodb", f"{HOST}:{port + DYNAMODB_PORT_OFFSET}"]
            session.start(name, "serve", *options, **variables)
        for port in ports.values():
            session.wait_for_port(port)
        session.wait_until_healthy()

    def dynamodb(self) -> closing[DynamoDb]:
        return closing(DynamoDb(self.session.port + DYNAMODB_PORT_OFFSET))

    def _fill(self) -> None:
        with self.dynamodb() as api:
            api.create_table("orders")
            api.write("orders", [item("large", number) for number in range(LARGE_KEY_RECORDS)])
            api.write("orders", [item(key(number)) for number in range(LARGE_KEY_RECORDS)])
        with kvorum.connect(self.session.addresses) as client:
            for name in ("lww", "atomic"):
                client.create_table(name, resolution=name)
                large = {("large", key(number)): VALUE for number in range(LARGE_KEY_RECORDS)}
                client.table(name).put_many(large, retry=True)
            sizes = {
                "atomic": LARGE_KEY_RECORDS,
                "default": SMALL_TABLE_RECORDS,
                "lww": self.session.records,
            }
            for name, size in sizes.items():
                values = {key(number): VALUE for number in range(size)}
                client.table(name).put_many(values, retry=True)

    @contextmanager
    def measured_with_clients(self) -> Iterator[None]:
        """Measure a job under a light load, and also the latency and failures of that load."""
        stop = Event()
        with ThreadPoolExecutor(1) as thread:
            load = thread.submit(self._send_requests, stop)
            try:
                time.sleep(1)
                with self.session.measured():
                    yield
            finally:
                stop.set()
            latencies, failures = load.result()
        p99 = sorted(latencies)[len(latencies) * 99 // 100]
        self.session.figures |= {"p99_s": p99, "failed": failures}

    def _send_requests(self, stop: Event) -> tuple[list[float], int]:
        latencies: list[float] = []
        failures, records = 0, self.session.records
        with kvorum.connect(self.session.addresses) as client:
            table, atomic = client.table("lww"), client.table("atomic")
            for number in count(1):
                began = time.monotonic()
                try:
                    if number % SINGLE_REQUESTS_PER_SECOND == 0:
                        table.put_many({key((number + at) % records): VALUE for at in range(BATCH)})
                    elif number % 10 == 0:
                        atomic.set(key(number % LARGE_KEY_RECORDS), VALUE)
                    elif number % 2:
                        table.get(key(number % records))
                    else:
                        table.put(key(number % records), VALUE)
                except kvorum.KvorumError:
                    failures += 1
                took = time.monotonic() - began
                if number % SINGLE_REQUESTS_PER_SECOND:
                    latencies.append(took)
                if stop.wait(1 / SINGLE_REQUESTS_PER_SECOND - took):
                    break
        return latencies, failures
