"""Takes over new addresses from a topology file that somebody has edited.

The file founds the cluster. After that the cluster decides its topology, and a node goes on with
the newest one that it knows, whatever file it is started with. But people change addresses where
they wrote them: in the file. So a node remembers where the members were in the file of its last
start. Whoever is elsewhere now is reached there at once, and the change is proposed to the voters:
by each node for itself, and for others as soon as they have answered there. A typing error thus
moves nobody. A node's own zone is taken over, too.
"""

from typing import Final

import msgspec

from kvorum.features.rebalancing.transitions import succeed
from kvorum.model.cluster.topology import Member, Topology, TopologyInvalid, check_topology
from kvorum.model.keyspace import KEY_FILE
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import is_agreed
from kvorum.storage.store import Store

Place = tuple[str, int, str]  # host, port and zone of a member

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(dict[int, Place]).decode


def _place(member: Member) -> Place:
    return member.host, member.port, member.zone


def _places(topology: Topology) -> dict[int, Place]:
    return {each.id: _place(each) for each in topology.members}


def _moved_to(member: Member, place: Place) -> Member:
    host, port, zone = place
    return msgspec.structs.replace(member, host=host, port=port, zone=zone)


def moved_members(store: Store, given: Topology, newest: Topology, me: int) -> dict[int, Member]:
    """Return the members that ``given``, an edited file, has elsewhere than ``newest``.

    Each as it should be in the topology.
    """
    if not is_agreed(newest):
        return {}  # What the file says is in force.
    kept = store.get(KEY_FILE)
    before = _decode(kept) if kept else {}
    places = _places(given)
    found: dict[int, Member] = {}
    for member in newest.members:
        place = places.get(member.id)
        # What the last file said is unknown if the node was killed right after its first start.
        known = before.get(member.id, None if member.id == me else place)
        if place is None or place == known:
            continue
        moved = _moved_to(member, place if member.id == me else (*place[:2], member.zone))
        if moved != member:
            found[member.id] = moved
    return found


class EditedFile:
    """The edits of its topology file that a node has yet to bring into the topology."""

    __slots__ = ("_begun", "_core", "_given", "_reason", "_stale", "moved")

    def __init__(self, core: Core, given: Topology) -> None:
        self._core = core
        self._given = given
        topology = core.ring.topology
        # Members that are not where the file has them.
        self.moved = moved_members(core.store, given, topology, core.me)
        # Where these are by the topology. If that changes, somebody else has decided it.
        self._stale = {each.id: _place(each) for each in topology.members if each.id in self.moved}
        self._reason = ""
        self._begun = topology  # what this node went by before the present topology
        if is_agreed(topology) and not self.moved:
            self._remember()

    def on_topology(self) -> None:
        """Note the node's own address where it has begun with nothing but the file.

        The cluster may know another one from the time before its disk was replaced.
        """
        before, self._begun = self._begun, self._core.ring.topology
        if is_agreed(before) or not is_agreed(self._begun):
            return
        me = self._core.me
        own = self._core.ring.member(me)
        begun = next((each for each in before.members if each.id == me), None)
        if own is not None and begun is not None and own.address != begun.address:
            self._stale[me] = _place(own)
            self.moved[me] = msgspec.structs.replace(own, host=begun.host, port=begun.port)
        else:
            self._remember()

    def successor(self) -> Topology | None:
        """Return the next epoch, with all moved members that are known to be there."""
        core = self._core
        topology = core.ring.topology
        for member in topology.members:
            if member.id in self.moved and _place(member) != self._stale[member.id]:
                del self.moved[member.id]
        if not self.moved:
            self._remember()
            return None
        links = core.env.links
        members = tuple(
            _moved_to(each, _place(self.moved[each.id]))
            if each.id in self.moved
            and (each.id == core.me or (each.id in links and links[each.id].connected))
            else each
            for each in topology.members
        )
        if members == topology.members:
            return None
        found = succeed(topology, core.me, members)
        try:
            check_topology(found)
        except TopologyInvalid as error:
            if self._reason != str(error):
                self._reason = str(error)
                core.env.report("topology_refused", reason=f"the edited file: {error}")
            return None
        return found

    def _remember(self) -> None:
        """Keep what the file says, to notice the next edit."""
        store = self._core.store
        places = _encode(_places(self._given))
        if store.writable and store.get(KEY_FILE) != places:
            store.put(KEY_FILE, places)
