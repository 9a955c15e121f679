"""Keeps a node's topology up to date, and sends it to members that have an older one.

Every gossip message contains the newest epoch that its sender knows. If two members differ, the one
with the newer topology sends it. A member with a recent topology receives only a diff
(``diff.py``). All other members receive the complete document.
``protocol/reconfiguration.py`` then applies the new topology. If the topology declares this node's
region lost, the node is fenced instead (``fencing.py``).

A node can also notice that its topology is outdated before gossip tells it: a peer refuses one of
its requests because of the old epoch, or sends a request with a newer epoch. The node then fetches
the topology from that peer (``Gossip.fetch_topology``).
"""

from collections.abc import Iterable
from typing import Final

from kvorum.base.thresholds import DIFF_BASES_MAX
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.lost_regions import (
    diverged_lineage_text,
    is_active,
    is_fenced_by,
    is_newer,
)
from kvorum.model.cluster.topology import (
    TOPOLOGY_FORMAT,
    Member,
    Topology,
    TopologyInvalid,
    decode_topology,
    encode_topology,
)
from kvorum.model.keyspace import KEY_TOPOLOGY
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import is_agreed
from kvorum.protocol.topology.diff import apply_change, make_change
from kvorum.storage.store import Store
from kvorum.wire.messages.gossip import TopologyDelta, TopologyPull, TopologyPush

# Number of neighbors to which a node in a large cluster immediately pushes a new topology.
PUSH_FANOUT: Final = 4


def newest_topology(store: Store, given: Topology) -> Topology:
    """Return the topology to start with: the stored one, unless ``given`` is newer.

    Raises ``SettingsInvalid`` if the two topologies come from parts of a split cluster that have
    declared each other lost. The stored data then belongs to a different node, even though both
    nodes have the same id.
    """
    stored = store.get(KEY_TOPOLOGY)
    if not stored:
        return given
    try:
        topology = decode_topology(stored)
    except TopologyInvalid:
        return given
    if topology.removals != given.removals:
        if not is_newer(topology, given) and not is_newer(given, topology):
            raise SettingsInvalid(diverged_lineage_text(topology, given))
        return topology if is_newer(topology, given) else given
    if topology.epoch > given.epoch or (topology.epoch == given.epoch and is_agreed(topology)):
        return topology
    return given


class TopologySync:
    """Tracks the newest topology that this node knows, and each member's topology version."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The newest epoch that each member has reported.
        self.epochs = core.confirmation.epochs
        # The newest known topology. ``Reconfiguration`` applies it, unless applying it requires a
        # restart.
        self.newest = core.ring.topology
        self.is_new = False  # Whether ``Reconfiguration`` has yet to process ``newest``.
        # The member list of each recent topology, by epoch.
        self._members: dict[int, tuple[Member, ...]] = {}
        # Cache of the diffs that lead to ``newest``, keyed by the epoch from which each diff
        # starts.
        self._changes: dict[int, TopologyDelta] = {}
        self._random = core.env.random_of("topology")

    def topology_since(self, epoch: int) -> TopologyPush | TopologyDelta:
        """Return a message that updates a member from ``epoch`` to the newest topology."""
        # This node may have skipped ``epoch``. The diff from an earlier one then applies too.
        base = max([known for known in self._members if known <= epoch], default=0)
        if not base or epoch >= self.newest.epoch or self.newest.format < TOPOLOGY_FORMAT:
            return TopologyPush(encode_topology(self.newest))
        change = self._changes.get(base)
        if change is None:
            change = self._changes[base] = make_change(base, self._members[base], self.newest)
        return change

    def learn_topology(self, document: bytes) -> None:
        """Adopt an encoded topology if it is newer."""
        try:
            topology = decode_topology(document)
        except TopologyInvalid as error:
            self._core.env.report("topology_refused", reason=str(error))
            return
        if topology.cluster_id == self.newest.cluster_id:
            self._adopt(topology)
            self._push_to_neighbors()

    def learn_change(self, change: TopologyDelta) -> TopologyPull | None:
        """Apply a diff and adopt the result.

        If the diff does not apply, return a follow-up request.
        """
        if change.epoch <= self.newest.epoch:
            return None
        try:
            self._adopt(apply_change(self.newest, change))
        except TopologyInvalid:
            # The diff does not apply to this node's topology. If the diff starts from a later
            # epoch, ask for the changes since this node's epoch. Otherwise the two nodes have
            # different topologies with the same epoch, so ask for the complete topology.
            return TopologyPull(self.newest.epoch if change.since > self.newest.epoch else 0)
        self._push_to_neighbors()
        return None

    def _push_to_neighbors(self) -> None:
        """Send a new topology on to some of the members that this node is connected to.

        In a large cluster the topology spreads in this way, because no node is connected to all
        members.
        """
        env, epochs, newest = self._core.env, self.epochs, self.newest.epoch
        if not env.on_demand or not self.is_new:
            return
        outdated = [
            peer
            for peer in env.links
            if peer not in env.on_demand and epochs.get(peer, newest) < newest
        ]
        for member in self._random.sample(outdated, min(PUSH_FANOUT, len(outdated))):
            env.send(member, self.topology_since(epochs[member]))

    def _adopt(self, topology: Topology) -> None:
        """Adopt a topology if it is newer, and remember the previous members for
        computing diffs.
        """
        newest = self.newest
        if not is_newer(topology, newest):
            return
        if topology.removals != newest.removals:
            core = self._core
            if is_fenced_by(topology, newest, core.me):
                core.fencing.begin(topology)
                return
            if not is_active(topology, core.me):
                if all(member.id != core.me for member in newest.members):
                    # This node had already been removed from the topology when a region was
                    # declared lost. Shut down now, because the voters that would confirm the node's
                    # departure might never respond.
                    core.env.leave("it has left the cluster")
                # If this node was still a member, it was declared lost individually, and not
                # together with its region. The node will stop once the other members reject its
                # handshakes.
                return
            if core.fencing.by is not None:
                core.fencing.end()
            # Forget the earlier topologies, so that members that still have one of them are sent
            # the complete topology. A diff would not tell them which regions were declared lost.
            self._members.clear()
        self._members[self.newest.epoch] = self.newest.members
        if DIFF_BASES_MAX.is_exceeded_by(len(self._members)):
            del self._members[next(iter(self._members))]
        self._changes.clear()
        self.newest = topology
        self.is_new = True
        self._core.env.report("topology_learned", epoch=topology.epoch)

    def spread(self, topology: Topology, members: Iterable[int]) -> None:
        """Adopt a topology that has just been agreed on, and send the diff to these members."""
        before = self.newest.epoch
        if not is_newer(topology, self.newest):
            # This node already has the topology. Another proposer has completed the same Paxos
            # ballot, and is spreading the result.
            return
        self._adopt(topology)
        on_demand = self._core.env.on_demand
        for member in members:
            if member not in on_demand:
                self._core.env.send(member, self.topology_since(before))
