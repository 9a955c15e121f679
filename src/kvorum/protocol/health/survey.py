"""The survey in which a damaged node asks whether it may give up its files (``repair.py``).

If several owners are damaged, they refill one at a time, in the order of their ids.

A node that cannot use its files has nothing to serve or hand over. It refills at once if all other
owners have compared their records with its own. Otherwise it waits briefly, and then starts with
new files, but never deletes the old ones. So does a node whose unreadable records keep anti-entropy
from finishing. **No wait overrides the rule that each partition has another complete replica.**

The question is a ``Hello`` with its own role, and the response is a kind of ``Reject``. A node can
therefore ask and respond without a store, and without seeming to be up.
"""

from enum import Enum, auto
from typing import Final, Protocol

from kvorum.model.cluster.lost_regions import is_newer
from kvorum.model.cluster.topology import (
    Member,
    PartitionEntry,
    Topology,
    decode_topology,
)
from kvorum.protocol.replicas.partition_state import is_set
from kvorum.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from kvorum.wire.messages import ROLE_DAMAGED, Hello, RefillResponse, StatusAnswer

# A node that cannot hand over its data gives the other owners this many rounds to vouch for it.
ROUNDS_BEFORE_REPLACING: Final = 20
# The code of a response from a member that is neither damaged nor being refilled.
INTACT: Final = "intact"


class Verdict(Enum):
    """What a damaged node does next."""

    WAIT = auto()  # The files may have data that no other owner has.
    REFILL = auto()
    REPLACE = auto()  # The node cannot hand over its data, so it archives its files and refills.


def stores_records(entry: PartitionEntry, member: int) -> bool:
    return member in entry.owners or member in entry.others or member in entry.keepers


def is_only_owner(topology: Topology, member: int) -> bool:
    """Return whether a member is the only owner of some partition in its region."""
    return any(entry.owners == (member,) for entry in topology.partitions)


def is_refilled(status: StatusAnswer) -> bool:
    """Return whether a node that began with new files has received everything."""
    is_behind = status.partitions_behind or status.partitions_not_ready or status.logs_behind
    return not is_behind and any(peer.connected for peer in status.peers)


def _has_replica(response: RefillResponse, partition: int) -> bool:
    if response.complete is not None:
        return is_set(response.complete, partition)
    # Compatibility with 1149973: its nodes send no bitmap.
    # Text as a code: they name this obstacle only if their replicas are complete.
    return response.is_complete or response.text == "may lack writes that only this node has"


class RunningNode(Protocol):
    """The interface through which the survey controls a node that runs on damaged files."""

    obstacle: str
    had_last_replica: bool

    @property
    def can_serve(self) -> bool:
        """Whether the store still accepts writes."""

    @property
    def can_finish(self) -> bool:
        """Whether the store can be read and written well enough for anti-entropy to finish."""

    def interrupt(self) -> None:
        """Disregard the comparisons so far, because an owner may be missing writes."""

    def advance(self, owners: list[int]) -> bool:
        """Hand the node's data to the other owners. Return whether they have all of it."""


class RefillSurvey:
    """The questions of a damaged node. The runtime delivers them in rounds."""

    def __init__(
        self, topology: Topology, me: int, reason: str, node: RunningNode | None = None
    ) -> None:
        """``node`` is None if the files cannot be used."""
        # The newest topology that this node or a responding member knows.
        self.topology = topology
        self._me = me
        self._reason = reason
        self._node = node
        self._waited_rounds = 0
        # Whether the last round has shown that only an operator can decide to give up the files.
        self.needs_operator = False

    @property
    def obstacle(self) -> str:
        """The data of this node that keeps it from refilling, or an empty string."""
        return "" if self._node is None else self._node.obstacle

    @property
    def members(self) -> list[Member]:
        """The members to ask: the other owners, or all members if this node stores nothing."""
        owners = self._other_owners()
        others = [member for member in self.topology.members if member.id != self._me]
        return [member for member in others if member.id in owners or not owners]

    def _other_owners(self) -> set[int]:
        shared = [entry for entry in self.topology.partitions if stores_records(entry, self._me)]
        return {owner for entry in shared for owner in entry.owners} - {self._me}

    def question(self, member: int) -> Hello:
        return Hello(
            PROTOCOL_VERSION_MIN,
            PROTOCOL_VERSION,
            ROLE_DAMAGED,
            self.topology.cluster_id,
            self._me,
            member,
            # A running node reports its damage in its own status.
            damage=self._reason if self._node is None else "",
        )

    def respond(self, hello: Hello) -> RefillResponse | None:
        """Return the response to another damaged node, or None for any other caller."""
        expected = (ROLE_DAMAGED, self.topology.cluster_id, self._me)
        if (hello.role, hello.cluster_id, hello.target) != expected:
            return None
        return RefillResponse(ROLE_DAMAGED, "has damaged files too", False, b"")

    def verdict(self, responses: dict[int, RefillResponse]) -> Verdict:
        """Judge the responses of one round, by member id."""
        known = {
            member: decode_topology(response.topology)
            for member, response in responses.items()
            if response.topology
        }
        for topology in known.values():
            if is_newer(topology, self.topology):
                self.topology = topology
        self.needs_operator = is_only_owner(self.topology, self._me)
        if self.needs_operator:
            return Verdict.WAIT
        owners = self._other_owners()
        given = {member: one for member, one in responses.items() if member in owners or not owners}
        # An owner with an older topology may have vouched for other partitions.
        current = {member for member in known if known[member].epoch == self.topology.epoch}
        are_complete = (
            bool(current) and owners <= current and all(one.is_complete for one in given.values())
        )
        damaged = [member for member, one in given.items() if one.code != INTACT]
        node = self._node
        if node is not None and owners <= current and not self._has_sources(given):
            node.had_last_replica = True
        if node is None:
            if are_complete:
                return Verdict.REFILL
        elif not are_complete or any(member < self._me for member in damaged):
            node.interrupt()
        elif node.advance(sorted(owners)):
            return Verdict.REFILL
        # If two nodes cannot use their files, those may have the only replicas of a write, and an
        # operator may be able to save them.
        self.needs_operator = not all(given[member].topology for member in damaged)
        should_replace = bool(given) and not self.needs_operator
        if node is not None and node.can_serve:
            should_replace &= not node.can_finish and owners <= given.keys()
            # Of two damaged nodes, only one may rely on the other's replica.
            current -= {member for member in damaged if member < self._me}
        if should_replace and not self._has_sources({one: responses[one] for one in current}):
            # The incomplete owners wait for this node. One with a failed store may yet recover, and
            # so may one with an older topology, if it can learn the current one from another.
            is_final = owners <= (current or known.keys())
            is_final &= all(one.complete != b"" for one in given.values())
            should_replace, self.needs_operator = False, is_final
        self._waited_rounds = self._waited_rounds + 1 if should_replace else 0
        return Verdict.REPLACE if self._waited_rounds > ROUNDS_BEFORE_REPLACING else Verdict.WAIT

    def _has_sources(self, responses: dict[int, RefillResponse]) -> bool:
        """Return whether each partition of this node has a complete replica on these members."""
        size = self.topology.ring_size  # The entries are listed region by region.
        return all(
            any(_has_replica(responses[one], at % size) for one in entry.owners if one in responses)
            for at, entry in enumerate(self.topology.partitions)
            if stores_records(entry, self._me)
        )
