"""Reads and writes the items of one DynamoDB table, within a share of its capacity."""

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import ceil
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from kvorum.base.backoff import Backoff
from kvorum.base.quantities import duration_text
from kvorum.dynamodb.move.remote.equality import Keys
from kvorum.dynamodb.move.remote.errors import RequestFailed
from kvorum.dynamodb.move.remote.pacing import Pacer, capacity_of
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.model.dynamodb_names import COPY_WRITES_MAX

if TYPE_CHECKING:
    from kvorum.dynamodb.move.remote.endpoint import Endpoint

GET_ITEMS_MAX: Final = 100  # The limit of BatchGetItem.
WRITE_ITEMS_MAX: Final = 25  # The limit of BatchWriteItem.
WRITE_BYTES_MAX: Final = 4 << 20  # Well below the limit of a request, which is 16 MB.
SCAN_ITEMS_MAX: Final = 200  # Each segment of a parallel Scan keeps one page in memory.
READ_UNIT_BYTES: Final = 4096
WRITE_UNIT_BYTES: Final = 1024
# A larger response of BatchGetItem can have unprocessed keys without any throttling.
FULL_RESPONSE_UNITS: Final = 256
# A Scan reads one partition at a time, and a partition of AWS serves this many units per second.
PARTITION_READ_UNITS: Final = 3000
# AWS's default quota for a table, which stands for no limit.
UNLIMITED_UNITS: Final = 40_000
# How often the capacity is read again, because auto scaling changes it.
DESCRIBE_SECONDS: Final = 60.0


class Page(NamedTuple):
    """One response of a Scan."""

    items: list[Item]
    last_key: Item | None  # Where the scan continues, or None at its end.


class _RequestSize:
    """Chooses how many items a request reads, so that it costs about a second of the rate."""

    def __init__(self) -> None:
        self.units_per_item = 1.0
        # Starts small and grows, because nothing is known about the sizes of the items at first.
        self._items = 1

    def items(self, rate: float, limit: int) -> int:
        return max(1, min(limit, self._items, int(rate / self.units_per_item)))

    def learn(self, items: int, units: float) -> None:
        if items and units:
            self.units_per_item = units / items
            self._items = max(self._items, 4 * items)


class RemoteTable:
    """A table at an endpoint. Reads are strongly consistent. Methods raise ``RequestFailed``."""

    def __init__(self, endpoint: "Endpoint", name: str, share: float | None) -> None:
        """``share`` is the fraction of the capacity to use, or None if no application needs any."""
        self.endpoint = endpoint
        self.name = name
        self._share = share
        self.reads = Pacer(1, endpoint.pause)
        self._writes = Pacer(1, endpoint.pause)
        self._get_size = _RequestSize()
        # Differs between tables, even if one has replaced the other under the same name.
        self.identity = ""
        self.describe()
        self.keys = Keys(self.description)
        self.expiry_attribute = self.read_expiry_attribute()

    def describe(self) -> dict[str, Any]:
        """Read the table's description again, and adapt the rates to its capacity."""
        self._described_at = time.monotonic()
        described = self.endpoint.call("DescribeTable", {"TableName": self.name})
        if "Table" not in described:
            raise RequestFailed(f"{self.endpoint.url} is not a DynamoDB endpoint")
        table: dict[str, Any] = described["Table"]
        identity = table.get("TableId") or f"{table['TableArn']} {table.get('CreationDateTime')}"
        if self.identity not in ("", identity):
            raise RequestFailed(
                f"{self.name} at {self.endpoint.url} was deleted and created again while this "
                "command was running. Check which table has the right data before you continue"
            )
        self.identity = identity
        self.description = table
        is_provisioned = table.get("ProvisionedThroughput", {}).get("ReadCapacityUnits")
        if is_provisioned and not self.endpoint.enforces_capacity:
            is_provisioned, table = False, {}  # Pace it like a new on-demand table.
        if self._share is None and not is_provisioned:
            self.reads.ceiling = self._writes.ceiling = UNLIMITED_UNITS
        else:
            self.reads.ceiling = capacity_of(table, "Read") * (self._share or 1)
            self._writes.ceiling = capacity_of(table, "Write") * (self._share or 1)
        return self.description

    def read_expiry_attribute(self) -> str:
        """Return the name of the time-to-live attribute, or an empty string."""
        described = self.endpoint.call("DescribeTimeToLive", {"TableName": self.name})
        expiry = described["TimeToLiveDescription"]
        is_enabled = expiry["TimeToLiveStatus"] in ("ENABLED", "ENABLING")
        return str(expiry["AttributeName"]) if is_enabled else ""

    @property
    def batch_items(self) -> int:
        """The number of items that one request can write."""
        return COPY_WRITES_MAX if self.endpoint.is_kvorum else WRITE_ITEMS_MAX

    @property
    def item_count(self) -> int:
        """The approximate number of items. AWS updates it about every six hours."""
        return int(self.description.get("ItemCount", 0))

    @property
    def scan_units(self) -> int:
        """The approximate cost of reading all items with a Scan."""
        return ceil(int(self.description.get("TableSizeBytes", 0)) / READ_UNIT_BYTES)

    @property
    def lookup_units(self) -> int:
        """The approximate cost of reading all items by their keys, which is rounded up for each."""
        return self.item_count * max(1, ceil(self.scan_units / max(1, self.item_count)))

    def pages(
        self, keys_only: bool, segment: tuple[int, int] | None = None, after: Item | None = None
    ) -> Iterator[Page]:
        """Scan the table. ``segment`` has the number of a segment and the count of segments."""
        request = {"TableName": self.name, "ReturnConsumedCapacity": "TOTAL"}
        request |= self._options(keys_only)
        parallel = {"Segment": segment[0], "TotalSegments": segment[1]} if segment else {}
        size = _RequestSize()
        is_limited = self._share is not None and not self.endpoint.is_kvorum
        units_max = PARTITION_READ_UNITS * (self._share or 1) if is_limited else UNLIMITED_UNITS
        partition = Pacer(units_max, self.endpoint.pause)
        while True:
            limit = size.items(min(self.reads.rate, partition.rate), SCAN_ITEMS_MAX)
            estimate = limit * size.units_per_item
            partition.wait(estimate)
            start = {"ExclusiveStartKey": after} if after else {}
            page, units = self._read(
                "Scan", request | parallel | start | {"Limit": limit}, estimate
            )
            partition.charge(units - estimate)
            size.learn(len(page["Items"]), units)
            after = page.get("LastEvaluatedKey")
            yield Page(page["Items"], after)
            if after is None:
                return

    def is_empty(self) -> bool:
        return not any(page.items for page in self.pages(keys_only=True))

    def get(self, keys: Sequence[Item], keys_only: bool = False) -> Iterator[Item]:
        """Yield the items that exist, in any order. The keys must be distinct."""
        left, size, stall = list(keys), self._get_size, _Stall(self)
        while left:
            count = size.items(self.reads.rate, GET_ITEMS_MAX)
            sent, left = left[:count], left[count:]
            request = {self.name: self._options(keys_only) | {"Keys": sent}}
            response, units = self._read(
                "BatchGetItem",
                {"RequestItems": request, "ReturnConsumedCapacity": "TOTAL"},
                len(sent) * size.units_per_item,
            )
            unprocessed = response.get("UnprocessedKeys", {}).get(self.name, {}).get("Keys", [])
            size.learn(len(sent) - len(unprocessed), units)
            yield from response["Responses"].get(self.name, ())
            left = unprocessed + left
            if unprocessed and units < FULL_RESPONSE_UNITS:
                self._slow_down(self.reads)
                stall.pause(len(left))

    def write(
        self, puts: Sequence[Item], deletes: Sequence[Item], before_write: Callable[[], object]
    ) -> None:
        """Put items and delete keys, which must all be distinct."""
        encode = msgspec.json.encode
        left = [encode({"PutRequest": {"Item": item}}) for item in puts]
        left += [encode({"DeleteRequest": {"Key": key}}) for key in deletes]
        stall = _Stall(self)
        while left:
            count, units = self._next_batch(left)
            sent, left = left[:count], left[count:]
            self._writes.wait(units)
            response = self.endpoint.call(
                "BatchWriteItem",
                {"RequestItems": {self.name: [*map(msgspec.Raw, sent)]}},
                on_throttled=partial(self._slow_down, self._writes),
                before_write=before_write,
            )
            if unprocessed := response.get("UnprocessedItems", {}).get(self.name):
                left = [*map(encode, unprocessed), *left]
                self._slow_down(self._writes)
                stall.pause(len(left))

    def _next_batch(self, writes: list[bytes]) -> tuple[int, int]:
        """Return how many writes to send together, and their cost by the size of their JSON."""
        count = units = 0
        units_max = min(self._writes.rate, WRITE_BYTES_MAX / WRITE_UNIT_BYTES)
        for write in writes[: self.batch_items]:
            cost = ceil(len(write) / WRITE_UNIT_BYTES)
            if count and units + cost > units_max:
                break
            count, units = count + 1, units + cost
        return count, units

    def _options(self, keys_only: bool) -> dict[str, Any]:
        if not keys_only:
            return {"ConsistentRead": True}
        names = {f"#k{at}": name for at, name in enumerate(self.keys.names)}
        projection = {"ProjectionExpression": ",".join(names), "ExpressionAttributeNames": names}
        return {"ConsistentRead": True, **projection}

    def _read(self, operation: str, request: dict[str, Any], estimate: float) -> tuple[Any, float]:
        """Return the response to a read, and the units that it has consumed."""
        if time.monotonic() - self._described_at > DESCRIBE_SECONDS:
            self.describe()
        self.reads.wait(estimate)

        def on_throttled() -> None:
            self._slow_down(self.reads)
            self.reads.wait(estimate)

        response = self.endpoint.call(operation, request, on_throttled=on_throttled)
        consumed = response.get("ConsumedCapacity") or {"CapacityUnits": estimate}
        parts = consumed if isinstance(consumed, list) else [consumed]
        units = sum(part["CapacityUnits"] for part in parts)
        self.reads.charge(units - estimate)
        return response, units

    def _slow_down(self, pacer: Pacer) -> None:
        if pacer.slow_down():
            self.endpoint.out.note(
                f"{self.name} at {self.endpoint.url} is throttled or busy, so slowing down"
            )


class _Stall:
    """Pauses before unprocessed items are sent again, for as long as some of them succeed."""

    def __init__(self, table: RemoteTable) -> None:
        self._table = table
        self._backoff = Backoff()
        self._remaining = 0
        self._since = 0.0

    def pause(self, remaining: int) -> None:
        endpoint = self._table.endpoint
        if remaining != self._remaining:
            self._remaining, self._since = remaining, time.monotonic()
            self._backoff.reset()
        if time.monotonic() - self._since >= endpoint.retry_seconds:
            raise RequestFailed(
                f"{remaining} items of {self._table.name} at {endpoint.url} have been unavailable "
                f"for {endpoint.retry_seconds:g} s"
            )
        endpoint.pause(self._backoff.next_pause_seconds())


def cost_text(table: RemoteTable, units: int) -> str:
    """Say how many units a job reads from a table, and how long that takes at least."""
    rate = f"at most {table.reads.ceiling:,g} read units per second"
    if not table.item_count:
        return f"{rate}; the table does not report a size, so the total is unknown"
    duration = duration_text(ceil(units / table.reads.ceiling) * 1_000_000)
    return f"about {units:,} read units, {rate}, which takes at least {duration}"
