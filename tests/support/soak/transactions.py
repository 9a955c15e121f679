"""Concurrent DynamoDB calls on shared items, judged by the simulator's checker of such histories.

The checker needs items that grow with every write. To keep the live data constant, the workload
runs in short rounds, each of which has new items and deletes those of the round before.
"""

import asyncio
import time
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any

from kvorum.base.overrides import override
from kvorum.simulator.checks.dynamodb.history import DynamoHistory, Log
from kvorum.simulator.workloads.dynamodb_calls import (
    INDEXED,
    STREAMED,
    TABLES,
    TAGS,
    RecordedCalls,
    index_definition,
)
from kvorum.simulator.workloads.dynamodb_sdk import CallFailed
from tests.support.soak.connections import Connections
from tests.support.soak.deliveries import StreamDeliveries
from tests.support.soak.dynamodb import create_table, dump_table
from tests.support.soak.journal import Journal
from tests.support.soak.workloads import Workload, retrying

INDEXES = ("by-tag", "by-version")
KINDS = ("update", "replace", "transact", "snapshot", "batch_get", "query", "scan")
CLIENTS = 3


def _call(api: Connections, operation: str, request: dict[str, Any]) -> Any:
    return api.dynamodb(operation, **request)


class _ThreadedSdk:
    """Gives boto3 the interface of the simulator's SDK."""

    now = staticmethod(time.monotonic_ns)

    def __init__(self, workload: Workload, api: Connections) -> None:
        self._send = partial(workload.recorded, _call, api)

    async def call(self, operation: str, **request: Any) -> Any:
        # The caller's tokens repeat in each round. Without one, boto3 generates a unique token.
        request.pop("ClientRequestToken", None)
        return await asyncio.to_thread(self._send, operation, request)


class Transactions(Workload):
    """Each step is one round."""

    steps_per_second = 0.125

    def __init__(self, name: str, journal: Journal, stream: StreamDeliveries) -> None:
        super().__init__(name, journal)
        journal.expect_progress(*(f"{name}/{kind}" for kind in KINDS))
        self._stream = stream
        self._rounds = count()
        self._history = DynamoHistory()

    @override
    def create(self, api: Connections) -> None:
        indexes = [index_definition(name) for name in INDEXES]
        create_table(api, INDEXED, {"tag": "N", "version": "N"}, GlobalSecondaryIndexes=indexes)
        stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
        create_table(api, STREAMED, {}, StreamSpecification=stream)

    @override
    def step(self, api: Connections, random: Random) -> None:
        for key in self._history.final:
            request = {"TableName": key.partition("/")[0], "Key": {"id": {"S": key}}}
            retrying(self.recorded, _call, api, "DeleteItem", request)
        number = next(self._rounds)
        keys = [f"{table}/round{number}-{item}" for table in TABLES for item in range(2)]
        self._history = DynamoHistory()
        calls = RecordedCalls(_ThreadedSdk(self, api), self._history, random)

        async def run_clients() -> None:
            await asyncio.gather(*(self._run_client(calls, keys, random) for _ in range(CLIENTS)))

        asyncio.run(run_clients())
        for key, log in self._check(api, keys).items():
            if key.startswith(STREAMED):
                self._stream.expect(key, log)
        self.journal.advance(self.name)

    async def _run_client(self, calls: RecordedCalls, keys: list[str], random: Random) -> None:
        # All clients begin with a transaction, so that transactions conflict in every round.
        for kind in ("transact", *random.sample(KINDS, len(KINDS))):
            key, index = random.choice(keys), random.choice(INDEXES)
            call = {
                "update": partial(calls.update, key),
                "replace": partial(calls.replace, key),
                "transact": partial(calls.transact, random.sample(keys, 3)),
                "snapshot": partial(calls.snapshot, keys),
                "batch_get": partial(calls.batch_get, INDEXED, keys[:2]),
                "query": partial(calls.search, INDEXED, index, random.randrange(TAGS)),
                "scan": partial(calls.search, random.choice(TABLES)),
            }[kind]
            with suppress(CallFailed):  # The history has recorded the outcome.
                await call()
                self.journal.advance(f"{self.name}/{kind}")

    def _check(self, api: Connections, keys: list[str]) -> dict[str, Log]:
        """End the history with a snapshot, which a delayed transaction cannot split."""
        history = self._history
        calls = RecordedCalls(_ThreadedSdk(self, api), history, Random())
        retrying(lambda: asyncio.run(calls.snapshot(keys)))
        history.final = dict(history.reads[-1].items)
        self.journal.report(f"{self.name} of {keys[0]}", history.problems())
        return history.final

    @override
    def verify(self, api: Connections) -> None:
        self._check(api, list(self._history.final))

    @override
    def dump(self, api: Connections) -> dict[str, object]:
        return dump_table(api, INDEXED, *INDEXES) | dump_table(api, STREAMED)
