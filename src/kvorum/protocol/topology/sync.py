"""Keeps a node at the newest topology, and tells it to members that have an older one.

Every gossip message names the epoch of the newest one that its sender knows. If two members differ,
the one with the newer topology sends it. A member that has one of the last topologies gets only
what has changed (``diff.py``), unless it runs older software. All others get the whole document.

The node then puts it in force (``../protocol/reconfiguration.py``). If a topology was made by giving up this
node's region, the node stands still (``fencing.py``).

A node that is behind learns it from others before gossip tells it: a peer refuses what it asks
under an older entry, or asks something under a newer one. It then fetches the document from there
(``Gossip.fetch_topology``).
"""

from collections.abc import Iterable
from typing import Final

from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.lost_regions import forked_text, is_active, is_given_up, is_newer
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
from kvorum.wire.messages.gossip import TopologyChanged, TopologyTold, TopologyWanted

CHANGES_SINCE: Final = 16  # so many topologies ago a change can begin
PASSED_ON: Final = 4  # neighbours that a node of a large cluster tells at once


def newest_topology(store: Store, given: Topology) -> Topology:
    """Return the topology to start with: that of the store, unless the ``given`` one is newer.

    Raises ``SettingsInvalid`` if they belong to two sides that gave up each other: the data is
    that of another node, though both have the same id.
    """
    kept = store.get(KEY_TOPOLOGY)
    if not kept:
        return given
    try:
        topology = decode_topology(kept)
    except TopologyInvalid:
        return given
    if topology.removals != given.removals:
        if not is_newer(topology, given) and not is_newer(given, topology):
            raise SettingsInvalid(forked_text(topology, given))
        return topology if is_newer(topology, given) else given
    if topology.epoch > given.epoch or (topology.epoch == given.epoch and is_agreed(topology)):
        return topology
    return given


class Following:
    """The newest topology that this node knows, and the epochs that other members know."""

    __slots__ = ("_changes", "_core", "_members", "_random", "epochs", "is_new", "newest")

    def __init__(self, core: Core) -> None:
        self._core = core
        self.epochs: dict[int, int] = {}  # of the newest topology that each member has told of
        self.newest = core.ring.topology  # It is in force, unless there is an obstacle.
        self.is_new = False  # ``Reconfiguration`` has not looked at the newest one yet
        self._members: dict[int, tuple[Member, ...]] = {}  # epoch -> members, of the last ones
        self._changes: dict[int, TopologyChanged] = {}  # epoch -> what has changed since
        self._random = core.env.random_of("topology")

    def topology_since(self, epoch: int, member: int) -> TopologyTold | TopologyChanged:
        """Return a message that brings a member from the topology of an epoch to the newest one."""
        formats = (self.newest.format, self._core.peer_features.formats.get(member, 0))
        if epoch not in self._members or min(formats) < TOPOLOGY_FORMAT:
            return TopologyTold(encode_topology(self.newest))
        change = self._changes.get(epoch)
        if change is None:
            change = self._changes[epoch] = make_change(epoch, self._members[epoch], self.newest)
        return change

    def learn_topology(self, document: bytes) -> None:
        """Keep a topology document if it is newer."""
        try:
            topology = decode_topology(document)
        except TopologyInvalid as error:
            self._core.env.report("topology_refused", reason=str(error))
            return
        if topology.cluster_id == self.newest.cluster_id:
            self._take(topology)
            self._pass_on()

    def learn_change(self, change: TopologyChanged) -> TopologyWanted | None:
        """Keep the topology that a change leads to; return what to ask if that is not known."""
        if change.epoch <= self.newest.epoch:
            return None
        try:
            self._take(apply_change(self.newest, change))
        except TopologyInvalid:
            # Another topology of the epoch is there, unless only earlier changes are missing.
            return TopologyWanted(self.newest.epoch if change.since > self.newest.epoch else 0)
        self._pass_on()
        return None

    def _pass_on(self) -> None:
        """Tell some neighbours of what is new, in a cluster where nobody tells all members."""
        env, epochs, newest = self._core.env, self.epochs, self.newest.epoch
        if not env.on_demand or not self.is_new:
            return
        behind = [
            each
            for each in env.links
            if each not in env.on_demand and epochs.get(each, newest) < newest
        ]
        for member in self._random.sample(behind, min(PASSED_ON, len(behind))):
            env.send(member, self.topology_since(epochs[member], member))

    def _take(self, topology: Topology) -> None:
        """Keep a topology if it is newer, and what it takes to tell others of its changes."""
        newest = self.newest
        if not is_newer(topology, newest):
            return
        if topology.removals != newest.removals:
            core = self._core
            if is_given_up(topology, newest, core.me):
                core.fencing.begin(topology)
                return
            if not is_active(topology, core.me):
                if all(member.id != core.me for member in newest.members):
                    # Voters that would hear of its farewell may stand still.
                    core.env.leave("it has left the cluster")
                return  # Or it was lost alone, and hears that as it always did.
            if core.fencing.by is not None:
                core.fencing.end()
            self._members.clear()  # A change says nothing of the regions that were given up before.
        self._members[self.newest.epoch] = self.newest.members
        if len(self._members) > CHANGES_SINCE:
            del self._members[next(iter(self._members))]
        self._changes.clear()
        self.newest = topology
        self.is_new = True
        self._core.env.report("topology_learned", epoch=topology.epoch)

    def spread(self, topology: Topology, members: Iterable[int]) -> None:
        """Keep a topology that has just been decided, and send members what it changes."""
        before = self.newest.epoch
        if not is_newer(topology, self.newest):
            return  # Another proposer has finished the same ballot, and tells it.
        self._take(topology)
        on_call = self._core.env.on_demand
        for member in members:
            if member not in on_call:
                self._core.env.send(member, self.topology_since(before, member))
