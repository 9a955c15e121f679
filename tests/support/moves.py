"""A simulated cluster whose data moves, which measures the time, the epochs and the queries."""

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any, Final

import pytest

from kvorum.client.arguments import PutOptions
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import make_put
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.anti_entropy.merkle_diff import MerkleDiff
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Plan, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.wire.messages.anti_entropy import RecordsResponse
from tests.support.records import dot, value

RECORD: Final = first_record(value(dot(8, 1), bytes(100)))
TIMEOUT_US: Final = 120 * SECOND


def count_queries(patch: pytest.MonkeyPatch) -> Counter[str]:
    """Return a counter of the record queries that have "moved" records, and the "useless" ones."""
    queries, on_response = Counter[str](), MerkleDiff.on_response

    def counted(diff: MerkleDiff, response: Any) -> None:
        if isinstance(response, RecordsResponse):
            queries["moved" if response.sent or response.wanted else "useless"] += 1
        on_response(diff, response)

    patch.setattr(MerkleDiff, "on_response", counted)
    return queries


class MovingCluster:
    """Three nodes whose messages and background work cost time. The moves return their seconds."""

    def __init__(self, records: int, partitions: int = 256, seed: int = 1) -> None:
        plan = Plan(
            seed=seed,
            members=3,
            n=3,
            partitions=partitions,
            tables=(TablePlan("default", 2, 2, Durability.ONE),),
            delay=100,
            jitter=200,
            disk_delay=1_000,
            message_cost=10,
            unit_cost=1,
        )
        self.world = world = World(plan, Trace(), is_judged=False)
        self._random = Random(seed)
        world.start()
        self.sleep(2)
        for process in world.running:
            process.run_turn(lambda node=process.node: self._store(node, records))
        addresses = [Address(one.host, one.port) for one in world.ring.topology.members]
        self.client = SimulatedIoAdapter(world, FIRST_CLIENT, addresses, bytes(8), 10 * SECOND)
        self.client.call_session(lambda session: session.start())
        self.puts: list[Any] = []
        self.sleep(1)

    def _store(self, node: Any, records: int) -> None:
        for number in range(records):
            key = b"%d" % number
            stored = encode_stored_record(NO_LOCAL_DOT, key, RECORD)
            node.records.write(
                engine_key(node.ring.hash_key, DEFAULT_TABLE_ID, key, b""), None, stored
            )

    def sleep(self, seconds: float) -> None:
        self.world.schedule.run_until(self.world.schedule.now + round(seconds * SECOND))

    def keep_writing(self, per_second: int, batch: int = 1) -> None:
        """Write a batch of new keys this many times a second, from now on."""
        for _ in range(batch):
            put = make_put(
                "default", self._random.randbytes(8), b"value", options=PutOptions(retry=True)
            )
            self.puts.append(put)
            self.client.call_session(lambda session, put=put: session.submit(put))
        self.world.schedule.after(SECOND // per_second, self.keep_writing, per_second, batch)

    def run_until(self, is_done: Callable[[], bool]) -> float:
        schedule = self.world.schedule
        began = schedule.now
        while not is_done():
            assert schedule.now < began + TIMEOUT_US
            self.sleep(0.01)
        assert self.world.failures == []
        assert not any(put.error for put in self.puts)
        return (schedule.now - began) / SECOND

    def has_settled(self, members: int) -> bool:
        entries = self.world.ring.topology.partitions
        return (
            len(self.world.running) == members
            and len({owner for entry in entries for owner in entry.owners}) == members
            and not any(entry.others or entry.keepers for entry in entries)
        )

    def join(self) -> float:
        add_member(self.world)
        return self.run_until(lambda: self.has_settled(4))

    def leave(self) -> float:
        decommission(self.world, self.world.machines[4])
        return self.run_until(lambda: self.has_settled(3))

    def refill(self) -> float:
        machine = self.world.machines[3]
        machine.kill()
        machine.wipe()
        machine.start()
        catch_up = self.world.process(3).node.catch_up
        return self.run_until(lambda: not catch_up.busy)
