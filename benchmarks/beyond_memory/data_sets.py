"""The kinds of records of the benchmark. Their values are random, and hardly compress."""

import re
from abc import ABC, abstractmethod
from base64 import b64encode
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from random import randbytes
from typing import Any, Final

import kvorum
from benchmarks.large.plan import check_count
from benchmarks.requests.dynamodb_client import Servers, request
from benchmarks.requests.dynamodb_throughput import TABLE
from kvorum.base.overrides import override

BATCH: Final = 1000
PARALLEL_CALLS: Final = 3
NAME: Final = re.compile(rb"key \d{9}")  # Matches the results of ``name_of``.


def name_of(number: int) -> str:
    """Return the key of a record. All keys have the same length."""
    return f"key {number:09}"


class DataSet(ABC):
    """One large table, whose records are numbered."""

    buffered_bytes: int  # The approximate size of a record in the write buffer.

    def __init__(self, client: kvorum.Client, dynamodb: Servers) -> None:
        self._client = client
        self._dynamodb = dynamodb

    @abstractmethod
    def create(self) -> None: ...

    @abstractmethod
    def drop(self) -> None: ...

    @abstractmethod
    def read(self, numbers: Sequence[int]) -> None:
        """Read records, and raise an exception if one is missing."""

    @abstractmethod
    def new_value(self) -> bytes:
        """Return the random part of a record."""

    @abstractmethod
    def around_value(self, stored: bytes) -> tuple[bytes, bytes]:
        """Return the parts of a stored record before and after its random part."""

    @abstractmethod
    def _write_batch(self, numbers: list[int]) -> None: ...

    def write(self, numbers: Iterable[int]) -> None:
        remaining = iter(numbers)
        with ThreadPoolExecutor(PARALLEL_CALLS) as threads:
            while any(batches := [list(islice(remaining, BATCH)) for _ in range(PARALLEL_CALLS)]):
                list(threads.map(self._write_batch, filter(None, batches)))


class NativeRecords(DataSet):
    """Values of 500 bytes in a last-writer-wins table."""

    value_bytes = 500
    buffered_bytes = 700

    @override
    def create(self) -> None:
        self._client.create_table("large", resolution="lww")

    @override
    def drop(self) -> None:
        self._client.drop_table("large")

    @override
    def read(self, numbers: Sequence[int]) -> None:
        for first in range(0, len(numbers), 100):
            keys = [name_of(number) for number in numbers[first : first + 100]]
            found = self._client.table("large").get_many(keys)
            check_count("a read", sum(map(bool, found)), len(keys))

    @override
    def new_value(self) -> bytes:
        return randbytes(self.value_bytes)

    @override
    def around_value(self, stored: bytes) -> tuple[bytes, bytes]:
        return stored[: -self.value_bytes], b""

    @override
    def _write_batch(self, numbers: list[int]) -> None:
        records = {name_of(number): self.new_value() for number in numbers}
        self._client.table("large").put_many(records, retry=True)


class SmallRecords(NativeRecords):
    """Values of 32 bytes, of which a hundred million fit on an ordinary disk."""

    value_bytes = 32
    buffered_bytes = 230


class Items(DataSet):
    """DynamoDB items of 2 kB."""

    buffered_bytes = 4600  # An item and its Raft log entry.

    @override
    def create(self) -> None:
        self._dynamodb.call("CreateTable", **TABLE)

    @override
    def drop(self) -> None:
        self._dynamodb.call("DeleteTable", TableName=TABLE["TableName"])

    @override
    def read(self, numbers: Sequence[int]) -> None:
        name = TABLE["TableName"]
        gets = [request("GetItem", TableName=name, Key=_key(number)) for number in numbers]
        check_count("the failed gets", self._dynamodb.measure(gets).failed, 0)
        found = [self._dynamodb.call("GetItem", TableName=name, Key=_key(numbers[0]))]
        check_count("a read", sum("Item" in response for response in found), 1)

    @override
    def new_value(self) -> bytes:
        return b64encode(randbytes(1500))

    @override
    def around_value(self, stored: bytes) -> tuple[bytes, bytes]:
        head, marker, rest = stored.partition(b'"text":{"S":"')
        return head + marker, rest[rest.index(b'"') :]

    @override
    def _write_batch(self, numbers: list[int]) -> None:
        items = [_key(number) | {"text": {"S": self.new_value().decode()}} for number in numbers]
        self._dynamodb.put_all(str(TABLE["TableName"]), items)


def _key(number: int) -> dict[str, Any]:
    return {"id": {"S": name_of(number)}}


DATA_SETS: Final[dict[str, type[DataSet]]] = {
    "native": NativeRecords,
    "small": SmallRecords,
    "items": Items,
}
