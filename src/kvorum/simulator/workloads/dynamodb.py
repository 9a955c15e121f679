"""Runs applications against the real DynamoDB API during the faults, and then checks the result."""

from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from typing import Final

from kvorum.base.durations import CLAIM_ABANDONED_AFTER
from kvorum.base.probes import probe
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.dynamodb.operations.streams.consumer_calls import ITERATOR_SECONDS
from kvorum.model.rate_limits import REQUESTS
from kvorum.simulator.checks.dynamodb.availability import check_catalog_outage
from kvorum.simulator.checks.dynamodb.history import DynamoHistory
from kvorum.simulator.checks.dynamodb.interruptions import Interruptions
from kvorum.simulator.checks.dynamodb.leftovers import leftovers, surplus_claims
from kvorum.simulator.faults.membership_changes import recover
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.dynamodb_calls import (
    CONDITION_FAILED,
    INDEXED,
    STREAMED,
    TABLES,
    TAGS,
    RecordedCalls,
    index_definition,
    log_of,
)
from kvorum.simulator.workloads.dynamodb_sdk import (
    RETRIED,
    SCRIPT_TIMEOUT_US,
    CallFailed,
    Sdk,
    definitions,
    run_script,
    until_done,
)
from kvorum.simulator.workloads.dynamodb_tokens import TokenWorkload
from kvorum.simulator.workloads.key_value import SimulatedClient
from kvorum.simulator.workloads.stream_consumers import (
    TRIMMED,
    Record,
    StreamConsumer,
    excuse_trim,
    record_of,
)
from kvorum.storage.engine import EngineDamaged

CONFLICTS: Final = ("TransactionConflictException", "TransactionCanceledException")
POLL_INTERVAL_US: Final = 300_000
POLL_TIMEOUT_US: Final = 10 * SECOND
RATE_LIMITS: Final = (2, 5, 20)  # In requests per second.
SETTLE_US: Final = SECOND
# The stream of an idle table counts as fully read after this many empty responses in a row.
EMPTY_POLLS: Final = 3


class DynamoWorkload:
    """The DynamoDB applications of one simulation, and the consumer of its stream."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.schedule.random_for("dynamodb")
        self.history = DynamoHistory(world.exemptions)
        self._interruptions = Interruptions(world)
        self._tokens = TokenWorkload(world)
        self._keys = [f"{table}/k{key}" for table in TABLES for key in range(world.plan.keys)]
        self._indexes = ["by-tag", "by-version"]
        self._applications: list[Sdk] = []
        self._shard: dict[str, str] = {}
        self._iterator = ""
        self._sequence_number = ""  # The consumer's checkpoint.
        self._is_trimmed = False
        self._received: list[Record] = []
        self._other_consumers: list[StreamConsumer] = []

    async def create_tables(self, sdk: Sdk) -> None:
        if self._tokens.is_used:
            await self._tokens.create_table(sdk)
        indexes = [index_definition(name) for name in self._indexes]
        await sdk.create_table(
            INDEXED, {"tag": "N", "version": "N"}, GlobalSecondaryIndexes=indexes
        )
        await sdk.sleep(SETTLE_US)
        stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
        await sdk.create_table(STREAMED, {}, StreamSpecification=stream)
        await sdk.sleep(SETTLE_US)
        arn = (await sdk.insist("DescribeTable", TableName=STREAMED))["Table"]["LatestStreamArn"]
        described = await sdk.insist("DescribeStream", StreamArn=arn)
        (shard,) = described["StreamDescription"]["Shards"]
        self._shard = {"StreamArn": arn, "ShardId": shard["ShardId"]}
        await self._seek(sdk, ShardIteratorType="TRIM_HORIZON")
        await self._poll(sdk)  # Until its first response, such an iterator silently skips a trim.

    def _new_application(self, client: SimulatedClient, timeout: int = 0) -> Sdk:
        sdk = Sdk(self._world, client, timeout)
        sdk.writes = self._interruptions.attempts
        self._applications.append(sdk)
        return sdk

    def start(self, client: SimulatedClient, work: PlannedWork) -> None:
        self._world.operations += 1
        sdk = self._new_application(client)
        sdk.start(self._perform(sdk, work))

    async def _perform(self, sdk: Sdk, work: PlannedWork) -> None:
        random = Random(work.dice)
        calls = RecordedCalls(sdk, self.history, random)
        in_table = [key for key in self._keys if key.startswith(work.table)]
        key = in_table[work.key % len(in_table)] if in_table else ""
        several = random.sample(self._keys, min(len(self._keys), random.randint(2, 3)))
        index = random.choice(self._indexes)
        kinds: dict[str, Callable[[], Awaitable[object]]] = {
            "get": partial(calls.get, key),
            "update": partial(calls.update, key),
            "replace": partial(calls.replace, key),
            "job": partial(calls.job, work.table),
            "transact": partial(calls.transact, several),
            "snapshot": partial(calls.snapshot, self._keys),
            "batch_get": partial(calls.batch_get, work.table, in_table),
            "query": partial(calls.search, INDEXED, index, random.randrange(TAGS)),
            "scan": partial(calls.search, work.table, index if work.table == INDEXED else ""),
            "add_index": partial(self._add_index, sdk),
            "issue": partial(self._tokens.issue, sdk, random),
            "verify": partial(self._tokens.verify, sdk, random),
            "enable_ttl": partial(self._tokens.enable_ttl, sdk),
            "limit": partial(self._limit_rate, sdk, work.table, random),
        }
        try:
            await kinds[work.kind]()
            self._world.count(f"dynamodb {work.kind} ok")
        except CallFailed as failure:
            if failure.name not in (*RETRIED, *CONFLICTS, CONDITION_FAILED):
                self._world.fail(f"unexpected error: {work} has failed with {failure}")
            in_transaction = any(len(write.keys) > 1 for write in self.history.by_key.get(key, ()))
            if failure.name == CONFLICTS[0] and key and not in_transaction:
                self._world.fail(f"false conflict: {work} cannot have met a transaction")

    async def _limit_rate(self, sdk: Sdk, table: str, random: Random) -> None:
        """Limit a table's request rate until the faults end."""
        limit = random.choice(RATE_LIMITS)
        self._world.availability.past.rate_limited.add("")  # A call can use several tables.
        await sdk.insist("ConfigureStorage", TableName=table, Limits=[[REQUESTS, limit]])
        while not self._world.healed:
            await sdk.sleep(POLL_INTERVAL_US)
        await self._remove_limits(sdk)

    async def _remove_limits(self, sdk: Sdk) -> None:
        for work in self._world.plan.work:
            if work.kind == "limit":
                await sdk.insist("ConfigureStorage", TableName=work.table, Limits=[[REQUESTS, 0]])

    async def _add_index(self, sdk: Sdk) -> None:
        self._interruptions.index_requested_at = sdk.now()
        try:
            await sdk.insist(
                "UpdateTable",
                TableName=INDEXED,
                AttributeDefinitions=definitions({"tag": "N", "id": "S"}),
                GlobalSecondaryIndexUpdates=[{"Create": index_definition("added")}],
            )
        except CallFailed as failure:
            # An earlier attempt has added the index. Otherwise, the loop below never ends.
            self._world.schedule.note(f"the index is not added again: {failure}")
        while "added" not in self._indexes:
            table = (await sdk.insist("DescribeTable", TableName=INDEXED))["Table"]
            indexes = table["GlobalSecondaryIndexes"]
            self._indexes = [one["IndexName"] for one in indexes if one["IndexStatus"] == "ACTIVE"]
            await sdk.sleep(POLL_INTERVAL_US)
        self._interruptions.index_active_at = sdk.now()

    # The stream.

    async def _seek(self, sdk: Sdk, **position: str) -> None:
        response = await sdk.insist("GetShardIterator", **self._shard, **position)
        self._iterator = response["ShardIterator"]

    async def _poll(self, sdk: Sdk) -> bool:
        """Read some records, sometimes from the checkpoint. Return whether there were any."""
        began = sdk.now()
        try:
            if self._sequence_number and self._random.randrange(4) == 0:
                after = "AFTER_SEQUENCE_NUMBER"
                await self._seek(sdk, ShardIteratorType=after, SequenceNumber=self._sequence_number)
            limit = self._random.choice((3, 1000))
            page = await sdk.insist(
                "GetRecords", ShardIterator=self._iterator, Limit=limit, ReportEnd=True
            )
        except CallFailed as failure:
            self._is_trimmed = True
            if failure.name != TRIMMED or not excuse_trim(self._world):
                self._world.fail(f"stream: the consumer has failed with {failure}")
            return False
        self._iterator = page["NextShardIterator"]
        for record in page["Records"]:
            change = record["dynamodb"]
            if int(change["SequenceNumber"]) <= int(self._sequence_number or 0):
                self._world.fail(f"stream: the sequence number of {change} does not increase")
            self._sequence_number = change["SequenceNumber"]
            self._received.append(record_of(change))
            images = log_of(change.get("OldImage")), log_of(change.get("NewImage"))
            self.history.changes.setdefault(change["Keys"]["id"]["S"], []).append(images)
        if page["IsAtEnd"]:
            self._check_delivered(began)
        return bool(page["Records"])

    def _check_delivered(self, time: int) -> None:
        """Check that the consumer has received the writes that were acknowledged before a time."""
        for key, writes in self.history.by_key.items():
            received = {number for _, new in self.history.changes.get(key, ()) for number in new}
            for write in writes if key.startswith(STREAMED) else ():
                if write.ended < time and not write.is_delete and write.number not in received:
                    self._world.fail(f"stream: a poll has reported the end without {write}")

    async def _consume(self, sdk: Sdk) -> None:
        while not self._world.healed and not self._is_trimmed:
            await self._poll(sdk)
            await sdk.sleep(POLL_INTERVAL_US)

    # The phases of a run.

    def run(self) -> None:
        """Run the planned calls and faults, heal the cluster, and check the history."""
        world, schedule = self._world, self._world.schedule
        self._interruptions.watch()
        consumer = self._new_application(world.add_client(True), POLL_TIMEOUT_US)
        consumer.start(self._consume(consumer))
        # The first of the other consumers starts only after the faults.
        self._other_consumers = [StreamConsumer(world, self._shard) for _ in range(3)]
        for other in self._other_consumers[1:]:
            sdk = self._new_application(world.add_client(True), POLL_TIMEOUT_US)
            sdk.start(other.run(sdk))
        schedule.run_until(schedule.now + world.plan.duration)
        world.heal()
        recover(world)
        deadline = schedule.now + SCRIPT_TIMEOUT_US
        while self._is_busy:
            if schedule.now > deadline:
                world.fail("endless: a DynamoDB call is still running on a healthy cluster")
                return
            schedule.run_until(max(schedule.now, world.network.all_arrived_at) + SETTLE_US)
        schedule.run_until(world.network.all_arrived_at + SETTLE_US)
        run_script(world, world.add_client(True), self._read_final_state)

    @property
    def _is_busy(self) -> bool:
        return any(sdk.is_running for sdk in self._applications) or any(
            process.node.feature(NativePort).has_pending_requests for process in self._world.running
        )

    async def _set_clocks_ahead(self, sdk: Sdk, skew_us: int) -> None:
        self._world.skipped_us = skew_us
        for machine in self._world.all_machines.values():
            machine.skew = skew_us
        # A node trusts its new time only when it has probed its peers again.
        probes = len(self._world.machines) + 1
        await sdk.sleep(probes * self._world.plan.config.probe_interval_ms * 1000)

    async def _age_claims(self, sdk: Sdk) -> None:
        """Set the clocks ahead in steps, between which the consumer renews its shard iterator."""
        skew_us, step_us = 2 * CLAIM_ABANDONED_AFTER.us, ITERATOR_SECONDS * SECOND * 2 // 3
        for partial_skew_us in range(step_us, skew_us, step_us):
            if skew_us > ITERATOR_SECONDS * SECOND:
                probe("simulator.clocks_advance_in_steps")
            await self._set_clocks_ahead(sdk, partial_skew_us)
            if not self._is_trimmed:
                await self._poll(sdk)
        await self._set_clocks_ahead(sdk, skew_us)

    async def _query_indexes(self, calls: RecordedCalls) -> None:
        for index in self._indexes:
            for tag in range(TAGS):
                await until_done(partial(calls.search, INDEXED, index, tag))

    def _check_claims_before_cleanup(self) -> None:
        """The cleanup of abandoned claims would also hide what uninterrupted calls have left."""
        try:
            for problem in surplus_claims(self._world, self._interruptions):
                self._world.fail(problem)
        except EngineDamaged:
            # A node is still replacing its damaged files. The final check must be able to read all.
            self._world.count("dynamodb claims unreadable before the cleanup")

    async def _read_final_state(self, sdk: Sdk) -> None:
        world, history = self._world, self.history
        sdk.writes = self._interruptions.attempts
        calls = RecordedCalls(sdk, history, self._random)
        await self._remove_limits(sdk)  # A delayed attempt may have set one again.
        world.schedule.after(SECOND, world.availability.past.rate_limited.clear)
        await self._tokens.check_all_expire(sdk, self._random)
        needs_cleanup = self._interruptions.are_leftovers_possible
        if needs_cleanup:
            self._check_claims_before_cleanup()
            await self._query_indexes(calls)  # The updates below would hide a missing entry.
            # Later calls remove what an interrupted call has left, once it is old enough.
            await self._age_claims(sdk)
            for key in self._keys:
                if key.startswith(INDEXED):
                    await until_done(partial(calls.update, key))
        for key in dict.fromkeys([*self._keys, *history.by_key]):
            history.final[key] = await until_done(partial(calls.get, key))
            if key.startswith(STREAMED):
                history.changes.setdefault(key, [])
        empty_polls = 0
        while empty_polls < EMPTY_POLLS and not self._is_trimmed:
            empty_polls = 0 if await self._poll(sdk) else empty_polls + 1
            await sdk.sleep(POLL_INTERVAL_US if empty_polls else 0)
        for other in self._other_consumers:
            await other.finish(sdk, self._received, not self._is_trimmed)
        history.is_stream_complete = not self._is_trimmed
        world.count("dynamodb streams " + ("trimmed" if self._is_trimmed else "read to the end"))
        if needs_cleanup:
            # A late join can interrupt the updates above.
            await self._set_clocks_ahead(sdk, 4 * CLAIM_ABANDONED_AFTER.us)
        await self._query_indexes(calls)
        await until_done(partial(self._tokens.verify, sdk, self._random, "Query"))
        items = {key for key, log in history.final.items() if key.startswith(INDEXED) and log}
        for problem in [*history.problems(), *leftovers(world, items, self._interruptions)]:
            world.fail(problem)
        await check_catalog_outage(world, sdk, STREAMED)
