"""A simulation of only the membership protocol, without stores, data links or clients.

Each node runs the real ``Membership`` component: failure detector, gossip and member states. The
simulated network delays every message, drops some, and counts bytes. Gossiped member states are
immutable and shared between nodes, so a thousand nodes fit in memory.
"""

from collections.abc import Callable, Sequence
from random import Random
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from kvorum.base.config import NodeConfig
from kvorum.base.counters import Counters
from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.member_status import (
    FIRST_INCARNATION,
    MemberState,
    MemberStatus,
    MemberStatusTable,
)
from kvorum.model.cluster.topology import Member
from kvorum.model.tables import TableSettings
from kvorum.model.users import AclRegister
from kvorum.protocol.environment import ClientChannel, Environment
from kvorum.protocol.members.membership import Membership
from kvorum.protocol.peers.broadcast_queue import BroadcastQueue
from kvorum.protocol.peers.confirmation import Confirmation
from kvorum.protocol.timers import Timers
from kvorum.simulator.runtime.scheduler import Schedule
from kvorum.simulator.trace import Trace
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.gossip import GossipMessage

DELAY_LEAST: Final = 300  # minimum delay of a message, in microseconds
DELAY_SPAN: Final = 1_700
TCP_CLOSES: Final = 2_000  # microseconds until peers notice that a process was killed
SECOND: Final = 1_000_000


class SameTables:
    """A stub for tables and users. They are the same on all nodes, so they are never gossiped."""

    version = 1 << 63

    def learn(self, tables: Sequence[TableSettings], users: Sequence[AclRegister]) -> None:
        assert not tables
        assert not users

    def on_version(self, member: int, version: int) -> None:
        """Do nothing, because this simulation creates no tables."""


class GossipNode(Environment):
    """One node's membership component, together with its simulated environment."""

    def __init__(self, world: "GossipWorld", me: int, start_count: int) -> None:
        self.world = world
        self.me = me
        self.start_count = start_count
        self.now = world.schedule.now
        self.wall = self.now
        self.clock_correction = self.confirmed_wall = 0
        self.random = Random(f"{world.schedule.seed}/{me}/{start_count}")
        self.counters = Counters()
        self.links = {}
        self.large_links = {}
        self.on_demand = {}
        self.bytes_sent = 0
        self.running = True
        self.unconnected: dict[int, None] = {}  # members whose connections have closed
        self.timers = Timers(self)
        self._wakes_at = -1
        store_id, nonce = me.to_bytes(8, "big"), start_count.to_bytes(8, "big")
        self.own = MemberStatus(
            me, MemberState.ALIVE, FIRST_INCARNATION, store_id, start_count, nonce
        )
        others = [member for member in range(1, world.count + 1) if member != me]
        self.members = MemberStatusTable(others, self.now)
        core: Any = SimpleNamespace(
            members=self.members,
            broadcasts=BroadcastQueue(self.members, world.config.gossip_bytes_max),
            env=self,
            peer_ids=others,
            me=me,
            topology_sync=world.following_for(self),
            tables=SameTables(),
            timers=self.timers,
            handshakes=self,
            peer_clocks=self,
            config=world.config,
            ring=SimpleNamespace(is_remote=lambda member: False, machines=world.machines),
        )
        core.confirmation = Confirmation(self, self.timers, core.ring, me, has_new_disk=False)
        core.topology_sync.epochs = core.confirmation.epochs
        self.membership = core.membership = Membership(core)
        self.arm()

    def own_status(self) -> MemberStatus:
        return self.own

    def on_heard(self, member: int, nonce: bytes) -> None:
        """Do nothing, because no two processes run as the same member in this simulation."""

    def on_response(self, member: int, sent_at: int, wall: int, confirmed_wall: int) -> None:
        """Do nothing, because all nodes share one clock."""

    def send(self, target: int, message: Message) -> bool:
        if target in self.unconnected:
            return False
        self._dispatch(target, message)
        return True

    def _dispatch(self, target: int, message: Message) -> None:
        self.bytes_sent += len(encode(message))
        self.world.carry(self.me, target, message)

    def receive(self, sender: int, message: Message) -> None:
        self.now = self.wall = self.world.schedule.now
        assert isinstance(message, GossipMessage)
        response = self.membership.on_control(sender, message)
        if response is not None:
            self._dispatch(sender, response)
        self.arm()

    def meet(self, member: int) -> None:
        """Report that a connection to ``member`` has opened."""
        self.now = self.wall = self.world.schedule.now
        self.membership.on_control_open(member)
        self.arm()

    def raise_incarnation(self) -> int:
        """Increment this node's incarnation number, which gossip then spreads, and return it."""
        self.now = self.wall = self.world.schedule.now
        gossip = self.membership.gossip
        own = msgspec.structs.replace(gossip.own, incarnation=gossip.own.incarnation + 1)
        gossip.own = own
        return own.incarnation

    def arm(self) -> None:
        deadline = self.timers.next_deadline()
        if deadline >= 0 and (self._wakes_at < 0 or deadline < self._wakes_at):
            self._wakes_at = deadline
            self.world.schedule.at(deadline, self._wake, deadline)

    def _wake(self, time: int) -> None:
        if not self.running or self._wakes_at != time:
            return
        self._wakes_at = -1
        self.now = self.wall = self.world.schedule.now
        self.timers.fire(self.now)
        self.arm()

    # The rest of the Environment interface, most of which membership does not use.

    def entropy(self, size: int) -> bytes:
        raise AssertionError("membership must not generate random ids")

    def forward(self, target: int) -> ClientChannel | None:
        raise AssertionError("there are no clients")

    def drop_peer(self, target: int) -> None:
        """Do nothing, because there are no data links."""

    def report(self, event: str, **detail: Any) -> None:
        self.world.on_report(self, event, detail)

    def on_topology(
        self, others: Sequence[Member], on_demand: dict[int, None] | None = None
    ) -> None:
        raise AssertionError("the topology must not change in this simulation")

    def leave(self, reason: str) -> None:
        raise AssertionError(reason)

    def stop(self, reason: str) -> None:
        raise AssertionError(reason)


class GossipWorld:
    """``count`` nodes on a network that drops ``loss_permille`` of every 1,000 messages."""

    def __init__(self, count: int, seed: int, loss_permille: int = 0) -> None:
        self.count = count
        self.machines = FailureDomains(
            [Member(one, f"n{one}", f"host-{one}", 7401) for one in range(1, count + 1)]
        )
        self.config = NodeConfig()
        self._following = SimpleNamespace(newest=SimpleNamespace(epoch=1), epochs={})
        self.schedule = Schedule(seed, Trace(False))
        self.loss_permille = loss_permille
        self._random = self.schedule.random_for("network")
        self.watch: Callable[[GossipNode, str, dict[str, Any]], None] | None = None
        self.nodes = {member: GossipNode(self, member, 1) for member in range(1, count + 1)}
        self.stopped: list[GossipNode] = []

    def following_for(self, node: GossipNode) -> Any:
        """Return a stub for the node's topology tracking. All nodes share one fixed topology."""
        return self._following

    def run(self, microseconds: int) -> None:
        self.schedule.run_until(self.schedule.now + microseconds)

    def carry(self, sender: int, target: int, message: Message) -> None:
        draw = self._random.random
        if self.loss_permille and draw() * 1000 < self.loss_permille:
            return
        delay = DELAY_LEAST + int(draw() * DELAY_SPAN)
        self.schedule.after(delay, self._arrive, sender, target, message)

    def _arrive(self, sender: int, target: int, message: Message) -> None:
        node = self.nodes.get(target)
        if node is not None:
            node.receive(sender, message)

    def on_report(self, node: GossipNode, event: str, detail: dict[str, Any]) -> None:
        if self.watch is not None:
            self.watch(node, event, detail)

    # Fault injection.

    def crash(self, member: int, silently: bool) -> None:
        """Crash a member. Unless the crash is silent, its peers see their connections close."""
        node = self.nodes.pop(member)
        node.running = False
        self.stopped.append(node)
        if not silently:
            for other in self.nodes.values():
                self.schedule.after(TCP_CLOSES, self._disconnect, other, member)

    def _disconnect(self, node: GossipNode, member: int) -> None:
        if node.running and member not in self.nodes:
            node.unconnected[member] = None
            node.membership.detector.probe_soon(member)

    def start(self, member: int) -> None:
        """Restart a crashed member, and connect it to all other nodes."""
        last = max(node.start_count for node in self.stopped if node.me == member)
        node = self.nodes[member] = GossipNode(self, member, last + 1)
        for other in self.nodes.values():
            other.unconnected.pop(member, None)
            if other is not node:
                node.meet(other.me)
                other.meet(member)

    # Results.

    def total(self, counter: str) -> int:
        everybody = [*self.nodes.values(), *self.stopped]
        return sum(node.counters.snapshot()[counter] for node in everybody)

    @property
    def bytes_sent(self) -> int:
        return sum(node.bytes_sent for node in [*self.nodes.values(), *self.stopped])

    def all_heard(self, member: int, incarnation: int) -> bool:
        for node in self.nodes.values():
            if node.me != member:
                belief = node.members.of(member)
                if belief is None or belief.incarnation < incarnation:
                    return False
        return True

    def all_believe(self, member: int, state: MemberState) -> bool:
        for node in self.nodes.values():
            if node.me != member:
                belief = node.members.of(member)
                if belief is None or belief.state != state:
                    return False
        return True
