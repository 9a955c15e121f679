"""Finds the Raft logs in which a stream's consumer has unread changes, with one query per node.

A log is *quiet* if a majority of its owners have no entry of the table at or after the consumer's
position. It then has no such committed entry either, so a poll can skip the log without missing an
acknowledged write. Every other log must be read, including those about which too little is known.

The consumer's position in a quiet log advances over the committed entries of other tables.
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

    __slots__ = ("skippable", "times")

    def __init__(self, skippable: list[int], times: dict[int, int]) -> None:
        self.skippable = skippable
        self.times = times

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
    ) -> None:
        """Survey the logs from ``first`` on. ``on_done`` may run before this method returns."""
        query = LogSurveyQuery(0, table_id, self._core.ring.topology.epoch, first, positions)

        def on_responses(responses: dict[int, Any]) -> None:
            on_done(self._combine(query, list(responses.values())))

        queries = dict.fromkeys(self._quorum.members(LogSurveyQuery), query)
        self._quorum.ask(queries, LogSurveyResponse, self.on_query, on_responses)

    def _combine(self, query: LogSurveyQuery, responses: list[LogSurveyResponse]) -> LogSurvey:
        count, first = len(query.positions), query.first
        reports = [one.skippable for one in responses if len(one.skippable) == count]
        times: dict[int, int] = {}
        for response in responses:
            times.update(response.times)
        if 2 * len(reports) > self._core.ring.n and reports.count(reports[0]) == len(reports):
            return LogSurvey(reports[0], times)  # A majority of every log's owners agrees.
        primary_region = self._groups.primary_region
        skippable: list[int] = []
        for offset in range(count):
            quiet_owners = most = 0
            for report in reports:
                if report[offset] >= 0:
                    quiet_owners += 1
                    most = max(most, report[offset])
            is_quiet = 2 * quiet_owners > len(primary_region.owners(first + offset))
            skippable.append(most if is_quiet else MUST_READ)
        return LogSurvey(skippable, times)

    def on_query(self, member: int, query: LogSurveyQuery) -> LogSurveyResponse:
        """Compare the consumer's positions with this node's logs."""
        groups, table_id, first = self._groups, query.table_id, query.first
        if not self._quorum.may_respond(member, table_id, query.epoch):
            return LogSurveyResponse(query.query_id, [], {})
        skippable = [MUST_READ] * len(query.positions)
        times: dict[int, int] = {}
        size = 0
        logs = groups.reliable_logs(first, len(skippable))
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
