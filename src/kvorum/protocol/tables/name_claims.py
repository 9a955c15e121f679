"""Lets the voters choose which new table gets a name, before any node stores that table.

Tables of different types have different ids, and the lowest id hides the others. A stored table
spreads by gossip even if its creation has failed, so it could hide a table that is already in use.
A node therefore first *claims* the name. Each voter keeps the first claim that it receives, until
it knows a table of that name. The winner is the claim that a majority of the voters has kept. If
all voters have responded and there is no majority, the lowest id wins. Every node thus finds the
same winner, or none.

A node whose claim has lost creates the winning table, because the winner's node may have failed.

Claims are kept in memory. A table can therefore still be hidden if only a cut-off node has stored
its rival, and the voters restart before they hear of it.
"""

from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import TableSettings
from kvorum.protocol.peers.confirmation import is_majority
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.table_voters import TableVoters


def _is_open(registry: TableRegistry, claim: TableSettings) -> bool:
    """Return whether a claimed table has never existed, and no other table has its name."""
    return registry.by_id(claim.id) is None and registry.by_name(claim.name) is None


class NameClaims:
    """The claims that this node has kept as a voter."""

    def __init__(self, registry: TableRegistry) -> None:
        self._registry = registry
        self._by_name: dict[str, TableSettings] = {}

    def vote(self, claim: TableSettings) -> TableSettings | None:
        """Return the first claim for a name, or None if a known table settles the question."""
        if not _is_open(self._registry, claim):
            return None
        kept = self._by_name.get(claim.name)
        if kept is None or not _is_open(self._registry, kept):
            kept = self._by_name[claim.name] = claim
        return kept

    def on_table(self, table: TableSettings) -> None:
        if not table.dropped:
            self._by_name.pop(table.name, None)


class NameVote:
    """Counts the votes that one claim has received."""

    def __init__(
        self, shared: SharedState, voters: TableVoters, claims: NameClaims, claim: TableSettings
    ) -> None:
        self._shared = shared
        self._voters = voters
        self.claim = claim
        self._votes: dict[int, TableSettings] = {}
        if shared.me in voters.members:
            self.count(shared.me, claims.vote(claim))

    def count(self, voter: int, vote: TableSettings | None) -> bool:
        """Count a vote. Return False if the voter has missed a drop, and must be asked again."""
        if vote is None or vote.id in self._shared.registry.dropped_ids:
            return False
        self._votes[voter] = vote
        return True

    @property
    def winner(self) -> TableSettings | None:
        """The table that gets the name, or None if the votes do not decide that."""
        voters = self._voters.members
        votes = {voter: self._votes[voter] for voter in voters if voter in self._votes}
        for vote in votes.values():
            if is_majority(voters, [voter for voter in votes if votes[voter].id == vote.id]):
                return vote
        return min(votes.values(), key=lambda vote: vote.id) if len(votes) == len(voters) else None

    @property
    def is_open(self) -> bool:
        """Whether this node still knows neither the claimed table nor another one of its name."""
        return _is_open(self._shared.registry, self.claim)

    @property
    def is_decided(self) -> bool:
        return not self.is_open or self.winner is not None
