"""Decides when enough members know of a table's creation or drop: a majority of the voters.

Table ids are derived from names, and a drop of an id is permanent. If two sides of a network
partition could each create a name, a drop on one side would delete the other side's table. A
creation or a drop therefore succeeds only once it is on the disks of a majority of the voters. Any
two majorities share a voter, so a later creation learns of the drop and takes the next id. For the
same reason, a table that a majority of the voters does not know has never been created
successfully, unless their disks are new (``peers/confirmation.py``).

The voters are those of the topology. There are three on different machines, however large the
cluster is, and a cluster of one or two nodes has one.
"""

from collections.abc import Container

from kvorum.errors import QuorumNotMet
from kvorum.protocol.peers.confirmation import is_majority, voters_of
from kvorum.protocol.shared_state import SharedState


class TableVoters:
    """Counts voters, and remembers the new tables that too few of them are known to have."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        # For each such table, by id, the members that are known to have it.
        self._unconfirmed: dict[bytes, set[int]] = {}

    @property
    def members(self) -> tuple[int, ...]:
        return voters_of(self._shared.ring.topology)

    @property
    def others(self) -> list[int]:
        """The voters other than this node."""
        return [one for one in self.members if one != self._shared.me]

    def are_majority(self, members: Container[int], with_me: bool = True) -> bool:
        """Return whether some members, by default with this node, are a majority of the voters."""
        voters, me = self.members, self._shared.me
        present = [voter for voter in voters if (with_me if voter == me else voter in members)]
        return is_majority(voters, present)

    @property
    def are_reachable(self) -> bool:
        """Whether a majority of the voters can be expected to respond."""
        return self.are_majority(list(filter(self._shared.env.reaches, self.others)))

    def names(self, members: Container[int]) -> str:
        """Return the names of the voters among some members, for a message."""
        ring = self._shared.ring
        found = [ring.member(voter) for voter in voters_of(ring.topology) if voter in members]
        return ", ".join(member.name for member in found if member is not None)

    def refusal(self, outcome: str, silent: Container[int] | None = None) -> QuorumNotMet:
        """Return the error for a request that lacks the ``silent`` or the unreachable voters."""
        if silent is None:
            silent = [voter for voter in self.others if not self._shared.env.reaches(voter)]
        return QuorumNotMet(
            f"{outcome}, because that needs a majority of the voters, and these do not "
            f"respond: {self.names(silent)}. Retry when they are reachable"
        )

    def doubt(self, outcome: str) -> QuorumNotMet | None:
        """Return an error if this node may lack tables or users that exist, and otherwise None."""
        if not self.are_reachable:
            return self.refusal(outcome)
        return self.refusal_of_new_disk(outcome) if self._shared.confirmation.is_blank else None

    def refusal_of_new_disk(self, outcome: str) -> QuorumNotMet:
        """Return the error for a missing table, while this node is fetching the tables."""
        return QuorumNotMet(
            f"{outcome}, because its disk is new, and it has yet to fetch the tables and users "
            "from the other nodes. Retry in a moment"
        )

    # New tables.

    def on_new_table(self, table_id: bytes) -> None:
        if not self.are_majority(()):
            self._unconfirmed[table_id] = set()

    def on_known_by(self, member: int, table_id: bytes) -> None:
        """Note that a member has a table."""
        members = self._unconfirmed.get(table_id)
        if members is not None and member not in members:
            members.add(member)
            if self.are_majority(members):
                del self._unconfirmed[table_id]

    def on_equal_tables(self, member: int) -> None:
        """Note that a member has the same tables as this node."""
        for table_id in list(self._unconfirmed):
            self.on_known_by(member, table_id)

    def is_confirmed(self, table_id: bytes) -> bool:
        """Return whether a majority has had a table, or this node had it before its start."""
        return table_id not in self._unconfirmed
