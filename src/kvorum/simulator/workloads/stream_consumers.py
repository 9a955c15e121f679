"""Further consumers of the DynamoDB workload's stream, which must all receive the same records.

They start late, read at different speeds, pause until the end, and return to old checkpoints. They
handle a trim like the KCL, which starts over only if GetShardIterator reports it.
"""

from typing import Any, Final, NamedTuple

from kvorum.base.thresholds import RETAINED_CHANGES_BYTES, RETENTION_US
from kvorum.dynamodb.operations.streams.records import INDEX_DIGITS
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.dynamodb_calls import STREAMED
from kvorum.simulator.workloads.dynamodb_sdk import ITEM_WRITES, CallFailed, Sdk

TRIMMED: Final = "TrimmedDataAccessException"
# An upper bound on the Raft entries that one attempt to write one item leaves on a node.
WRITE_BYTES_MAX: Final = 4_000
SETUP_WRITES: Final = 10  # The descriptions of the tables take as much space as this many writes.
# The logs can be trimmed between two calls, but not this many times in a row.
FRUITLESS_RESTARTS_MAX: Final = 5
PAUSES_US: Final = (SECOND // 10, SECOND, 3 * SECOND)


class Record(NamedTuple):
    """What identifies a record of the stream."""

    sequence_number: str
    item: str


def record_of(change: dict[str, Any]) -> Record:
    return Record(change["SequenceNumber"], change["Keys"]["id"]["S"])


def excuse_trim(world: World) -> bool:
    """Exempt the stream and return True if it may have exceeded the limits on stored changes."""
    may_exceed = (
        WRITE_BYTES_MAX * (SETUP_WRITES + world.counts[ITEM_WRITES]) > RETAINED_CHANGES_BYTES.value
    )
    may_exceed |= world.expiry.may_be_older(0, RETENTION_US.value)
    return world.exemptions.use(Exemption.TRIMMED_CHANGES.when(may_exceed), STREAMED)


def differs_only_by_trim(received: list[Record], expected: list[Record], is_whole: bool) -> bool:
    """A consumer that starts after a trim lacks the oldest records of an item, but no later one.

    A trim can also renumber the remaining records. Their last digits, the Raft index, stay.
    """
    received, expected = (
        [Record(number[-INDEX_DIGITS:], item) for number, item in each]
        for each in (received, expected)
    )
    for item in {record.item for record in received}:
        own, others = ([one for one in each if one.item == item] for each in (received, expected))
        known = [one for one in own if is_whole or one in others]
        if not known == own[: len(known)] == others[len(others) - len(known) :]:
            return False
    return True


class StreamConsumer:
    """An application that reads a shard from its oldest record."""

    def __init__(self, world: World, shard: dict[str, str]) -> None:
        self._world = world
        self._random = world.schedule.random_for("stream consumers")
        self._shard = shard
        self._iterator = ""
        self._fruitless_restarts = 0
        self._received: list[Record] = []  # The records up to its current position.

    async def run(self, sdk: Sdk) -> None:
        """Read during a random part of the time in which faults are injected."""
        world, random = self._world, self._random
        await sdk.sleep(random.randrange(world.plan.duration))
        until, pause = sdk.now() + random.randrange(world.plan.duration), random.choice(PAUSES_US)
        while not world.healed and sdk.now() < until:
            if random.randrange(5) == 0:
                self._rewind()
            await self._poll(sdk, random.choice((1, 3, 1000)))
            await sdk.sleep(pause)

    async def finish(self, sdk: Sdk, expected: list[Record], is_whole: bool) -> None:
        """Read the rest. ``expected`` has the records that another consumer has received.

        They are all records of the stream if ``is_whole``, and otherwise only its first ones.
        """
        self._rewind()
        while await self._poll(sdk, 1000):
            await sdk.sleep(PAUSES_US[0])
        if self._received != expected and not (
            differs_only_by_trim(self._received, expected, is_whole) and excuse_trim(self._world)
        ):
            self._world.fail(
                f"stream: a consumer got no error, but its {len(self._received)} records differ "
                f"from the {len(expected)} that another consumer received"
            )

    def _rewind(self) -> None:
        del self._received[self._random.randint(1, len(self._received) + 1) :]
        self._iterator = ""

    async def _poll(self, sdk: Sdk, limit: int) -> bool:
        """Read some records, and return whether more may follow."""
        try:
            self._iterator = self._iterator or await self._seek(sdk)
            page = await sdk.insist(
                "GetRecords", ShardIterator=self._iterator, Limit=limit, ReportEnd=True
            )
        except CallFailed as failure:
            return self._recover(failure)
        self._iterator, self._fruitless_restarts = page["NextShardIterator"], 0
        self._received += [record_of(record["dynamodb"]) for record in page["Records"]]
        return not page["IsAtEnd"]

    async def _seek(self, sdk: Sdk) -> str:
        start = {"ShardIteratorType": "TRIM_HORIZON"}
        if self._received:
            start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER"}
            start["SequenceNumber"] = self._received[-1].sequence_number
        return str((await sdk.insist("GetShardIterator", **self._shard, **start))["ShardIterator"])

    def _recover(self, failure: CallFailed) -> bool:
        world = self._world
        if failure.name != TRIMMED or not excuse_trim(world):
            world.fail(f"stream: a consumer has failed with {failure}")
            return False
        world.count("dynamodb stream trims reported")
        if not self._iterator:
            self._received.clear()
        self._iterator = ""
        self._fruitless_restarts += 1
        if self._fruitless_restarts > FRUITLESS_RESTARTS_MAX:
            world.fail("stream: GetShardIterator keeps issuing iterators that are already trimmed")
            return False
        return True
