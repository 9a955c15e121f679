"""Deleted values never reappear after their tombstones are reaped (removed).

The tests run the real versioning, merging, generations and reap rounds of complete nodes, and
deliver messages from a pool in random order. A record in flight was read when it was sent, and may
stay in the pool for several rounds. Control messages may be lost. Nothing happens unless the test
triggers it.
"""

from random import Random
from typing import Any

import pytest
from hypothesis import settings

from kvorum.model.keyspace import SPACE_MISSED
from kvorum.model.records.causal_context import context_of_record
from kvorum.model.records.merge import dot_set_of
from kvorum.model.records.record import Value, highest_clock, split_values
from kvorum.model.records.stored_record import NO_LOCAL_DOT, record_of, with_local_dot
from kvorum.model.records.version_vector import DotSet
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.wire.batch_client import LATER, NOT_READY, OK, STALE_GENERATION
from tests.support.fakes.recording import OneNode, generation_of
from tests.support.fakes.replicas import mint
from tests.support.members import some_topology

SEEDS = settings().max_examples * 5 // 8  # Scales with the Hypothesis profile.
PARTITION_KEY = b"alice"


class ReapingCluster:
    """The three owners of a key, and the pool of messages in flight between them."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        topology = some_topology(3, 3)
        self.nodes = {m: OneNode(m, topology=topology) for m in (1, 2, 3)}
        for harness in self.nodes.values():
            for member in harness.others:
                harness.env.links[member].open(harness.env.now)
        self.key = self.nodes[1].key(PARTITION_KEY)
        self.pool: list[tuple[Any, ...]] = []
        # Record messages that are delayed for an arbitrary time.
        self.delayed: list[tuple[Any, ...]] = []
        self.snapshots: dict[int, tuple[Any, Any]] = {}
        # The dots of all reaped records. No value with one of these dots may be live.
        self.reaped = DotSet()
        for harness in self.nodes.values():
            self._track_deletes(harness)
        self.written: dict[bytes, None] = {}  # All values that were written.
        # Values that a later write has seen, and therefore replaced.
        self.covered: dict[bytes, None] = {}
        self.count = 0
        self.history: list[str] = []

    def _track_deletes(self, harness: OneNode) -> None:
        store_delete = harness.store.delete

        def watched(key: bytes) -> None:
            stored = harness.store.get(key) if not key.startswith(SPACE_MISSED) else None
            # Otherwise the partition is being set aside as stale, not reaped.
            if stored and generation_of(harness.node, key) >= 0:
                self.reaped.merge(dot_set_of(record_of(stored)))
                self.history.append(f"{harness.me} lets go")
            store_delete(key)

        harness.store.delete = watched

    def resurrected_values(self) -> list[bytes]:
        """Return the values that are live on some node although their tombstone was reaped."""
        resurrected: list[bytes] = []
        partition = self.nodes[1].ring.partition_of_engine_key(self.key)
        drops = [
            harness.node.reap_generations.dropped(partition) for harness in self.nodes.values()
        ]
        for harness in self.nodes.values():
            stored = harness.store.get(self.key)
            # Skip a store that was rolled back and has not heard from a peer yet, because no peer
            # accepts its records.
            if stored and generation_of(harness.node, self.key) >= max(drops):
                for value in map(Value, split_values(record_of(stored))):
                    if not value.tombstone and self.reaped.covers(value.dot):
                        resurrected.append(value.data)
        return resurrected

    def values(self, member: int) -> list[bytes]:
        stored = self.nodes[member].store.get(self.key)
        if not stored:
            return []
        return [
            value.data
            for value in map(Value, split_values(record_of(stored)))
            if not value.tombstone
        ]

    # Client operations.

    def put(self, member: int, reads: bool, tombstone: bool = False) -> None:
        harness = self.nodes[member]
        generation = generation_of(harness.node, self.key)
        if generation < 0 or not harness.store.writable:
            return
        stored = harness.store.get(self.key)
        context = b""
        if reads and stored:
            record = record_of(stored)
            context = context_of_record(self.key, record, highest_clock(record))
            self.covered |= dict.fromkeys(self.values(member))
        table = harness.node.registry.live(DEFAULT_TABLE_ID)
        self.count += 1
        data = b"" if tombstone else b"v%d" % self.count
        put_id = self.count.to_bytes(16, "big")
        try:
            mint(
                harness.node.version_writer,
                self.key,
                PARTITION_KEY,
                table,
                context,
                tombstone,
                0,
                put_id,
                b"",
                data,
            )
        except NotWritten:
            return
        if not tombstone:
            self.written[data] = None
        action = "deletes" if tombstone else f"puts {data.decode()}"
        self.history.append(f"{member} {action} {'after a read' if context else 'blindly'}")
        for other in self.nodes:
            if other != member:
                self.send(member, other)

    def send(self, member: int, target: int) -> None:
        """Send the member's current record to the target, tagged with the current generation."""
        harness = self.nodes[member]
        stored = harness.store.get(self.key)
        generation = generation_of(harness.node, self.key)
        if stored and generation >= 0:
            late = self.random.random() < 0.3
            queue = self.delayed if late else self.pool
            queue.append(
                ("record", member, target, with_local_dot(stored, NO_LOCAL_DOT), generation)
            )

    # Message delivery.

    def collect(self) -> None:
        for member, harness in self.nodes.items():
            assert harness.store.end_turn()
            waiting, harness.env.sent = harness.env.sent, []
            self.pool += [("control", member, target, message) for target, message in waiting]

    def deliver(self, message: tuple[Any, ...]) -> None:
        kind, sender, target, *rest = message
        if target not in self.nodes or sender not in self.nodes:
            return
        harness, other = self.nodes[target], self.nodes[sender]
        if kind == "control":
            response = harness.node.on_control(sender, rest[0])
            if response is not None:
                harness.env.sent.append((sender, response))
            return
        copy, generation = rest
        replica = harness.node.replica_handler
        replica.begin()
        status = replica.on_put(self.key, copy, 0, generation)
        if status == LATER:
            self.pool.append(message)
            self.pass_time(30_000)  # A node waits before it retries a request.
        elif status == STALE_GENERATION:
            generations = other.node.reap_generations
            reread, newer = generations.read_again(self.key, replica.payload, hinted=False)
            if reread:
                self.pool.append(("record", sender, target, reread, newer))
        else:
            assert status in (OK, NOT_READY), status

    def step(self, lossy: bool) -> None:
        self.collect()
        if not self.pool:
            return
        message = self.pool.pop(self.random.randrange(len(self.pool)))
        if message[0] == "control" and lossy and self.random.random() < 0.1:
            return
        self.deliver(message)

    def release_delayed(self) -> None:
        """Move one delayed record message into the pool."""
        if self.delayed:
            self.pool.append(self.delayed.pop(self.random.randrange(len(self.delayed))))

    def run_anti_entropy(self) -> None:
        """Send every node's record to every other node, as anti-entropy would."""
        for member in self.nodes:
            for target in self.nodes:
                if member != target:
                    self.send(member, target)
        self.settle()

    def pass_time(self, microseconds: int) -> None:
        """Advance the clocks and fire the timers that are due, which starts reap rounds."""
        for harness in self.nodes.values():
            harness.env.now += microseconds
            harness.env.wall += microseconds
            harness.node.advance()
            harness.env.dirty.clear()

    def settle(self) -> None:
        """Deliver messages and sync the disks until no message is left."""
        for _ in range(3000):
            self.collect()
            for harness in self.nodes.values():
                harness.sync()
            self.collect()
            if not self.pool:
                return
            self.deliver(self.pool.pop(self.random.randrange(len(self.pool))))
        raise AssertionError(f"never quiet: {self.pool[:5]}")

    # Disk faults.

    def snapshot(self, member: int) -> None:
        harness = self.nodes[member]
        harness.sync()
        self.snapshots[member] = (harness.disk.copied(), dict(harness.engine.records))

    def roll_back(self, member: int) -> None:
        """Restart the member from an earlier snapshot of its disk."""
        if member not in self.snapshots:
            return
        harness = self.nodes[member]
        harness.store.close_abruptly()
        disk, records = self.snapshots[member]
        harness.disk = disk.copied()
        harness.engine = DurableMemoryEngine()
        harness.engine.records.update(records)
        self.history.append(f"{member} is rolled back")
        self._restart(member)

    def crash(self, member: int) -> None:
        """Crash and restart the member's process, without losing any of its writes."""
        harness = self.nodes[member]
        harness.sync()
        harness.store.close_abruptly()
        self.history.append(f"{member} crashes")
        self._restart(member)

    def _restart(self, member: int) -> None:
        harness = self.nodes[member]
        self.pool = [
            message for message in self.pool if member not in message[1:3] or message[0] == "record"
        ]
        harness._adopts = False  # The node must learn the generations from its peers.
        harness.start()
        self._track_deletes(harness)
        for other in harness.others:
            harness.env.links[other].open(harness.env.now)
            harness.node.on_control_open(other)
            self.nodes[other].node.on_control_open(member)


def random_step(cluster: ReapingCluster, random: Random, faults: bool) -> None:
    member = random.randrange(1, 4)
    chance = random.random()
    if chance < 0.08:
        cluster.put(member, reads=random.random() < 0.6)
    elif chance < 0.17:
        cluster.put(member, reads=True, tombstone=True)
    elif chance < 0.22:
        cluster.send(member, random.choice([peer for peer in cluster.nodes if peer != member]))
    elif chance < 0.30:
        cluster.pass_time(random.randrange(200_000, 2_000_000))
    elif chance < 0.45:
        cluster.nodes[member].sync()
    elif chance < 0.46 and faults:
        cluster.snapshot(member)
    elif chance < 0.465 and faults:
        cluster.roll_back(member)
    elif chance < 0.475 and faults:
        cluster.crash(member)
    elif chance < 0.50:
        cluster.run_anti_entropy()  # Let the replicas converge, so that reap rounds can succeed.
        cluster.pass_time(10_000_000)
    elif chance < 0.52:
        cluster.release_delayed()
    else:
        cluster.step(lossy=True)


def finish(cluster: ReapingCluster) -> None:
    """Stop writes and faults, deliver all messages, and let reap rounds complete."""
    while cluster.delayed:
        cluster.release_delayed()
    cluster.settle()
    for _ in range(30):
        cluster.run_anti_entropy()
        while cluster.delayed:
            cluster.release_delayed()
        cluster.pass_time(10_000_000)
        cluster.settle()


@pytest.mark.long
@pytest.mark.parametrize("faults", [False, True], ids=["messages", "disks"])
def test_tombstone_removal_neither_resurrects_deleted_values_nor_loses_live_ones(
    faults: bool,
) -> None:
    reaped = 0
    for seed in range(SEEDS):
        cluster = ReapingCluster(seed)
        random = Random(seed)
        for _ in range(random.choice([60, 120, 240])):
            random_step(cluster, random, faults)
            assert not cluster.resurrected_values(), (seed, cluster.history)
        finish(cluster)
        assert not cluster.resurrected_values(), (seed, cluster.history)
        states = {tuple(cluster.values(member)) for member in cluster.nodes}
        assert len(states) == 1, (seed, states, cluster.history)
        if not faults:
            alive = cluster.values(1)
            lost = [v for v in cluster.written if v not in cluster.covered and v not in alive]
            assert not lost, (seed, lost, cluster.history)
            if not alive:
                assert [harness.store.get(cluster.key) for harness in cluster.nodes.values()] == [
                    None
                ] * 3
        reaped += sum(harness.env.counters.reaped_records for harness in cluster.nodes.values())
    assert reaped > SEEDS  # Make sure that many records were actually reaped.


def disable_generation_check(patch: pytest.MonkeyPatch) -> None:
    """Disable the generation check, so that a replica accepts records that were
    read before a reap.
    """
    original_on_put = ReplicaHandler.on_put

    def on_put(self: ReplicaHandler, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        local_generation = self._writable[(key[1] << 8 | key[2]) >> self._shift]
        return original_on_put(
            self, key, copy, epoch, local_generation if local_generation >= 0 else generation
        )

    patch.setattr(ReplicaHandler, "on_put", on_put)


def test_deleted_values_reappear_if_tombstone_removal_is_not_fenced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disable_generation_check(monkeypatch)
    for seed in range(SEEDS):
        cluster = ReapingCluster(seed)
        random = Random(seed)
        for _ in range(random.choice([60, 120, 240])):
            random_step(cluster, random, faults=False)
            if cluster.resurrected_values():
                return
    pytest.fail("nothing that was reaped came back, though the rule against it is broken")
