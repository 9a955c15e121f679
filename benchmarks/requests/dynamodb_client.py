"""A DynamoDB load generator that sends prepared requests, and measures the servers' CPU time."""

import http.client
import json
import os
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, Final, NamedTuple

from benchmarks.harness.clusters import Cluster, ClusterFailed

Document = dict[str, Any]
CONNECTIONS: Final = 16
RETRY_SECONDS: Final = 120
BATCH_ITEMS: Final = 25
HEADERS: Final = {
    "Content-Type": "application/x-amz-json-1.0",
    "X-Amz-Date": "20260101T000000Z",
    "Authorization": "AWS4-HMAC-SHA256 SignedHeaders=host, Signature=0, "
    "Credential=key/20260101/us-east-1/dynamodb/aws4_request",
}
STREAM_OPERATIONS: Final = ("DescribeStream", "GetShardIterator", "GetRecords")


class Request(NamedTuple):
    operation: str
    body: bytes


def request(operation: str, **fields: Any) -> Request:
    return Request(operation, json.dumps(fields, separators=(",", ":")).encode())


def connect(port: int) -> closing[http.client.HTTPConnection]:
    return closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60))


def send(connection: http.client.HTTPConnection, sent: Request) -> tuple[int, bytes]:
    service = "DynamoDBStreams" if sent.operation in STREAM_OPERATIONS else "DynamoDB"
    headers = HEADERS | {
        "X-Amz-Target": f"{service}_20120810.{sent.operation}",
        "amz-sdk-invocation-id": os.urandom(16).hex(),
    }
    connection.request("POST", "/", sent.body, headers)
    response = connection.getresponse()
    return response.status, response.read()


class Sample(NamedTuple):
    cpu_us: float  # For each successful request.
    failed: int
    first_error: str = ""


class Servers:
    """The processes that serve one DynamoDB API."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def cpu_us(self) -> float:
        """Read Linux's CPU clock of each process, which is far more precise than /proc."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.cluster.pids) * 1e6

    def call(self, operation: str, **fields: Any) -> Any:
        """Send one request, and repeat it after the errors that an SDK would retry."""
        deadline = time.monotonic() + RETRY_SECONDS
        while True:
            with connect(self.cluster.http_ports[0]) as connection:
                status, body = send(connection, request(operation, **fields))
            if status == 200:
                return json.loads(body)
            is_transient = status >= 500 or b"Throttling" in body or b"ThroughputExceeded" in body
            if not is_transient or time.monotonic() > deadline:
                raise ClusterFailed(f"{operation}: {body.decode()}")
            time.sleep(0.2)

    def put_all(self, table: str, items: Iterable[Document]) -> None:
        puts = [{"PutRequest": {"Item": item}} for item in items]

        def write(first: int) -> None:
            pending = {table: puts[first : first + BATCH_ITEMS]}
            while pending:
                pending = self.call("BatchWriteItem", RequestItems=pending)["UnprocessedItems"]

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(write, range(0, len(puts), BATCH_ITEMS)))

    def measure(self, requests: Sequence[Request], connections: int = CONNECTIONS) -> Sample:
        """Send each request once, over connections that are spread over the servers."""
        ports = self.cluster.http_ports

        def errors_of(number: int) -> list[bytes]:
            with connect(ports[number % len(ports)]) as connection:
                responses = (send(connection, one) for one in requests[number::connections])
                return [body for status, body in responses if status != 200 or _is_partial(body)]

        before = self.cpu_us()
        with ThreadPoolExecutor(connections) as pool:
            errors = [body for some in pool.map(errors_of, range(connections)) for body in some]
        failed, error = len(errors), errors[0][:300].decode(errors="replace") if errors else ""
        if failed == len(requests):
            raise ClusterFailed(f"all {failed} {requests[0].operation} requests failed: {error}")
        return Sample((self.cpu_us() - before) / (len(requests) - failed), failed, error)


def _is_partial(body: bytes) -> bool:
    return b'"UnprocessedItems":{"' in body or b'"UnprocessedKeys":{"' in body
