"""The survey in which a damaged node asks whether it may give up its files (``repair.py``).

This module turns the responses of the other owners into the facts on which ``verdict.py`` decides.

The question is a ``Hello`` with its own role, and the response is a kind of ``Reject``. A node can
therefore ask and respond without a store, and without seeming to be up.
"""

from collections.abc import Callable, Container
from typing import Final, Protocol, TypeVar

from kvorum.model.cluster.lost_regions import is_newer
from kvorum.model.cluster.topology import Member, PartitionEntry, Topology, decode_topology
from kvorum.protocol.health.verdict import Facts, Files, Reason, Verdict, decide
from kvorum.protocol.replicas.partition_state import is_set
from kvorum.storage.damage_report import Source, Sources
from kvorum.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from kvorum.wire.messages import ROLE_DAMAGED, Hello, RefillResponse, StatusAnswer

# The code of a response from a member that is neither damaged nor being refilled.
INTACT: Final = "intact"

Outcome_co = TypeVar("Outcome_co", covariant=True)


class Survey(Protocol[Outcome_co]):
    """Questions that the runtime asks in rounds, until the responses lead to an outcome."""

    @property
    def members(self) -> list[Member]:
        """The members to ask."""

    @property
    def obstacle(self) -> str:
        """The reason for waiting, or an empty string if the responses already give it."""

    def question(self, member: int) -> Hello: ...

    def respond(self, hello: Hello) -> RefillResponse | None:
        """Return the response to another damaged node, or None for any other caller."""

    def conclude(self, responses: dict[int, RefillResponse]) -> Outcome_co | None:
        """Judge the responses of one round, by member id. None calls for another round."""


def question_for(topology: Topology, me: int, member: int, damage: str = "") -> Hello:
    versions = (PROTOCOL_VERSION_MIN, PROTOCOL_VERSION)
    return Hello(*versions, ROLE_DAMAGED, topology.cluster_id, me, member, damage=damage)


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
    """A member that cannot open its files sends no bitmap."""
    return response.complete is not None and is_set(response.complete, partition)


class RunningNode(Protocol):
    """The interface through which the survey controls a node that runs on damaged files."""

    obstacle: str
    had_last_replica: bool

    @property
    def files(self) -> Files: ...

    def interrupt(self) -> None:
        """Disregard the comparisons so far, because an owner may be missing writes."""

    def advance(self, owners: list[int]) -> bool:
        """Hand the node's data to the other owners. Return whether they have all of it."""


class RefillSurvey:
    """The questions of a damaged node. The runtime delivers them in rounds."""

    def __init__(
        self,
        topology: Topology,
        me: int,
        damage: str,
        has_room: Callable[[], bool],
        node: RunningNode | None = None,
    ) -> None:
        """``has_room`` tells whether old and new files fit. ``node`` is None without a store."""
        # The newest topology that this node or a responding member knows.
        self.topology = topology
        self._me = me
        self._damage = damage
        self._has_room = has_room
        self._node = node
        self._last_chances = 0
        # The reason for the verdict of the last round.
        self.reason = Reason.NO_RESPONSE
        # After the verdict ``REFILL``, the owners that have vouched for this node's data.
        self.sources: Sources = ()

    @property
    def obstacle(self) -> str:
        """The reason why this node cannot refill, unless the owners have reported it."""
        if self.reason.needs_operator:
            return self.reason.value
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
        # A running node reports its damage in its own status.
        damage = self._damage if self._node is None else ""
        return question_for(self.topology, self._me, member, damage)

    def respond(self, hello: Hello) -> RefillResponse | None:
        """Return the response to another damaged node, or None for any other caller."""
        expected = (ROLE_DAMAGED, self.topology.cluster_id, self._me)
        if (hello.role, hello.cluster_id, hello.target) != expected:
            return None
        return RefillResponse(ROLE_DAMAGED, "has damaged files too", False, b"")

    def conclude(self, responses: dict[int, RefillResponse]) -> Verdict | None:
        """Judge the responses of one round, by member id. None means that the node must wait."""
        epochs = self._learn_topologies(responses)
        facts = self._facts(responses, epochs)
        if self._node is not None and not facts.is_only_owner:
            is_handed_over = self._hand_over(self._node, facts, responses, epochs)
            facts = facts._replace(is_handed_over=is_handed_over)
        verdict, self.reason = decide(facts)
        self._last_chances = self._last_chances + 1 if self.reason is Reason.LAST_CHANCE else 0
        if verdict is Verdict.REFILL:
            self.sources = self._sources(responses)
        return None if verdict is Verdict.WAIT else verdict

    def _learn_topologies(self, responses: dict[int, RefillResponse]) -> dict[int, int]:
        """Adopt the newest topology. Return the epoch of each member that has an open store."""
        epochs = {}
        for member, response in responses.items():
            if response.topology:
                topology = decode_topology(response.topology)
                epochs[member] = topology.epoch
                if is_newer(topology, self.topology):
                    self.topology = topology
        return epochs

    def _current(self, epochs: dict[int, int]) -> set[int]:
        """Return the members with the newest topology. Others may vouch for other partitions."""
        return {member for member, epoch in epochs.items() if epoch == self.topology.epoch}

    def _facts(self, responses: dict[int, RefillResponse], epochs: dict[int, int]) -> Facts:
        files = Files.UNUSABLE if self._node is None else self._node.files
        owners, current = self._other_owners(), self._current(epochs)
        given = {one.id: responses[one.id] for one in self.members if one.id in responses}
        damaged = {member for member, response in given.items() if response.code != INTACT}
        earlier = {member for member in damaged if member < self._me}
        # Of two damaged nodes that both serve their files, only the one with the lower id may rely
        # on the other's replica.
        reliable = current - earlier if files.are_served else current
        # An owner with an older topology can learn the current one only from another owner.
        is_each_final = owners <= (reliable or epochs.keys())
        has_failed_store = any(response.complete == b"" for response in given.values())
        all_vouch = all(response.is_complete for response in given.values())
        has_single_source = any(len(group) < 2 for group in self._sources(given))
        return Facts(
            files=files,
            is_only_owner=is_only_owner(self.topology, self._me),
            any_owner_responds=bool(given),
            all_owners_respond=owners <= given.keys(),
            all_owners_vouch=bool(current) and owners <= current and all_vouch,
            earlier_owner_is_damaged=bool(earlier),
            owner_is_unusable=not damaged <= epochs.keys(),
            has_other_replicas=self._has_replicas(responses, reliable),
            owner_may_recover=has_failed_store or not is_each_final,
            lacks_room_for_second_copy=all_vouch and has_single_source and not self._has_room(),
            last_chances=self._last_chances,
        )

    def _hand_over(
        self,
        node: RunningNode,
        facts: Facts,
        responses: dict[int, RefillResponse],
        epochs: dict[int, int],
    ) -> bool:
        """Advance or interrupt the handover. Return whether it has finished."""
        owners = self._other_owners()
        if owners <= self._current(epochs) and not self._has_replicas(responses, owners):
            node.had_last_replica = True
        if facts.may_hand_over:
            return node.advance(sorted(owners))
        node.interrupt()
        return False

    def _has_replicas(self, responses: dict[int, RefillResponse], members: Container[int]) -> bool:
        """Return whether each partition of this node has a complete replica on these members."""
        size = self.topology.ring_size  # The entries are listed region by region.
        return all(
            any(_has_replica(responses[one], at % size) for one in entry.owners if one in members)
            for at, entry in enumerate(self.topology.partitions)
            if stores_records(entry, self._me)
        )

    def _owner_groups(self) -> list[tuple[int, ...]]:
        """Return each set of members that are together the other owners of some partition."""
        shared = [entry for entry in self.topology.partitions if stores_records(entry, self._me)]
        return sorted({tuple(sorted(set(entry.owners) - {self._me})) for entry in shared})

    def _sources(self, responses: dict[int, RefillResponse]) -> Sources:
        # A member whose own files are damaged identifies no store, so it is not a source. The old
        # files are kept if a partition has no other owner.
        known = {
            member: Source(
                member, start.store_id.hex(), start.start_count, start.nonce.hex(), one.corrupt_rows
            )
            for member, one in responses.items()
            if (start := one.start) is not None
        }
        return tuple(
            tuple(known[member] for member in group if member in known)
            for group in self._owner_groups()
        )
