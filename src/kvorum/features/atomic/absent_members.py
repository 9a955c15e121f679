"""Lets the primary region account for all atomic writes while a minority of owners is unreachable.

Every acknowledged write is in the Raft log of a reachable owner. But an absent member may still be
a leader, and may have entries that it can commit when it returns. Both are ruled out for a log once
a reachable owner has applied an entry of its current term, and that term is not an absent member's.
From then on, an absent member can commit only after a reachable owner has entered a new term of it.

A follower whose link to the leader is broken does not learn what became of its last entries. It
asks the other owners instead, because one replica that has applied an entry is enough. A backup
reads the follower's own records, so for a backup the follower also applies those entries.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kvorum.base.durations import LAG_PROBE_INTERVAL
from kvorum.features.atomic.raft.elections import Elections
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import NO_LEADER_ID, Role
from kvorum.features.atomic.raft.log_drain import LogDrain
from kvorum.features.atomic.raft.terms import leader_of_term
from kvorum.protocol.core import Core
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.replicas.actions import MAJORITY
from kvorum.protocol.replicas.partition_state import ReplicaState
from kvorum.wire.messages.lag import AppliedQuery, AppliedResponse

# One step loads or starts an election for at most this many logs, so that requests do not stall.
LOGS_PER_STEP: Final = 32


class AbsentMembers:
    """Finds the unreachable members of this node's region, and replaces them as leaders."""

    def __init__(self, core: Core, groups: RaftGroups, elections: Elections) -> None:
        self._core = core
        self._groups = groups
        self._elections = elections

    @property
    def region_members(self) -> list[int]:
        """The ids of all members of this node's region, in ascending order."""
        ring = self._core.ring
        members = [member.id for member in ring.topology.members if member.state != "lost"]
        return sorted(member for member in members if not ring.is_remote(member))

    def find(self) -> tuple[int, ...]:
        """Return the unreachable members, or none if a partition has no majority without them."""
        core = self._core
        absent = tuple(
            member
            for member in self.region_members
            if member != core.me and not core.env.reaches(member)
        )
        for entry in core.ring.entries if absent else ():
            for owners in (entry.owners, entry.next_owners, entry.last_owners):
                if owners and 2 * sum(owner in absent for owner in owners) >= len(owners):
                    return ()
        return absent

    def reaches_any(self, members: Sequence[int]) -> bool:
        """Return whether one of the members is up, so that it must not be replaced as a leader."""
        env = self._core.env
        return any(member in env.links and env.reaches(member) for member in members)

    def terms_entered(self, members: Sequence[int]) -> int:
        """Return how often this process has entered a term of one of the members."""
        return sum(self._groups.terms_entered.get(member, 0) for member in members)

    def drain(self, absent: Sequence[int]) -> Callable[[], bool]:
        """Begin to settle all entries that exist now, here or only on an absent member.

        Return a function to poll, which says whether each of them is applied or lost for good.
        """
        ring, logs = self._core.ring, LogDrain(self._groups)
        shared = [
            partition
            for partition in (ring.partitions_of(self._core.me) if absent else ())
            if any(member in absent for member in ring.write_replicas(partition))
        ]

        env = self._core.env
        ask_at = env.now + LAG_PROBE_INTERVAL.us

        def is_done() -> bool:
            nonlocal ask_at
            shared[:] = self._replace_leaders(shared, absent)
            remaining = logs.remaining()
            if remaining and env.now >= ask_at:
                ask_at = env.now + LAG_PROBE_INTERVAL.us
                self._ask_owners(remaining, absent, logs.on_applied_elsewhere)
            return not remaining and not shared

        return is_done

    def learn_commits(self, partitions: list[int]) -> None:
        """Apply the entries that other owners have applied, in logs without a reachable leader."""
        groups = self._groups
        logs = [log for log in map(groups.loaded, partitions) if log is not None]
        cut_off = [log.partition for log in logs if groups.reachable_leader(log) == NO_LEADER_ID]
        self._ask_owners(cut_off, (), self._on_committed)

    def _on_committed(self, partition: int, index: int, term: int) -> None:
        """Apply a log up to a committed entry, if that entry has the log's last term.

        This log and the committed one are then both prefixes of the log of that term's leader.
        """
        groups, log = self._groups, self._groups.loaded(partition)
        if (
            log is not None
            and log.is_readable
            and log.is_voting
            and log.role is not Role.LEADER
            and 0 < term == log.last_term
            and groups.primary_region.is_here
            and self._core.partitions.get(partition).state == ReplicaState.SERVING
        ):
            groups.state_machine.apply(log, index)
            # This node is usually a candidate, and must remain one in case the leader is dead.
            if (candidate := log.leadership) is not None:
                candidate.commit_index = log.applied_index

    def _ask_owners(
        self,
        partitions: list[int],
        absent: Sequence[int],
        on_applied: Callable[[int, int, int], None],
    ) -> None:
        """Call ``on_applied`` with the partition, index and term of each owner's applied entry."""

        def on_result(result: AppliedResponse | NoResponse) -> None:
            if isinstance(result, AppliedResponse):  # Otherwise, the next poll asks again.
                for partition, (index, term) in result.applied.items():
                    on_applied(partition, index, term)

        core = self._core
        by_owner: dict[int, list[int]] = {}
        for partition in partitions:
            for owner in core.ring.owners(partition):
                if owner != core.me and owner not in absent and core.env.reaches(owner):
                    by_owner.setdefault(owner, []).append(partition)
        for owner, shared in by_owner.items():
            if core.peer_features.handles(owner, AppliedQuery):
                core.queries.ask(owner, AppliedQuery(0, shared), AppliedResponse, on_result)

    def on_query(self, member: int, query: AppliedQuery) -> AppliedResponse:
        logs = [self._groups.loaded(partition) for partition in query.partitions]
        applied = {
            log.partition: (log.applied_index, log.term_at(log.applied_index))
            for log in logs
            if log is not None and log.is_readable and log.is_voting
        }
        return AppliedResponse(query.query_id, applied)

    def _replace_leaders(self, partitions: list[int], absent: Sequence[int]) -> list[int]:
        """Start the next elections, and return the partitions that are not settled yet."""
        groups, remaining, steps = self._groups, [], 0
        for partition in partitions:
            if steps < LOGS_PER_STEP and groups.is_unopened(partition):
                steps += 1
                groups.open(partition)
            if not self._is_settled(partition, absent):
                remaining.append(partition)
                if steps < LOGS_PER_STEP and partition not in groups.leaders:
                    steps += 1
                    self._elections.campaign_if_leaderless(groups.open(partition))
        return remaining

    def _is_settled(self, partition: int, absent: Sequence[int]) -> bool:
        groups = self._groups
        if groups.is_unopened(partition) or groups.conditions.find(MAJORITY, partition):
            return False  # This replica may have forgotten votes and entries.
        log = groups.loaded(partition)
        if log is None or not log.term:
            return True
        return leader_of_term(log.term) not in absent and log.term_at(log.applied_index) == log.term
