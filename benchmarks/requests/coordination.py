"""The cases of ``instructions.py`` that send puts and gets through nodes without sockets.

Three in-memory nodes run in one process, with their links connected directly. They handle 64
requests per loop iteration, as they would with many client connections. Each case prepares the
nodes, and returns a function that runs a given number of iterations.
"""

import os
from collections import deque
from collections.abc import Callable, Sequence
from itertools import count, islice
from random import Random
from typing import Any

from kvorum.base.config import NodeConfig
from kvorum.base.counters import Counters
from kvorum.features.registry import FEATURES
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Member, make_topology
from kvorum.model.key_hashing import locate, partition_of
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE_ID, TableSettings
from kvorum.protocol.environment import ClientChannel, Environment
from kvorum.protocol.node import Node
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.flush import drain
from kvorum.storage.store import open_store
from kvorum.wire.batch_client import Link
from kvorum.wire.batch_server import BatchServer
from kvorum.wire.client_frames import (
    ACK_BYTES,
    DEFAULT,
    PUT_OK_HEAD_BYTES,
    READ_FIRST,
    REPORT_READ,
    get_frame,
    put_frame,
    unpack_put_ok,
    unpack_request_number,
)
from kvorum.wire.framing import GET_OK, PUT_OK
from kvorum.wire.messages import Message
from kvorum.wire.put_deadlines import CODE_MAX

Repeat = Callable[[int], None]

BATCH = 64  # roughly the operations per peer and loop iteration with 256 connections
VALUE = b"k000000000000042" + b"v" * 84
KEYS = [b"k%015d" % index for index in range(BATCH)]
ATOMIC_TABLE = TableSettings("seats", b"seats\0\0\0", 1, 1, Resolution.ATOMIC)
WALL = 1_700_000_000_000_000


class _StubEnvironment(Environment):
    """An environment without I/O, whose clock advances only when a loop iteration begins."""

    def __init__(self, members: list[int]) -> None:
        config = NodeConfig()
        self.now = 1
        self.wall = WALL
        self.clock_correction = self.clock_wait_us = 0
        self.random = Random(1)
        self.counters = Counters()
        self.dirty: list[Link] = []
        self.in_use = {}
        self.links = self._links(members, config)
        self.large_links = self._links(members, config)
        self.permanent_links = list(self.links.values())
        self.on_demand = {}
        self.large_bytes = config.large_bytes
        self.latencies = []
        self.last_sample_began = -1
        self.bulk_puts = 0
        self.sent: deque[tuple[int, Message]] = deque()  # (target member, message)

    def _links(self, members: list[int], config: NodeConfig) -> dict[int, Link]:
        limits = config.batch_bytes_max, config.peer_queue_bytes_max
        return {member: Link(member, self.dirty, self.in_use, *limits) for member in members}

    def entropy(self, size: int) -> bytes:
        return os.urandom(size)

    def send(self, target: int, message: Message) -> bool:
        self.sent.append((target, message))
        return True

    def forward(self, target: int) -> ClientChannel | None:
        return None

    def drop_peer(self, target: int) -> None:
        raise AssertionError(f"the connection to member {target} was dropped")

    def report(self, event: str, **detail: Any) -> None:
        pass

    def on_topology(self, others: Sequence[Member]) -> None:
        raise AssertionError("the topology must not change in this benchmark")

    def leave(self, reason: str) -> None:
        raise AssertionError(reason)

    def stop(self, reason: str) -> None:
        raise AssertionError(reason)


class _Client(ClientChannel):
    """A client that remembers the context from the last put of each key."""

    def __init__(self) -> None:
        super().__init__()
        self.contexts = [b""] * BATCH
        self.answers = 0

    def send(self, frame: bytes) -> None:
        kind = frame[4]
        assert kind in (PUT_OK, GET_OK), frame
        self.answers += 1
        if kind == PUT_OK:
            acks = unpack_put_ok(frame, 4)[2]
            start = 4 + PUT_OK_HEAD_BYTES + ACK_BYTES * acks
            self.contexts[unpack_request_number(frame, 8)[0]] = frame[start:]


class _ThreeNodes:
    """Three nodes, of which one coordinates and the others respond in the same loop iteration.

    In an ordinary table, each node has written every key once, as happens over time in real use.
    """

    def __init__(self, table: bytes = DEFAULT_TABLE_ID, ttl_us: int = 0) -> None:
        self.table = table
        self.ttl_us = ttl_us
        self.durability = DEFAULT if table == ATOMIC_TABLE.id else 0
        members = tuple(Member(i, f"n{i}", "127.0.0.1", 7400 + i) for i in (1, 2, 3))
        ring = Ring(make_topology(members, 3, 64, bytes(range(24))))
        self.keys = KEYS
        # Use only keys whose Raft group the first node leads.
        if table == ATOMIC_TABLE.id:
            candidates = (b"k%015d" % number for number in count())
            self.keys = list(
                islice((key for key in candidates if _first_owner(ring, key) == 1), BATCH)
            )
        self.nodes = [_node(ring, member.id) for member in members]
        self.servers = {  # keyed by (sender, receiver)
            (sender.me, node.me): BatchServer(node.replica_handler, False)
            for sender in self.nodes
            for node in self.nodes
        }
        self.client = _Client()
        self.counter = 0
        for node in self.nodes:
            node.peer_features.volatile |= dict.fromkeys(node.env.links, True)
            node.confirmation.met |= dict.fromkeys(node.env.links, False)
            for link in node.env.links.values():
                link.open(node.env.now)
                node.on_data_open(link.peer)
            for other in self.nodes:
                if other is not node:
                    node.on_control(other.me, other.reap_generations.states())
            # Mark every replica as caught up.
            for number in range(ring.partitions):
                for other in self.nodes:
                    node.partitions.on_synced(node.partitions.get(number), other.me)
            node.tables.learn([ATOMIC_TABLE])
        self.coordinator = self.nodes[0]
        for node in reversed(self.nodes) if table == DEFAULT_TABLE_ID else self.nodes[:1]:
            self.put_all(node)

    def put_all(self, coordinator: Node, replaces: bool = False) -> None:
        self._tick(coordinator.env)
        lowest = self.counter + 1
        for index, key in enumerate(self.keys):
            self.counter += 1
            frame = put_frame(
                index,
                READ_FIRST | REPORT_READ if replaces else 0,
                self.table,
                key,
                b"",
                b"" if replaces else self.client.contexts[index],
                VALUE,
                b"",
                b"bench%03d" % index,
                self.counter,
                WALL,
                lowest,
                0,
                self.durability,
                DEFAULT,
                self.ttl_us,
                lifetime=CODE_MAX,
            )
            coordinator.on_client(self.client, frame[4:])
        self._end_turn(coordinator)

    def get_all(self, coordinator: Node, payloads: list[bytes]) -> None:
        self._tick(coordinator.env)
        for payload in payloads:
            coordinator.on_client(self.client, payload)
        self._end_turn(coordinator)

    def _tick(self, environment: Environment) -> None:
        environment.now += 1
        environment.wall += 1

    def _end_turn(self, coordinator: Node) -> None:
        while self._exchange(coordinator):
            pass
        for node in self.nodes:
            node.store.end_turn()
            if node.store.buffer.wants_freeze:
                drain(node.store.buffer)
        # Release the finished requests. In a real node, a timer calls the sweep.
        coordinator.requests.sweep()
        assert self.client.in_flight == 0

    def _exchange(self, coordinator: Node) -> bool:
        """Deliver all pending messages and their responses. Return whether there were any."""
        environment, busy = coordinator.env, False
        for link in environment.links.values():
            server = self.servers[coordinator.me, link.peer]
            for frame in link.take_frames(environment.now):
                link.on_responses(server.on_batch(frame[4:])[4:], environment.now)
                busy = True
        for node in self.nodes:
            assert isinstance(node.env, _StubEnvironment)
            while node.env.sent:
                target, message = node.env.sent.popleft()
                answer = self.nodes[target - 1].on_control(node.me, message)
                if answer is not None:
                    node.on_control(target, answer)
                busy = True
        return busy


def _first_owner(ring: Ring, key: bytes) -> int:
    """Return the first owner of a key of the atomic table."""
    return ring.owners(partition_of(locate(ring.hash_key, ATOMIC_TABLE.id, key), ring.shift))[0]


def _node(ring: Ring, me: int) -> Node:
    store = open_store(
        None,
        MemoryEngine(),
        cluster_id=ring.cluster_id,
        member_id=me,
        member_name=f"n{me}",
        draw=os.urandom,
    )
    others = [member for member in ring.member_ids if member != me]
    return Node(_StubEnvironment(others), store, ring, NodeConfig(), me, FEATURES)


def puts() -> Repeat:
    cluster = _ThreeNodes()

    def repeat(calls: int) -> None:
        for _ in range(calls):
            cluster.put_all(cluster.coordinator)

    return repeat


def sets() -> Repeat:
    cluster = _ThreeNodes()

    def repeat(calls: int) -> None:
        for _ in range(calls):
            cluster.put_all(cluster.coordinator, replaces=True)

    return repeat


def expiring_puts() -> Repeat:
    cluster = _ThreeNodes(ttl_us=3_600_000_000)

    def repeat(calls: int) -> None:
        for _ in range(calls):
            cluster.keys = [b"k%015d" % (cluster.counter + index) for index in range(BATCH)]
            cluster.client.contexts = [b""] * BATCH
            cluster.put_all(cluster.coordinator)

    return repeat


def atomic_puts() -> Repeat:
    cluster = _ThreeNodes(ATOMIC_TABLE.id)

    def repeat(calls: int) -> None:
        for _ in range(calls):
            cluster.put_all(cluster.coordinator)

    return repeat


def gets() -> Repeat:
    cluster = _ThreeNodes()
    payloads = [
        get_frame(index, 0, DEFAULT_TABLE_ID, key, b"", 0, DEFAULT)[4:]
        for index, key in enumerate(KEYS)
    ]

    def repeat(calls: int) -> None:
        for _ in range(calls):
            cluster.get_all(cluster.coordinator, payloads)

    return repeat
