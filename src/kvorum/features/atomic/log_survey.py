"""Finds the Raft logs in which a stream's consumer has unread changes, with one query per node.

A log is *quiet* if a majority of its owners have no entry of the table at or after the consumer's
position. A poll skips the quiet logs, and reads all others, including those about which too little
is known. An owner reports a log only if its vote would count in an election for that log, and only
in the asking node's epoch. Its records do not matter, so it also reports while it is catching up.

**Why a quiet log has no change that was acknowledged before the survey began.** Such a change was
committed under some assignment of the partition (``features/rebalancing/transitions.py``):

- *Under the survey's assignment.* Every commit needs a majority of the owners, also during a move.
  That majority shares an owner with the majority that has reported. This owner still has the entry,
  because a replica that may have lost entries does not vote (``raft/groups.py``).
- *Under an earlier assignment.* The owners change only in a cutover, and by then every new owner
  has had the leader's entire log on disk. Later commits of the transfer have needed a majority of
  the new owners too. If an owner is declared lost instead, any majority of the remaining owners
  still includes one that has the entry. Elections rest on the same facts.
- *Under a later assignment.* Until a cutover has ended, commits need a majority of the former
  owners, which accept entries only after they have learned the new epoch. A cutover ends only when
  at most one former owner is unaware of it. Either way, too few owners remain in the survey's
  epoch to make a majority.

Future and former owners are never counted, because a commit can do without any one of them.

**Why the position never passes a change.** In a quiet log, the position advances only over entries
that a majority of the owners have applied, and have found to belong to other tables. Applied
entries are committed, and are never replaced. One owner's word is not enough, because after a
rollback of another disk, it can have applied entries that the majority has forgotten
(``raft/terms.py``).
"""

from collections.abc import Callable
from typing import Any, Final

from kvorum.features.atomic.owner_quorum import OwnerQuorum
from kvorum.features.atomic.raft.entry import term_and_time
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.protocol.core import Core
from kvorum.wire.messages.replica_reads import LogSurveyQuery, LogSurveyResponse

MUST_READ: Final = -1
# A member reads at most about this many bytes of entries to report their timestamps.
ENTRY_BYTES_MAX: Final = 4 << 20


class LogSurvey:
    """The result for consecutive logs. ``LogSurveyResponse`` describes the fields."""

    __slots__ = ("skippable", "times", "undecided")

    def __init__(self, skippable: list[int], times: dict[int, int], undecided: int = 0) -> None:
        self.skippable = skippable
        self.times = times
        # The number of logs that must be read only because reports of responsive owners are
        # missing. Another survey may find these logs quiet.
        self.undecided = undecided

    @property
    def is_quiet(self) -> bool:
        return MUST_READ not in self.skippable


class LogSurveys:
    """Sends this node's surveys, and responds to those of other members."""

    __slots__ = ("_core", "_groups", "_quorum")

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self._quorum = OwnerQuorum(core, groups)

    def survey(
        self,
        table_id: bytes,
        first: int,
        positions: list[int],
        on_done: Callable[[LogSurvey], None],
        is_repeat: bool = False,
    ) -> None:
        """Survey the logs from ``first`` on. ``on_done`` may run before this method returns.

        A repeated survey asks all responsive members, and waits longer for them.
        """
        quorum = self._quorum
        query = LogSurveyQuery(0, table_id, self._core.ring.topology.epoch, first, positions)

        def on_responses(responses: dict[int, Any]) -> None:
            on_done(self._combine(query, responses))

        members = quorum.responsive(LogSurveyQuery) if is_repeat else quorum.members(LogSurveyQuery)
        queries = dict.fromkeys(members, query)
        quorum.ask(queries, LogSurveyResponse, self.on_query, on_responses, is_repeat=is_repeat)

    def _combine(self, query: LogSurveyQuery, responses: dict[int, Any]) -> LogSurvey:
        count, first = len(query.positions), query.first
        reports: list[list[int]] = []
        times: dict[int, int] = {}
        for response in responses.values():
            times.update(response.times)
            if len(response.skippable) == count:
                reports.append(response.skippable)
        is_unanimous = 2 * len(reports) > self._core.ring.n and reports.count(reports[0]) == len(
            reports
        )
        if is_unanimous and MUST_READ not in reports[0]:
            return LogSurvey(reports[0], times)  # A majority of every log's owners agrees.
        missing = self._missing_members(query, responses)
        primary_region = self._groups.primary_region
        skippable: list[int] = []
        undecided = 0
        for offset in range(count):
            owners = primary_region.owners(first + offset)
            majority = len(owners) // 2 + 1
            quiet = [report[offset] for report in reports if report[offset] >= 0]
            if len(quiet) >= majority:
                quiet.sort()
                skippable.append(quiet[-majority])
                continue
            skippable.append(MUST_READ)
            if missing and first + offset not in times:
                awaited = [owner for owner in owners if owner in missing]
                undecided += len(quiet) + len(awaited) >= majority
        return LogSurvey(skippable, times, undecided)

    def _missing_members(self, query: LogSurveyQuery, responses: dict[int, Any]) -> list[int]:
        """Return the members that have not reported, but may do so in another survey."""
        is_dropped = self._core.registry.live(query.table_id) is None
        if is_dropped or self._groups.primary_region.is_moving:
            return []  # Every member would decline again.
        me = self._core.me
        return [
            member
            for member in self._quorum.responsive(LogSurveyQuery)
            if member not in responses or not responses[member].skippable
            if member != me or self._groups.may_report_to(me)
        ]

    def on_query(self, member: int, query: LogSurveyQuery) -> LogSurveyResponse:
        """Compare the consumer's positions with this node's logs."""
        groups, table_id, first = self._groups, query.table_id, query.first
        if not self._quorum.may_respond(member, table_id, query.epoch):
            return LogSurveyResponse(query.query_id, [], {})
        skippable = [MUST_READ] * len(query.positions)
        times: dict[int, int] = {}
        size = 0
        logs = groups.voting_logs(first, len(skippable))
        for offset, position in enumerate(query.positions):
            log = logs[offset]
            if log is None:
                continue
            if position == log.last_index + 1:
                skippable[offset] = 0
            elif log.last_change_of(table_id) < position <= log.last_index:
                skippable[offset] = max(0, log.applied_index + 1 - position)
            elif (
                log.first_stored_index <= position <= log.last_index
                and size < ENTRY_BYTES_MAX
                and not self._core.store.buffer.is_cold
                and (entry := log.entry_at(position))
            ):
                size += len(entry)
                times[first + offset] = term_and_time(entry)[1]
        return LogSurveyResponse(query.query_id, skippable, times)
