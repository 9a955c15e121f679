"""Polls the nodes for the ends of their write-ahead logs, and fetches the logs up to those ends.

Polls never overlap, but they do not wait for the fetching. After a burst of writes, the polls queue
up and are completed in order, so that the burst delays restore points instead of preventing them.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from kvorum.backup.continuous.batch_builder import BatchBuilder
from kvorum.backup.continuous.log_file import SINCE_ORIGIN, Batch, Checkpoint, Cursor, SavedCatalog
from kvorum.backup.continuous.logged_catalog import LoggedCatalog
from kvorum.backup.continuous.newcomers import Newcomers
from kvorum.backup.continuous.node_requests import cause_of, reconnect_now, request_to
from kvorum.backup.continuous.periods import GapCause, microseconds_of
from kvorum.backup.creation.older_writes import OlderWriteReports
from kvorum.backup.repository import Clock
from kvorum.client.ops.control_requests import ControlRequest, make_topology_request
from kvorum.client.sync_client import Client
from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.topology import Topology
from kvorum.storage.wal_replay import WalCorrupt
from kvorum.wire.messages import DiskMark
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery, NodeCatalog
from kvorum.wire.messages.backup_log import FramesAnswer, FramesQuery, LogAnswer, LogQuery, LogState
from kvorum.wire.messages.user_admin import UserAnswer, UserList

# How long a poll waits for the logs of its nodes, and for one machine that it can do without.
BACKLOG_TIMEOUT_US: Final = 60_000_000
STRAGGLER_TIMEOUT_US: Final = 2_000_000
# After a request for frames has failed, the next one gets this timeout.
SLOW_FRAMES_TIMEOUT_US: Final = 10_000_000
# How often a poll asks a member again, if partitions keep changing their owners in the meantime.
REPEATS_MAX: Final = 2


class Poll(NamedTuple):
    """A poll whose logs have been fetched. ``coverage.py`` decides whether it can be restored."""

    number: int
    began_us: int
    ended_us: int
    topology: Topology  # At least as new as that of every member in ``answers``.
    catalog: SavedCatalog
    lowest_w: dict[bytes, int]  # Of the tables whose settings were seen since the previous poll.
    lacks_settings: bool  # Whether there are records of a table that the catalog lacks.
    answers: dict[int, LogAnswer]  # Of the members whose logs were fetched up to this poll.
    unbroken_since: dict[int, int]  # For the same members, see ``Cursor``.
    absent: dict[int, GapCause]  # The other members that were polled.
    earlier_topology: Topology | None = None  # One that was chosen before the poll began.
    starting: frozenset[int] = frozenset()  # The new members that have not responded yet.
    started_after: tuple[tuple[int, int], ...] = ()  # See ``Base``.
    # The responses of all members, including those whose logs could not be fetched.
    responses: tuple[tuple[int, LogAnswer], ...] = ()
    cleared: frozenset[int] = frozenset()  # See ``creation/older_writes.py``.


# All batches of a poll, then the poll itself, then the batches of the next poll, and so on.
Fetched: TypeAlias = Iterator[Batch | Poll]


@dataclass
class _OpenPoll:
    """A poll whose logs are being fetched. Times named ``*_at`` are on the monotonic clock."""

    number: int
    began_at: int
    ended_at: int
    ended_us: int
    earlier_topology: Topology
    topology: Topology
    responses: list[tuple[int, LogAnswer]] = field(default_factory=list)
    answers: dict[int, LogAnswer] = field(default_factory=dict)
    absent: dict[int, GapCause] = field(default_factory=dict)
    catalogs: dict[int, tuple[NodeCatalog, UserAnswer]] = field(default_factory=dict)

    def exclude(self, member: int, cause: GapCause) -> None:
        if self.answers.pop(member, None) is not None:
            self.absent[member] = cause

    def outdated_members(self) -> list[int]:
        """Return the members to ask again, because they may have become owners during this poll.

        If the former owners could not apply their Raft logs, only the new owners can replace them,
        and only with a response from after the cutover.
        """
        if not any(answer.undrained for answer in self.answers.values()):
            return []
        return [
            member.id
            for member in self.topology.members
            # The ``first_epoch`` of a node without a log is always 0.
            if member.id in self.answers
            and 0 < self.answers[member.id].first_epoch < self.topology.epoch
        ]


class LogFollower:
    """Follows the logs of all nodes for one reader.

    ``poll`` and ``fetch`` are generators, which the caller must run to their end.
    """

    def __init__(
        self,
        client: Client,
        now: Clock,
        reader: bytes,
        lease_seconds: int,
        timeout_us: int,
    ) -> None:
        self._client = client
        self._now = now
        self.reader = reader
        self._lease_seconds = lease_seconds
        self._timeout_us = timeout_us
        self.next_number = 1
        self.cursors: dict[int, Cursor] = {}  # Always consistent with what has been yielded.
        self.saved: dict[int, Cursor] = {}  # The nodes may discard their logs up to these cursors.
        self.disks: dict[int, DiskMark] = {}  # The nodes compare their disks with these marks.
        self._newcomers = Newcomers()
        self._catalog = LoggedCatalog()
        self._batches = BatchBuilder(self._catalog)
        # The members that have reported their tables and users since their logs last broke.
        self._with_catalog: set[int] = set()
        # The catalog of the previous service, which applies until a member has reported one.
        self._resumed_catalog: SavedCatalog | None = None
        self._call = client.runtime.new_call()
        self._open: deque[_OpenPoll] = deque()
        self._fetches: dict[int, ControlRequest[FramesAnswer]] = {}
        self._slow: set[int] = set()  # The members whose last request for frames has failed.
        self._stragglers: list[int] = []  # The members that the last poll did not wait for.
        self._completed_at = 0
        self._last_responses: list[tuple[int, LogAnswer]] = []

    def resume(self, checkpoint: Checkpoint, catalog: SavedCatalog | None) -> None:
        self._resumed_catalog = catalog
        self.next_number = checkpoint.next_point
        self.cursors, self.saved = dict(checkpoint.cursors), checkpoint.cursors

    def forget_catalog(self) -> None:
        """Read the tables and users again, because the cluster may have lost some."""
        self._catalog = LoggedCatalog()
        self._batches = BatchBuilder(self._catalog)
        self._with_catalog.clear()

    # Polling.

    def poll(self) -> Fetched:
        """Ask all members for the ends of their logs. Earlier polls are fetched in the meantime."""
        client = self._client
        began_at = client.runtime.now()
        topology, wall_us = client.topology, microseconds_of(self._now())
        poll = _OpenPoll(self.next_number, began_at, began_at, wall_us, topology, topology)
        reconnect_now(client, self._newcomers.starting(poll.number))
        yield from self._collect_responses(poll)
        for _ in range(REPEATS_MAX):
            earlier = {member: poll.answers.pop(member) for member in poll.outdated_members()}
            if not earlier:
                break
            yield from self._collect_responses(poll)
            # A member that has left in the meantime still counts with its earlier response.
            for member, answer in earlier.items():
                if poll.answers.setdefault(member, answer) is answer:
                    poll.absent.pop(member, None)
        self._newcomers.on_poll(poll.number, began_at, poll.topology, poll.answers)
        self._open.append(poll)
        self.next_number += 1

    def _collect_responses(self, poll: _OpenPoll) -> Fetched:
        """Ask the members whose responses a poll lacks, and wait for them."""
        waiting: dict[int, list[ControlRequest[Any]]] = {}
        self._ask_remaining(poll, waiting)
        while waiting:
            yield from self._advance([request for each in waiting.values() for request in each])
            for member, each in list(waiting.items()):
                if all(request.done for request in each):
                    self._add_response(poll, member, waiting.pop(member))
            self._update_topology(poll)
            self._ask_remaining(poll, waiting)

    def _ask_remaining(
        self, poll: _OpenPoll, waiting: dict[int, list[ControlRequest[Any]]]
    ) -> None:
        """Ask the members that a poll has not asked yet, such as those that have just joined."""
        poll.topology = self._client.topology
        asked = waiting.keys() | poll.answers.keys() | poll.absent.keys()
        new = [member.id for member in poll.topology.members if member.id not in asked]
        if new:
            waiting |= {member: self._poll_requests(member) for member in new}
            requests = [request for member in new for request in waiting[member]]
            self._client.runtime.submit(requests, self._call)

    def _poll_requests(self, member: int) -> list[ControlRequest[Any]]:
        saved = self.saved[member].position if member in self.saved else None
        query = LogQuery(0, self.reader, self._lease_seconds, None, saved, self.disks.get(member))
        queries: list[tuple[Any, Any]] = [(query, LogAnswer)]
        # The catalog is read after the log has begun, so that no change falls between the two.
        if member in self.cursors and member not in self._with_catalog:
            queries.append(
                (HashesQuery(0, [], backup=self.reader, wants_catalog=True), HashesAnswer)
            )
            queries.append((UserList(0, everything=True), UserAnswer))
        return [request_to(member, *query, self._timeout_us) for query in queries]

    def _add_response(
        self, poll: _OpenPoll, member: int, requests: list[ControlRequest[Any]]
    ) -> None:
        for request in requests:
            if request.error is not None:
                poll.absent[member] = cause_of(request.error)
                return
        answer, *reports = [request.outcome() for request in requests]
        if answer.end is None:
            poll.absent[member] = GapCause.NO_LOG
            return
        poll.answers[member] = answer
        poll.responses.append((member, answer))
        if reports and reports[0].catalog is not None:
            poll.catalogs[member] = reports[0].catalog, reports[1]
        # The wait for a node that never responds adds nothing to the cut, so it does not count.
        poll.ended_at, poll.ended_us = self._client.runtime.now(), microseconds_of(self._now())

    def _update_topology(self, poll: _OpenPoll) -> None:
        """Fetch the newest topology that a member has, or else do not count that member."""
        for member, answer in list(poll.answers.items()):
            if answer.epoch > self._client.topology.epoch:
                request = make_topology_request()
                request.target, request.timeout = member, self._timeout_us
                self._client.runtime.run_many([request], True)
            if answer.epoch > self._client.topology.epoch:
                poll.exclude(member, GapCause.UNREACHABLE)

    # Fetching.

    def fetch(self, until: int | None = None) -> Fetched:
        """Fetch until all polls are complete, or until a time on the client's clock."""
        while self._open:
            yield from self._advance([])
            if until is not None and self._client.runtime.now() >= until:
                return

    def _advance(self, polling: list[ControlRequest[Any]]) -> Fetched:
        """Wait for the next response, and process all frames that have arrived."""
        yield from self._complete_polls()
        # Another thread can finish a request at any time, so count before looking at the requests.
        unfinished = self._call.open
        fetches = list(self._fetches.values())
        awaited = [request for request in polling if not request.done]
        has_news = any(request.done for request in fetches) or (polling and not awaited)
        if (awaited or self._open) and not has_news:
            self._call.enough = unfinished - 1
            self._client.runtime.wait(self._call, awaited + fetches)
        for member, request in list(self._fetches.items()):
            if request.done:
                yield from self._on_frames(member, self._fetches.pop(member))
        yield from self._complete_polls()

    def _complete_polls(self) -> Fetched:
        """Request the frames that the oldest poll lacks, and yield the polls that lack none."""
        while self._open:
            poll = self._open[0]
            behind = [member for member in poll.answers if not self._catch_up(member, poll)]
            if behind and not self._is_overdue(poll, behind):
                return
            for member in behind:
                poll.exclude(member, GapCause.LAGGING)
            self._stragglers, self._completed_at = behind, self._client.runtime.now()
            yield self._complete(self._open.popleft())

    def _catch_up(self, member: int, poll: _OpenPoll) -> bool:
        """Return whether a member's log is fetched up to a poll. If not, request more of it."""
        if member in self._fetches:
            return False
        end, cursor = poll.answers[member].end, self.cursors.get(member)
        assert end is not None
        joined_after = self._newcomers.joined_after.pop(member, None)
        if joined_after is not None and (origin := poll.answers[member].origin) is not None:
            cursor = self.cursors[member] = Cursor(origin, joined_after, SINCE_ORIGIN)
            self._with_catalog.add(member)  # The log has every table and user that the node knows.
        if cursor is None:
            self.cursors[member] = Cursor(end, poll.number, poll.number)
            poll.catalogs.pop(member, None)
        elif cursor.position == end:
            self.cursors[member] = replace(cursor, point=poll.number)
        else:
            timeout_us = SLOW_FRAMES_TIMEOUT_US if member in self._slow else self._timeout_us
            query = FramesQuery(0, cursor.position, end)
            self._fetches[member] = request_to(member, query, FramesAnswer, timeout_us)
            self._client.runtime.submit([self._fetches[member]], self._call)
        return member not in self._fetches

    def _is_overdue(self, poll: _OpenPoll, behind: list[int]) -> bool:
        now = self._client.runtime.now()
        machines = FailureDomains(poll.topology.members)
        if machines.count((*behind, *poll.absent)) > 1 or machines.count(poll.answers) <= 2:
            return now - poll.ended_at > BACKLOG_TIMEOUT_US
        # A new straggler is not blamed for the time that the poll has spent in the queue.
        is_known = not set(behind).isdisjoint(self._stragglers)
        since = poll.ended_at if is_known else max(poll.ended_at, self._completed_at)
        return now - since > STRAGGLER_TIMEOUT_US

    def _on_frames(self, member: int, request: ControlRequest[FramesAnswer]) -> Fetched:
        if request.error is not None:
            cause = cause_of(request.error)
            self._slow.add(member)
            for poll in self._open:
                poll.exclude(member, cause)
            return
        self._slow.discard(member)
        page, cursor = request.outcome(), self.cursors[member]
        if page.state is not LogState.UNBROKEN:
            self._on_break(member)
            return
        point = self._open[0].number if self._open else self.next_number
        try:
            batch = self._batches.build(page, cursor.point, point)
        except WalCorrupt:
            self._on_break(member)
            return
        self.cursors[member] = replace(cursor, position=page.next)
        if batch.records or batch.reap_notes:
            yield batch

    def _on_break(self, member: int) -> None:
        """Start a member's log afresh at its position in the newest poll.

        The older polls cannot count the member. Fetching their frames would keep the backlog at
        the end of the node's retention, where the log breaks again.
        """
        for poll in list(self._open)[:-1]:
            poll.exclude(member, GapCause.LOG_BROKEN)
        del self.cursors[member]
        self._with_catalog.discard(member)

    def _complete(self, poll: _OpenPoll) -> Poll:
        for member in list(poll.answers):
            if member in poll.catalogs:
                self._catalog.add_report(*poll.catalogs[member])
                self._with_catalog.add(member)
            elif member not in self._with_catalog:
                poll.exclude(member, GapCause.LOG_BROKEN)
        if self._with_catalog:
            self._resumed_catalog = None
        # The previous poll counts too, so that the logs have the writes which a node handed over
        # before it was cleared.
        older_writes = OlderWriteReports()
        for _, response in (*self._last_responses, *poll.responses):
            older_writes.add(response.has_no_older_writes)
        self._last_responses = poll.responses
        return Poll(
            poll.number,
            # The duration is measured on the monotonic clock, because the wall clock can jump.
            poll.ended_us - (poll.ended_at - poll.began_at),
            poll.ended_us,
            poll.topology,
            self._resumed_catalog or self._catalog.saved(),
            self._catalog.take_lowest_w(),
            self._catalog.lacks_settings,
            poll.answers,
            {member: self.cursors[member].unbroken_since for member in poll.answers},
            poll.absent,
            poll.earlier_topology,
            self._newcomers.starting(self.next_number),
            tuple(self._newcomers.started_after.items()),
            tuple(poll.responses),
            older_writes.cleared,
        )
