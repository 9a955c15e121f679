"""Enforces the provisioned throughput of tables and global indexes, in capacity units.

A call is admitted while its tables have any capacity left, and is charged afterwards with the units
that its response reports.
"""

from collections import defaultdict
from typing import Final

from kvorum.dynamodb.emulator import unprocessed
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.explanations import Explainer
from kvorum.dynamodb.emulator.item_calls import BATCHES, TRANSACTIONS, Document, ItemCall, Part
from kvorum.dynamodb.emulator.trial import Clock
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.items.batch import batch_throttled
from kvorum.dynamodb.operations.items.transactions import cancelled
from kvorum.dynamodb.operations.schema.attribute_values import size_of
from kvorum.dynamodb.operations.schema.request_validation import table_named
from kvorum.dynamodb.operations.store.catalog import IndexRecord, TableRecord
from kvorum.dynamodb.operations.store.consumed_capacity import read_units, write_units
from kvorum.dynamodb.operations.throttling import throttled
from kvorum.model.token_bucket import TokenBucket

BURST_SECONDS: Final = 300  # AWS keeps unused capacity for this long.
TOKENS_PER_UNIT: Final = 1_000_000  # A call is admitted if any fraction of a unit is left.
GLOBAL: Final = "GlobalSecondaryIndexes"
DETAILS: Final = ("Table", GLOBAL, "LocalSecondaryIndexes")
FIX: Final = "provision more, use PAY_PER_REQUEST, or slow down"


def is_provisioned(items: ItemCall) -> bool:
    """Return whether any table of a call has provisioned throughput."""
    return any(part.table.record.billing == "PROVISIONED" for part in items.parts)


class Capacity:
    """The unused capacity of all tables and global indexes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        # By the id of the table, the name of the index if any, and whether it counts writes.
        self._buckets = defaultdict[tuple[str, str, bool], TokenBucket](TokenBucket)

    def clear(self) -> None:
        self._buckets.clear()

    def admit(self, call: ApiCall, items: ItemCall, explainer: Explainer) -> list[Part]:
        """Return the parts of a batch that exceed the capacity.

        Raises ``Failure`` if no part of the call may run.
        """
        region, invocation = call.client.region(), call.client.invocation_id()
        explainer.on_follow_up(invocation)
        refusals: list[tuple[Failure, str] | None] = []
        planned = defaultdict[str, float](float)  # The units of the admitted parts, by table.
        for part in items.parts:
            record = part.table.record
            refusals.append(self._refusal(items, record, planned[record.id], region))
            if items.name in BATCHES and refusals[-1] is None:
                planned[record.id] += (
                    write_units(size_of(part.item))
                    if items.is_write
                    else read_units(0, part.member.consistent_read)
                )
        if not any(refusals):
            return []
        failures = [refusal[0] if refusal else None for refusal in refusals]
        first, problem = next(filter(None, refusals))
        if self._clock.is_stopped:
            self.clear()  # No capacity would ever return otherwise.
        if items.name in BATCHES and not all(failures):
            left = [part for part, failure in zip(items.parts, failures, strict=True) if failure]
            follow_ups = [unprocessed.follow_up(items, part) for part in left]
            return left if explainer.misbehave(Behavior.CAPACITY, problem, FIX, follow_ups) else []
        # The SDK's retry withdraws the explanation, and gets its own if it is throttled too.
        retries = [invocation] if invocation else []
        if not explainer.misbehave(Behavior.CAPACITY, problem, FIX, retries):
            return []
        if items.name in TRANSACTIONS:
            raise cancelled([one.summary() if one else {"Code": "None"} for one in failures])
        raise batch_throttled(first) if items.name in BATCHES else first

    def _refusal(
        self, items: ItemCall, record: TableRecord, planned: float, region: str
    ) -> tuple[Failure, str] | None:
        """Return the error for a part that exceeds the capacity, and the explanation's text."""
        if record.billing != "PROVISIONED":
            return None
        # A write needs capacity in the table and all its global indexes, and a read in its source.
        indexes = [index for index in record.indexes if index.is_global]
        limits: list[TableRecord | IndexRecord] = [record, *indexes]
        if not items.is_write:
            limits = [index for index in indexes if index.name == items.index_name] or [record]
        for limit in limits:
            index = "" if limit is record else limit.name
            units = limit.write_units if items.is_write else limit.read_units
            available = self._available((record.id, index, items.is_write), units)
            if units and available <= (0 if index else planned):
                owner = f"the index {index}" if index else "the table"
                return throttled(record, region, items.is_write, index), (
                    f"{items.name} on {record.name} was throttled, because {owner} has "
                    f"{'Write' if items.is_write else 'Read'}CapacityUnits={units} and its burst "
                    "capacity is used up"
                )
        return None

    def _available(self, key: tuple[str, str, bool], units: int) -> float:
        """Return the unused capacity. A change of the provisioned ``units`` fills the bucket."""
        rate = units * TOKENS_PER_UNIT
        if self._buckets[key].burst != rate * BURST_SECONDS:
            del self._buckets[key]
        tokens = self._buckets[key].available(self._clock.now, rate, rate * BURST_SECONDS)
        return tokens / TOKENS_PER_UNIT

    def charge(self, items: ItemCall, response: Document, wanted: str | None) -> None:
        """Charge the ConsumedCapacity of a response, and reduce it to the ``wanted`` detail."""
        records = {part.table.name: part.table.record for part in items.parts}
        consumed = response.get("ConsumedCapacity", [])
        for entry in consumed if isinstance(consumed, list) else [consumed]:
            table_id = records[table_named(entry["TableName"])].id
            units = {name: one["CapacityUnits"] for name, one in entry.get(GLOBAL, {}).items()}
            units[""] = entry["CapacityUnits"] - sum(units.values())
            for index, amount in units.items():
                self._buckets[table_id, index, items.is_write].take(int(amount * TOKENS_PER_UNIT))
            for detail in DETAILS if wanted == "TOTAL" else ():
                entry.pop(detail, None)
        if wanted in (None, "NONE"):
            response.pop("ConsumedCapacity", None)

    def charge_failed_condition(self, items: ItemCall) -> None:
        """Charge the smallest amount that AWS charges for a write whose condition was false."""
        self._buckets[items.parts[0].table.record.id, "", True].take(TOKENS_PER_UNIT)
