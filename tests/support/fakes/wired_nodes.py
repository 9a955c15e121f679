"""Several nodes connected without sockets or latency.

``settle`` delivers messages until all nodes are idle. Writes reach the disks only when the test
calls ``sync``. A member that is cut off keeps its connections until ``lose`` closes them, so that
tests can distinguish an unresponsive peer from a lost connection.
"""

from collections.abc import Sequence
from typing import Any

from kvorum.base.config import NodeConfig
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.environment import ClientChannel
from kvorum.wire.batch_client import Link
from kvorum.wire.batch_server import BatchServer
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Reject
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology


class _Relay(ClientChannel):
    """One end of a forwarding connection between two nodes."""

    __slots__ = ("_back", "_cluster", "_here", "_there")

    def __init__(self, cluster: "Cluster", here: int, there: int, back: bool) -> None:
        super().__init__()
        self.forwards = True
        self._cluster = cluster
        self._here = here
        self._there = there
        self._back = back

    def send(self, frame: bytes) -> None:
        self._cluster.relayed.append((self._here, self._there, self._back, frame[LENGTH_BYTES:]))


class Cluster:
    """One node for each member of a topology, all connected to each other."""

    def __init__(
        self,
        count: int = 3,
        n: int = 3,
        volatile: tuple[int, ...] = (),
        config: NodeConfig | None = None,
        regions: Sequence[str] = ("",),
    ) -> None:
        topology = some_topology(count, n, regions=regions)
        self.nodes = {
            member: OneNode(
                member, durable=member not in volatile, config=config, topology=topology
            )
            for member in range(1, count + 1)
        }
        self.relayed: list[tuple[int, int, bool, bytes]] = []
        self._servers: dict[tuple[int, int, bool], BatchServer] = {}
        self._clients: dict[tuple[int, int], _Relay] = {}
        self._cut: dict[int, None] = {}
        for here in self.nodes:
            for there in self.nodes:
                if here != there:
                    self.join(here, there)
        self.settle()

    def __getitem__(self, member: int) -> OneNode:
        return self.nodes[member]

    def join(self, here: int, there: int) -> None:
        """Open the connections from ``here`` to ``there``, including their handshakes."""
        one, other = self.nodes[here], self.nodes[there]
        welcome = other.node.handshakes.on_hello(one.node.handshakes.hello(there, "control"))
        assert not isinstance(welcome, Reject), welcome
        assert one.node.handshakes.on_welcome(there, welcome, one.env.now) is None
        for large in (False, True):
            self._servers[(here, there, large)] = BatchServer(other.node.replica_handler, large)
            self._link(here, there, large).open(one.env.now)
        one.env.unreachable.pop(there, None)
        one.node.on_data_open(there)
        one.node.on_large_open(there)
        one.node.on_control_open(there)
        one.env.forward_ports[there] = _Relay(self, here, there, False)
        self._clients[(there, here)] = _Relay(self, there, here, True)
        one.node.forwarder.on_open(there, welcome.steady - one.node.handshakes.steady)

    def _link(self, here: int, there: int, large: bool) -> Link:
        env = self.nodes[here].env
        return env.large_links[there] if large else env.links[there]

    def lose(self, here: int, there: int) -> None:
        """Close the connections from ``here`` to ``there``."""
        one = self.nodes[here]
        one.env.unreachable[there] = None
        one.env.forward_ports.pop(there, None)
        for large in (False, True):
            self._link(here, there, large).close()
            one.unanswered.pop((there, large), None)
        one.node.on_data_closed(there)
        one.node.on_control_closed(there)
        one.node.forwarder.on_closed(there)
        one.node.forwarder.on_not_opened(there)

    def stop(self, member: int) -> None:
        """Close all connections to and from the member."""
        for other in self.nodes:
            if other != member:
                self.lose(other, member)
                self.lose(member, other)

    def cut(self, member: int) -> None:
        """Hold back all messages to and from the member, but keep its connections open."""
        self._cut[member] = None

    def heal(self, member: int) -> None:
        del self._cut[member]

    def settle(self) -> None:
        """Run all nodes and deliver their messages until no reachable node has work left."""
        busy = True
        while busy:
            busy = False
            for member in self.nodes:
                busy = self._turn(member) or busy

    def _turn(self, member: int) -> bool:
        one = self.nodes[member]
        one.end_turn()
        return any([self._batches(member), self._control(member), self._relayed(member)])

    def _batches(self, here: int) -> bool:
        one = self.nodes[here]
        moved = False
        for (there, large), batches in one.unanswered.items():
            if here in self._cut or there in self._cut or there not in one.env.links:
                continue  # A peer without a link has left the cluster.
            server = self._servers[(here, there, large)]
            link = self._link(here, there, large)
            while batches:
                answers = server.on_batch(batches.popleft())
                self.nodes[there].end_turn()
                link.on_responses(answers[LENGTH_BYTES:], one.env.now)
                mark = server.take_sync_ack(self.nodes[there].store.durable_position)
                if mark:
                    link.on_sync_ack(mark[LENGTH_BYTES:], self.nodes[here].env.now)
                moved = True
        return moved

    def _control(self, here: int) -> bool:
        one = self.nodes[here]
        waiting, one.env.sent = one.env.sent, []
        moved = False
        for there, message in waiting:
            if here in self._cut or there in self._cut:
                one.env.sent.append((there, message))
                continue
            response = self.nodes[there].node.on_control(here, message)
            if response is not None:
                one.node.on_control(there, response)
            moved = True
        return moved

    def _relayed(self, here: int) -> bool:
        waiting = [item for item in self.relayed if item[0] == here]
        self.relayed = [item for item in self.relayed if item[0] != here]
        moved = False
        for _, there, back, payload in waiting:
            if here in self._cut or there in self._cut:
                self.relayed.append((here, there, back, payload))
                continue
            other = self.nodes[there].node
            if back:
                other.forwarder.on_response(payload)
            else:
                other.on_client(self._clients[(there, here)], payload)
            moved = True
        return moved

    def create(self, name: str, **settings: Any) -> bytes:
        """Create a table, wait until all members know it, and return its id."""
        table = self[1].create(name, **settings)
        self.settle()
        self.sync()
        self[1].client.message()
        return table

    def sync(self, *members: int) -> None:
        """Sync the disks of these members, or of all, and deliver their sync acks."""
        for member in members or tuple(self.nodes):
            one = self.nodes[member]
            if one.disk is None:
                continue
            one.sync()
            for (here, there, large), server in self._servers.items():
                if (
                    there == member
                    and here not in self._cut
                    and there not in self._cut
                    and there in self.nodes[here].env.links
                ):
                    frame = server.take_sync_ack(one.store.durable_position)
                    if frame:
                        self._link(here, there, large).on_sync_ack(
                            frame[LENGTH_BYTES:], self.nodes[here].env.now
                        )
        self.settle()

    def advance(self, microseconds: int) -> None:
        """Advance the clocks of all members together, in steps of 10 ms."""
        passed = 0
        while passed < microseconds:
            step = min(10_000, microseconds - passed)
            for one in self.nodes.values():
                one.advance(step)
            self.settle()
            passed += step

    def live(self, seconds: float) -> None:
        """Advance time and sync the disks regularly, as tombstone removal requires."""
        for _ in range(int(seconds * 4)):
            self.advance(250_000)
            for _ in range(3):
                self.sync()

    def values(self, member: int, partition_key: bytes = b"alice") -> list[bytes]:
        """Return the values in the member's own replica of a key."""
        one = self.nodes[member]
        stored = one.store.get(one.key(partition_key))
        if not stored:
            return []
        return [Value(encoded).data for encoded in split_values(record_of(stored))]
