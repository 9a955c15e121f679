"""Gossip: spreads member states, the topology, tables and users at a constant load per node.

A **belief** is what a node knows about a member: its SWIM state and its incarnation number.

**Broadcasts** (``peers/broadcast_queue.py``) are piggybacked on the messages that the failure
detector sends anyway.

**Push-pull** repairs whatever the broadcasts have missed. Every message contains the sender's
versions of the topology and the tables, and two nodes whose versions differ exchange their full
state. A node also does a push-pull with the first members that it connects to after a start, and
with a random member at long intervals that grow with the cluster size.

``Membership`` decides how the node acts on a changed belief.
"""

from collections.abc import Callable
from typing import Final

from kvorum.model.cluster.member_status import FIRST_INCARNATION as FIRST
from kvorum.model.cluster.member_status import (
    INCARNATION_MAX,
    MemberState,
    MemberStatus,
    is_newer_status,
)
from kvorum.protocol.core import Core
from kvorum.protocol.peers.confirmation import INITIAL_SYNCS_MAX
from kvorum.wire.messages import Message, TablesUpdate
from kvorum.wire.messages.gossip import (
    GossipPayload,
    PushPull,
    PushPullResponse,
    TopologyPull,
    TopologyPush,
)

# Full state exchanges (push-pulls) become rarer as the cluster grows. The time between them
# increases by the configured interval for each group of this many members.
MEMBERS_PER_PULL_INTERVAL: Final = 128
# If a peer gossips outdated member states, this node sends it the newer states. At most this many
# such corrections are queued for each peer.
CORRECTIONS_MAX: Final = 2
# Maximum number of entries in ``Gossip._compared``, which remembers the recent attempts to
# reconcile topology and table versions with peers.
COMPARED_MAX: Final = 256
# Maximum length in bytes of the two ids in a member's state: the id of its data store, and the
# random nonce of its current start.
ID_BYTES_MAX: Final = 16
MEMBER_BITS: Final = 16
FETCH_INTERVAL_US: Final = 50_000  # Minimum interval between two requests for a newer topology.


class Gossip:
    """Sends and merges the gossip of one node."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._members = core.members
        # This node's own membership state, which every gossip message carries.
        self.own = core.handshakes.own_status()
        self._number = 0
        # For each peer that has gossiped outdated member states, the newer states to send back.
        self._corrections: dict[int, dict[int, MemberStatus]] = {}
        # When this node last tried to reconcile with a peer whose topology or tables differed. The
        # dictionary key consists of the topology and table versions of both nodes.
        self._compared: dict[tuple[int, int, int, int], int] = {}
        self._pulls_left = INITIAL_SYNCS_MAX
        # By machine, the member that is asked for its state after this node's start.
        self._first_pulled = {core.ring.machines.of(core.me): core.me}
        self._has_asked_to_fill_in = False
        self._fetched_at = -FETCH_INTERVAL_US
        core.timers.at(core.env.now + self._next_pull_delay(), self.periodic_pull)

    # Receiving.

    def learn(self, status: MemberStatus) -> None:
        self._learn(status, old=status.state == MemberState.ALIVE and status.incarnation == FIRST)

    def _learn(self, status: MemberStatus, old: bool) -> None:
        """Merge a member's state, and broadcast it if it is likely to be news to other members.

        ``old`` marks a state that has probably spread already: a member's first state, or one from
        a full state exchange. Such a state is broadcast only if this node already knew something
        about the member. Otherwise it is probably new only to this node, for example just after a
        start.
        """
        if not _is_well_formed(status):
            return
        if status.member == self._core.me:
            self._core.membership.detector.on_own_status(status)
            return
        current = self._members.of(status.member)
        if current is None:
            return  # The member is not in this node's topology.
        if self._members.merge_status(status, self._core.env.now):
            if current.incarnation or current.state or not old:
                self._core.broadcasts.enqueue(status.member, status)
            self._core.membership.on_status(current, status)
        elif (
            status.state == MemberState.SUSPECT
            and current.state == MemberState.SUSPECT
            and status.incarnation == current.incarnation
            and self._core.membership.detector.on_confirmation(status)
        ):
            self._core.broadcasts.enqueue(status.by << MEMBER_BITS | status.member, status)

    def merge_news(self, member: int, news: GossipPayload) -> None:
        """Merge the gossip in a message from ``member``, and reconcile any versions that differ."""
        if news.sender_status.member == member:
            self.learn(news.sender_status)
            self._correct(member, news.sender_status)
        for status in news.statuses:
            self.learn(status)
            if status.state != MemberState.ALIVE:
                self._correct(member, status)
        self._learn_versions(member, news)
        if news.tables_version != self._core.tables.version:
            self._compare(member, news, self.pull)
        elif news.topology_epoch > self._core.topology_sync.newest.epoch:
            self._compare(member, news, self._ask_for_topology)

    def _learn_versions(self, member: int, news: GossipPayload) -> None:
        """Merge tables and users, and record the member's topology epoch."""
        self._core.tables.learn(news.tables, news.users)
        self._core.tables.on_version(member, news.tables_version)
        self._core.confirmation.on_epoch(member, news.topology_epoch)

    def _correct(self, sender: int, status: MemberStatus) -> None:
        """If the sender's view of a member is outdated, queue the newer state for the sender.

        This informs members that missed a refutation, and tells a restarted member what the others
        believe about it.
        """
        current = self._members.of(status.member)
        if current is not None and is_newer_status(status, current):
            corrections = self._corrections.setdefault(sender, {})
            if len(corrections) < CORRECTIONS_MAX:
                corrections[status.member] = current

    # Sending.

    def _news(self, statuses: list[MemberStatus]) -> GossipPayload:
        """Return a gossip payload with these member states and the topology and table versions."""
        core = self._core
        return GossipPayload(
            self.own, core.topology_sync.newest.epoch, core.tables.version, statuses, []
        )

    def news_for(self, member: int) -> GossipPayload:
        """Return the gossip to piggyback on the next message to a member."""
        news = self._news([])
        current = self._members.of(member)
        corrections = self._corrections.pop(member, None)
        if corrections is not None:
            news.statuses.extend(corrections.values())
        if (
            current is not None
            and current.state != MemberState.ALIVE
            and current not in news.statuses
        ):
            # Tell the member that it is suspected or declared dead, so that it can announce that it
            # is alive.
            news.statuses.append(current)
        self._core.broadcasts.piggyback(news, member)
        return news

    # Push-pull.

    def on_open(self, member: int) -> None:
        """Exchange the full gossip state with a member, if it is among the first to connect.

        Only one node of each other machine is asked, because the initial sync counts machines.
        A node with a new disk also asks the first member whose disk is not new.
        """
        core = self._core
        fills_in = core.confirmation.can_fill_in(member) and not self._has_asked_to_fill_in
        self._has_asked_to_fill_in |= fills_in
        machine = core.ring.machines.of(member)
        if self._pulls_left and self._first_pulled.setdefault(machine, member) == member:
            self._pulls_left -= 1
            self.pull(member)
        elif fills_in:
            self.pull(member)

    def pull_while_blank(self) -> None:
        """On a new disk, ask the members in turn until one of them can confirm the tables."""
        core = self._core
        core.confirmation.check_if_cluster_is_new()  # An awaited member may have failed.
        if core.confirmation.is_blank and (peers := list(filter(core.env.reaches, core.peer_ids))):
            self.pull(peers[self._number % len(peers)])

    def periodic_pull(self) -> None:
        """Exchange the full gossip state with a random member. This is called periodically."""
        on_demand = self._core.env.on_demand
        candidates = [
            status.member
            for status in self._members.statuses()
            if status.state < MemberState.DEAD and status.member not in on_demand
        ]
        if candidates:
            self.pull(self._core.env.random.choice(candidates))
        self._core.timers.at(self._core.env.now + self._next_pull_delay(), self.periodic_pull)

    def _next_pull_delay(self) -> int:
        interval = self._core.config.push_pull_interval_ms * 1000
        pause = interval * (1 + len(self._members) // MEMBERS_PER_PULL_INTERVAL)
        return pause + self._core.env.random.randrange(pause // 8)

    def _compare(self, member: int, news: GossipPayload, ask: Callable[[int], bool]) -> None:
        """Call ``ask`` to fetch the state of a member whose topology or table versions differ.

        For the same versions, this happens at most once per interval. If the versions still differ
        afterwards, one side is rejecting some update, and asking again immediately would not help.
        """
        core = self._core
        pair = (
            news.tables_version,
            news.topology_epoch,
            core.tables.version,
            core.topology_sync.newest.epoch,
        )
        now = core.env.now
        tried = self._compared.get(pair)
        if tried is not None and now - tried < core.config.push_pull_interval_ms * 1000:
            return
        if len(self._compared) >= COMPARED_MAX:
            self._compared.clear()
        if ask(member):
            self._compared[pair] = now

    def _ask_for_topology(self, member: int) -> bool:
        """Ask a member for its newer topology. Returns False if there is no connection."""
        core = self._core
        return core.env.send(member, TopologyPull(core.topology_sync.newest.epoch))

    def fetch_topology(self, member: int) -> bool:
        """Fetch the topology from a member whose requests or refusals revealed a newer version.

        Returns False, without asking, if this node has asked too recently.
        """
        now = self._core.env.now
        if now - self._fetched_at < FETCH_INTERVAL_US:
            return False
        if self._ask_for_topology(member):
            self._fetched_at = now
        return True

    def pull(self, member: int) -> bool:
        """Start a full state exchange with a member. Returns False if there is no connection."""
        self._number += 1
        everything = self._news(self._members.statuses())
        sent = self._core.env.send(member, PushPull(self._number, everything))
        if sent:
            self._core.env.counters.push_pulls += 1
        return sent

    def on_pull(self, member: int, request: PushPull) -> PushPullResponse:
        """Merge a member's full state, and return this node's full state."""
        self._learn_all(member, request.gossip)
        everything = self._news(self._members.statuses())
        if request.gossip.tables_version != everything.tables_version:
            everything.tables, everything.users = self._core.tables.everything()
        response = PushPullResponse(request.number, everything)
        response.is_blank = self._core.confirmation.is_blank
        if request.gossip.topology_epoch < everything.topology_epoch:
            newer = self._core.topology_sync.topology_since(request.gossip.topology_epoch)
            if isinstance(newer, TopologyPush):
                response.document = newer.document
            else:
                response.change = newer
        return response

    def on_pulled(self, member: int, response: PushPullResponse) -> Message | None:
        """Merge the response to a push-pull, and send the member the updates that it lacks.

        Returns a follow-up request to send on the same connection, or None.
        """
        core = self._core
        topology_sync = core.topology_sync
        self._learn_all(member, response.gossip)
        core.confirmation.on_synced_with(member, response.is_blank)
        if response.document:
            topology_sync.learn_topology(response.document)
        if response.gossip.topology_epoch < topology_sync.newest.epoch:
            core.env.send(member, topology_sync.topology_since(response.gossip.topology_epoch))
        if response.gossip.tables_version != core.tables.version:
            core.env.send(member, TablesUpdate(0, *core.tables.everything()))
        return topology_sync.learn_change(response.change) if response.change else None

    def _learn_all(self, member: int, news: GossipPayload) -> None:
        if news.sender_status.member == member:
            self.learn(news.sender_status)
        for status in news.statuses:
            self._learn(status, old=True)
        self._learn_versions(member, news)


def _is_well_formed(status: MemberStatus) -> bool:
    """Return whether a gossiped member state is well-formed. Malformed ones are ignored."""
    return (
        0 <= status.incarnation <= INCARNATION_MAX
        and len(status.store_id) <= ID_BYTES_MAX
        and len(status.nonce) <= ID_BYTES_MAX
        and 0 <= status.by < 1 << MEMBER_BITS
    )
