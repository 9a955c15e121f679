"""Membership: connects gossip and the failure detector, and acts on changes of member state.

Requests and hints avoid a member that is believed to be dead or to have left. Its connections are
closed and then reopened in the background with backoff, so that no request waits for a dead member.
Direct evidence outweighs gossip: a member that has just responded on this node's own link is not
avoided because of what others report, and a member that reconnects is used immediately. See section
4.8.3 of the Dynamo paper on local failure detection.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from kvorum.base.durations import UNRESPONSIVE_AFTER
from kvorum.model.cluster.member_status import MemberState, MemberStatus
from kvorum.protocol.core import Core
from kvorum.protocol.members.failure_detector import FailureDetector
from kvorum.protocol.members.gossip import Gossip
from kvorum.wire.messages import Message
from kvorum.wire.messages.gossip import (
    GossipMessage,
    Probe,
    ProbeAck,
    ProbeNack,
    ProbeRelayed,
    ProbeRequest,
    PushPull,
    PushPullResponse,
    TopologyDelta,
    TopologyPull,
    TopologyPush,
)

if TYPE_CHECKING:
    from kvorum.wire.messages import StoreStart

# Number of members that a stopping node notifies directly. Gossip informs the others.
SHUTDOWN_NOTICES_MAX: Final = 8


class Membership:
    """One node's view of the membership."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.gossip = Gossip(core)
        self.detector = FailureDetector(core, self.gossip)

    def on_topology(self, others: Sequence[int]) -> None:
        """Monitor exactly these members from now on."""
        self._core.members.on_topology(others, self._core.env.now)
        self._core.broadcasts.on_topology()
        self.detector.on_topology()

    def on_control(self, member: int, message: GossipMessage) -> Message | None:
        """Handle a gossip message, and return the response for the same connection, if any."""
        detector = self.detector
        if isinstance(message, Probe | ProbeAck | ProbeRequest | ProbeRelayed):
            detector.on_message(member, message.gossip.sender_status.nonce)
            self.gossip.merge_news(member, message.gossip)
        match message:
            case Probe():
                return detector.on_probe(member, message)
            case ProbeAck():
                detector.on_ack(member, message)
            case ProbeRequest():
                return detector.on_request(member, message)
            case ProbeRelayed():
                detector.on_relayed(message)
            case ProbeNack():
                detector.on_nack(message)
            case PushPull():
                detector.on_message(member, message.gossip.sender_status.nonce)
                return self.gossip.on_pull(member, message)
            case PushPullResponse():
                detector.on_message(member, message.gossip.sender_status.nonce)
                return self.gossip.on_pulled(member, message)
            case TopologyDelta():
                return self._core.topology_sync.learn_change(message)
            case TopologyPull():
                return self._core.topology_sync.topology_since(message.epoch)
            case _:
                assert isinstance(message, TopologyPush)
                self._core.topology_sync.learn_topology(message.document)
        return None

    # Connections.

    def on_control_open(self, member: int) -> None:
        """Probe a member and exchange gossip with it when its control connection has opened."""
        self.detector.probe_now(member)
        self.gossip.on_open(member)

    def renew(self, start: "StoreStart") -> None:
        """If this node's data store has been given a new id, announce that id by gossip."""
        own = self.gossip.own
        if own.store_id != start.store_id:
            self.gossip.own = msgspec.structs.replace(
                own,
                incarnation=own.incarnation + 1,
                store_id=start.store_id,
                start_count=start.start_count,
            )

    def probe_member(self, member: int) -> bool:
        """Probe a member. Returns False if it is dead, has left or is not connected."""
        return member not in self._core.members.gone and self.detector.probe_now(member)

    def leave(self) -> None:
        """Announce this node's shutdown to a few members, which spread the news by gossip."""
        own = self.gossip.own
        if own.state == MemberState.LEFT:
            return
        self.gossip.own = msgspec.structs.replace(own, state=MemberState.LEFT)
        informed = 0
        on_demand = self._core.env.on_demand
        for status in self._core.members.statuses():
            if (
                informed < SHUTDOWN_NOTICES_MAX
                and status.state == MemberState.ALIVE
                and status.member not in on_demand
            ):
                informed += self.detector.probe_now(status.member)

    # Reacting to changes in the state of members.

    def on_status(self, previous: MemberStatus, status: MemberStatus) -> None:
        self.detector.on_status(previous, status)
        if previous.state < MemberState.DEAD <= status.state:
            self._close(status.member, status.state == MemberState.LEFT)
        if status.member in self._core.env.on_demand:
            link = self._core.env.links.get(status.member)
            if link is not None:
                link.on_demand = status.state < MemberState.DEAD

    def _close(self, member: int, certain: bool) -> None:
        """Close the connections to a member that is believed down, unless it has just responded.

        ``certain`` means that the member announced its own shutdown, so the connections are always
        closed.
        """
        env = self._core.env
        link = env.links.get(member)
        is_responsive = (
            link is not None
            and link.connected
            and env.now - link.last_response_at < UNRESPONSIVE_AFTER.us
        )
        if is_responsive and not certain:
            # Tell the member that it was declared dead, so that it can announce that it is alive.
            self.detector.probe_now(member)
            return
        env.drop_peer(member)
