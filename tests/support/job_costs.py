"""A simulated cluster of a given scale, which counts the rows read and the messages sent."""

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from kvorum.base.overrides import override
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.environment import ClientChannel
from kvorum.simulator.runtime import connections
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.testing import Cluster
from kvorum.wire.codec import decode_answer, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages.changes import NOW, ChangesAnswer, ChangesQuery, WaitAnswer, WaitQuery
from tests.support.records import dot, value

KEYS: Final = [f"key-{number}" for number in range(20)]
VALUES: Final = dict.fromkeys(KEYS, b"value")
UNRELATED: Final = encode_stored_record(NO_LOCAL_DOT, b"other", first_record(value(dot(8, 1), b"")))


class Scale(NamedTuple):
    """The amounts on which the cost of a job should not depend."""

    records: int = 4  # Unrelated records in the Merkle leaf of each key that a job uses.
    tables: int = 3
    partitions: int = 16
    waiting_clients: int = 3


def count_costs(patch: pytest.MonkeyPatch) -> Counter[str]:
    """Return a counter of the "rows" that all nodes read and the "messages" that they receive."""
    costs = Counter[str]()

    def count(owner: object, name: str, unit: str, amount: Callable[[Any], int]) -> None:
        original = getattr(owner, name)

        def counted(*arguments: Any, **options: Any) -> Any:
            result = original(*arguments, **options)
            costs[unit] += amount(result)
            return result

        patch.setattr(owner, name, counted)

    # A read that finds nothing counts as one row, because it is a seek.
    count(WriteBuffer, "get", "rows", lambda _: 1)
    count(WriteBuffer, "scan", "rows", lambda rows: len(rows) or 1)
    count(WriteBuffer, "scan_runs", "rows", lambda result: len(result[0]) or 1)
    count(connections, "messages_in", "messages", int)
    return costs


class WaitingClient(ClientChannel):
    """Repeats a long poll at node a until it receives something other than an empty response.

    The requests bypass the network, so only the work that they cause is counted.
    """

    def __init__(self, cluster: Cluster, query: Any) -> None:
        super().__init__()
        self._world = cluster._world
        self._query = query
        self.result: Any = None
        self._ask()

    def _ask(self) -> None:
        process, now = self._world.process(1), self._world.schedule.now
        payload = encode(self._query)[LENGTH_BYTES:]
        process.node.timers.at(process.env.now, lambda: process.node.on_client(self, payload))
        process.wake(now)

    @override
    def send(self, frame: bytes) -> None:
        response = decode_answer(frame[LENGTH_BYTES:])
        if isinstance(response, ChangesAnswer) and not response.changes:
            self._query.position = response.position
        elif isinstance(response, WaitAnswer) and self._query.mark in (None, response.mark):
            self._query.mark = response.mark
        else:
            self.result = response
            return
        self._world.schedule.after(0, self._ask)


def table_id_in(cluster: Cluster, name: str) -> bytes:
    table = cluster._world.process(1).node.registry.by_name(name)
    assert table is not None
    return table.id


class Scenario:
    """The tables that the jobs use, surrounded by unrelated records, tables and clients."""

    def __init__(self, cluster: Cluster, scale: Scale, folder: Path) -> None:
        self.cluster = cluster
        self.folder = folder
        self.client = client = cluster.client()
        for name in ("siblings", "lww", "atomic", "set", "counter"):
            client.create_table(name, resolution=name)
        self.plain, self.lww, self.atomic = map(client.table, ("siblings", "lww", "atomic"))
        for table in (self.plain, self.lww, self.atomic):
            table.set_many(VALUES)
            self._surround(table.name, scale.records)
        client.create_table("log")
        self.log = client.table("log")
        for number in range(20 * scale.records):
            self._store(self._engine_key("log", "other", b"%d" % number))
        for number in range(scale.tables):
            client.create_table(f"other-{number}")
            client.table(f"other-{number}").put("key", b"value")
        client.create_table("quiet", resolution="atomic")
        quiet = table_id_in(cluster, "quiet")
        self.waiting = [
            WaitingClient(cluster, query)
            for _ in range(scale.waiting_clients)
            for query in (
                ChangesQuery(1, quiet, [NOW], 5000),
                WaitQuery(1, quiet, b"key", b"", None, 5000),
            )
        ]
        cluster.sleep(6)

    def _engine_key(self, table: str, key: str, sort_key: bytes = b"") -> bytes:
        hash_key = self.cluster._world.ring.hash_key
        return engine_key(hash_key, table_id_in(self.cluster, table), key.encode(), sort_key)

    def _surround(self, table: str, count: int) -> None:
        """Fill the Merkle leaves of a table's keys as if the store were 65,536 times larger."""
        for key in KEYS:
            leaf = self._engine_key(table, key)[:3]
            for number in range(count):
                self._store(leaf + bytes([number]) * 14 + DEFAULT_TABLE_ID + bytes(8))

    def _store(self, key: bytes) -> None:
        world = self.cluster._world
        for owner in world.owners_of(key):
            records = world.process(owner).node.records
            records.write(key, records.get(key), UNRELATED)

    def wait_until_reaped(self, count: int) -> None:
        """Skip the margin for clock skew, and run until all replicas of some records are gone."""

        def total() -> int:
            return sum(each.env.counters.reaped_records for each in self.cluster._world.running)

        target, deadline = total() + 3 * count, self.cluster.now + 60_000_000
        self.cluster.later(30)
        while total() < target:
            assert self.cluster.now < deadline
            self.cluster.sleep(0.1)
