"""The change feed: serves the changes of atomic tables from the Raft logs to consumers.

A consumer sends its *position*, which is the last index that it has seen in each partition's log,
to any node. That node reads its own logs, and queries one owner of each other partition. An index
means the same on all owners, and only committed entries are returned, so the consumer can send its
next request to a different node. Nodes keep no state for a consumer between requests.
``change_reader.py`` reads the logs, and ``change_feed_start.py`` finds a new consumer's position.
``quiet_logs.py`` skips the owners that have nothing new.
This module responds as soon as it has read the logs, and ``waiting_feeds.py`` lets requests wait.

Entries stay on disk for a day after they are compacted (``raft/retention.py``). If no owner has the
next entries any more, the request is refused, so a consumer never receives changes with a gap.

**The end of a feed.** One owner cannot tell that there are no more changes, because it may lag or
be cut off. If a consumer would stop at an empty response (``confirms_end``), the node finds the end
of every log with a majority, as it does for a new consumer, and first reads up to there.

**Positions from another history.** A position may date from before a restore, or come from a
cluster that was recreated since. It then lies before the first entries of the logs, and is refused
like an expired position. If a clock was far ahead, it may instead lie beyond the end of a log. An
owner cannot distinguish that case from its own replication lag, so the leader is asked whether the
log has ever reached the position.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from functools import partial
from operator import lt
from typing import Final

from kvorum.base.durations import OVERTIME
from kvorum.errors import (
    OVERLOADED,
    QUORUM_NOT_MET,
    BadRequest,
    ChangesLost,
    QuorumNotMet,
    UnknownTable,
)
from kvorum.features.atomic.change_feed_start import StartSearch, ask_leader
from kvorum.features.atomic.change_reader import ChangeReader
from kvorum.features.atomic.leader_scan import CorruptRecord, scan_log
from kvorum.features.atomic.quiet_logs import QuietLogs
from kvorum.features.atomic.raft.entry import parse_log_key
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import NO_LEADER_ID
from kvorum.features.table_activity import suits_consumers
from kvorum.model.quorum import Resolution
from kvorum.model.records.record import HEAD_BYTES
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, begin_request
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.timers import RETRY_PAUSE_US, Timer
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import (
    FORWARDED,
    FOUND,
    GET_HEAD_BYTES,
    get_ok_frame,
    refused_frame,
    unpack_get,
)
from kvorum.wire.codec import encode
from kvorum.wire.messages.changes import (
    DELETE_ADVICE,
    GONE,
    NO_ANSWER,
    NOW,
    OLDEST,
    POSITION_PLACEHOLDER,
    RESTART_ADVICE,
    Change,
    ChangesAnswer,
    ChangesQuery,
)

WAITING_REQUESTS_MAX: Final = 10_000
DISCARDED: Final = (
    "the changes after this position are no longer available. Changes are kept for a day, or for "
    "less if their table fills the nodes' space for changes. They do not survive a failover, a "
    "restore, or the loss of most replicas of a partition"
)
OTHER_HISTORY: Final = (
    "the change feed cannot continue from this position, because it comes from another cluster "
    "or from before a restore or a failover"
)
UNKNOWN_END: Final = (
    "the change feed cannot tell whether there are more changes, because for some partitions, too "
    "few replicas are responding or have caught up; try again later"
)


class _PositionCheck(Enum):
    """Whether a leader has been asked if its log has reached the consumer's position."""

    NOT_ASKED = auto()
    AWAITED = auto()
    DONE = auto()  # Each request asks at most once.


class _FeedRequest:
    """A consumer's request whose changes are being read."""

    __slots__ = (
        "changes", "deadline", "details", "end", "failed_owners", "gone_starts", "has_full_page",
        "is_querying", "owners_without_entries", "position", "position_check", "query", "request",
        "unread",
    )  # fmt: skip

    def __init__(self, request: OpenRequest, query: ChangesQuery, deadline: int) -> None:
        self.request = request
        self.query = query
        self.position = query.position[:]
        self.deadline = deadline
        self.changes: list[Change] = []
        # For each item of ``changes``, its Raft log index and the record that the change overwrote.
        self.details: list[tuple[int, bytes]] = []
        # The partitions whose Raft log this request has not read to the end yet.
        self.unread = dict.fromkeys(range(len(query.position)))
        self.is_querying = False  # Whether a round of queries is waiting for responses.
        # For each partition, the owners that have already deleted the log entries that the consumer
        # needs next.
        self.owners_without_entries: dict[int, dict[int, None]] = {}
        # For each partition, the owners that did not respond or could not read their log, with the
        # latest one last. The other owners are tried first.
        self.failed_owners: dict[int, list[int]] = {}
        self.position_check = _PositionCheck.NOT_ASKED
        # The oldest positions that no owner could read, each with its partition. If a search finds
        # one again, its entry is corrupt.
        self.gone_starts: set[tuple[int, int]] = set()
        self.has_full_page = False  # Whether an owner has stopped before the end of its log.
        # The position that includes every write which was acknowledged before this request. It is
        # None until it is needed, and has ``NOW`` for each log whose end is still being sought.
        self.end: list[int] | None = None

    def note_failure(self, partition: int, member: int) -> bool:
        """Ask an owner last from now on. Return whether this is its first failure."""
        failed = self.failed_owners.setdefault(partition, [])
        is_first = member not in failed
        failed[:] = [*(other for other in failed if other != member), member]
        return is_first

    @property
    def needs_confirmation(self) -> bool:
        """Whether the consumer would take a response for the end, although changes may remain."""
        if not self.query.confirms_end or self.changes:
            return False
        if self.has_full_page and self.unread and self.position != self.query.position:
            return False  # The consumer continues from the new position.
        return self.end is None or min(self.end) < 0 or any(map(lt, self.position, self.end))

    def report_gap(self, text: str) -> None:
        if self.query.knows_changes_lost:
            self.request.refuse(ChangesLost(f"{text}. {RESTART_ADVICE}"))
        else:
            advice = f"{RESTART_ADVICE}, {DELETE_ADVICE} {POSITION_PLACEHOLDER}"
            self.request.refuse(BadRequest(f"{text}. {advice}"))


def check_capacity(requests: OpenRequests, client: ClientChannel) -> None:
    """Make room for another change feed request, or raise ``Overloaded``."""
    requests.make_room(client, WAITING_REQUESTS_MAX, "waiting change feed requests")


class ChangeFeeds:
    """Serves the change feed requests that one node in the primary region receives."""

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self._reader = ChangeReader(core, groups)
        # The open requests, including those that are waiting or being relayed.
        self.requests = OpenRequests(core, "a change feed")
        # The requests for the next retry.
        self._waiters: list[_FeedRequest] = []
        self._retry_timer = Timer(core.timers, self._retry)

    def check_table(self, table_id: bytes) -> None:
        """Raise ``Refused`` unless the table exists and has a change feed."""
        table = self._core.tables.live(table_id)
        if table.resolution != Resolution.ATOMIC:
            text = f"table {table.name} has no change feed, because it is not an atomic table"
            raise BadRequest(text)

    def serve(self, client: ClientChannel, query: ChangesQuery) -> None:
        """Respond with the changes that are available, without waiting for more."""
        self.serve_admitted(self.requests.admit(client, query.request, query.table_id), query)

    def serve_admitted(self, request: OpenRequest, query: ChangesQuery) -> None:
        """Like ``serve``, for a request that is already open."""
        core = self._core
        if len(query.position) == 1:
            query.position = query.position * core.ring.partitions
        deadline = core.env.now + OVERTIME.us
        with request:
            waiter = _FeedRequest(request, query, deadline)
            symbols = {index for index in query.position if index < 0}
            if len(query.position) != core.ring.partitions or not symbols <= {NOW, OLDEST}:
                waiter.report_gap(OTHER_HISTORY)
                return
            self._query_owners(waiter)
            self._retry_later(waiter)

    def read(
        self, request: int, table_id: bytes, position: list[int], changes_max: int = 0
    ) -> ChangesAnswer:
        """Return a table's committed changes after a position, from this node's logs."""
        return self._reader.read(request, table_id, position, changes_max)

    def _query_owners(self, waiter: _FeedRequest) -> None:
        """Start a round of queries, for the start position, for the end, or for new changes."""
        waiter.is_querying = True
        if min(waiter.position) < 0:
            self._search(waiter, waiter.position, self._on_start_searched)
        elif waiter.end is not None and min(waiter.end) < 0:
            self._search(waiter, waiter.end, self._on_end_searched)
        else:
            asked = self._assign(waiter)
            self._ask(waiter, waiter.position, asked, partial(self._on_changes, waiter, asked))

    def _search(
        self, waiter: _FeedRequest, position: list[int], on_done: Callable[[_FeedRequest], None]
    ) -> None:
        """Try to replace ``NOW`` and ``OLDEST`` in a position by log indexes."""
        search = StartSearch(
            self._core, waiter.request, waiter.query.table_id, position, partial(on_done, waiter)
        )
        self._ask(waiter, position, search.asked, search.on_responses)

    def _ask(
        self,
        waiter: _FeedRequest,
        position: list[int],
        asked: Mapping[int, Sequence[int]],
        on_done: Callable[[dict[int, ChangesAnswer]], None],
    ) -> None:
        """Query each member for its partitions in ``asked``, and pass on the responses."""
        core, table_id = self._core, waiter.query.table_id
        queries: dict[int, ChangesQuery] = {}
        for member, partitions in asked.items():
            indexes = [NO_ANSWER] * len(position)
            for partition in partitions:
                indexes[partition] = position[partition]
            queries[member] = ChangesQuery(0, table_id, indexes)
            queries[member].changes_max = waiter.query.changes_max
        responses: dict[int, ChangesAnswer] = {}
        quiet = None
        if waiter.query.may_skip and min(position) >= 0:
            quiet = QuietLogs(core, table_id, queries)
        if local := queries.pop(core.me, None):
            responses[core.me] = self.read(0, table_id, local.position, local.changes_max)
        if quiet is not None:
            responses |= quiet.recall(responses.get(core.me))

        def on_results(results: dict[int, ChangesAnswer | NoResponse]) -> None:
            for member, result in results.items():
                if isinstance(result, ChangesAnswer):
                    responses[member] = result
                    if quiet is not None:
                        quiet.keep(member, result)
            if waiter.request.is_open:
                with waiter.request:
                    on_done(responses)

        reachable = {
            member: query
            for member, query in queries.items()
            if member not in responses and core.env.reaches(member)
        }
        core.queries.ask_all(reachable, ChangesAnswer, on_results)

    def _on_start_searched(self, waiter: _FeedRequest) -> None:
        waiter.is_querying = False
        if min(waiter.position) >= 0 and waiter.request.is_open:
            self._query_owners(waiter)

    def _on_end_searched(self, waiter: _FeedRequest) -> None:
        assert waiter.end is not None
        waiter.is_querying = False
        if min(waiter.end) < 0 or not waiter.request.is_open:
            return
        if waiter.needs_confirmation:
            self._query_owners(waiter)
        else:
            self._respond_if_ready(waiter)

    def _assign(self, waiter: _FeedRequest) -> dict[int, list[int]]:
        """Choose one owner of each partition, and return the partitions by member.

        This node reads the logs that it owns, unless there is a reason to prefer another owner.
        """
        me, owns = self._core.me, self._groups.primary_region.owns
        avoided = self._awaiting_commit(waiter) if waiter.query.may_skip else set()
        for setbacks in (waiter.failed_owners, waiter.owners_without_entries):
            avoided.update([partition for partition in setbacks if me in setbacks[partition]])
        assigned: defaultdict[int, list[int]] = defaultdict(list)
        for partition in range(len(waiter.position)):
            if partition not in avoided and owns(partition):
                assigned[me].append(partition)
            elif candidates := self._candidates(partition, waiter):
                assigned[candidates[0]].append(partition)
        return assigned

    def _candidates(self, partition: int, waiter: _FeedRequest) -> list[int]:
        """Return reachable owners that may have the next log entries, with the best one first."""
        core = self._core
        gone = waiter.owners_without_entries.get(partition, ())
        failed = waiter.failed_owners.get(partition, ())
        is_here = self._groups.primary_region.owns(partition) and core.me not in gone
        owners = [
            owner
            for owner in core.ring.owners(partition)
            if (is_here if owner == core.me else owner not in gone and core.env.reaches(owner))
        ]
        if failed:
            owners.sort(key=lambda owner: failed.index(owner) if owner in failed else -1)
        return owners

    def _awaiting_commit(self, waiter: _FeedRequest) -> set[int]:
        """Return the partitions whose local log has a new change that is not applied yet.

        Their first owner, usually the leader, is asked in place of the local replica. A follower
        learns late that an entry is committed, which would delay the change.
        """
        table_id, position = waiter.query.table_id, waiter.position
        return {
            partition
            for partition, log in self._groups.logs.items()
            if log.last_index > log.applied_index
            and log.last_change_of(table_id) > max(log.applied_index, position[partition])
        }

    def _on_changes(
        self,
        waiter: _FeedRequest,
        asked: dict[int, list[int]],
        responses: dict[int, ChangesAnswer],
    ) -> None:
        """Merge the owners' changes and positions into a waiting request."""
        waiter.is_querying = False
        has_new_failure = False
        position, end, gaps = waiter.position, waiter.end, waiter.owners_without_entries
        for member, partitions in asked.items():
            reached = responses[member].position if member in responses else None
            for partition in partitions:
                index = NO_ANSWER if reached is None else reached[partition]
                if index == GONE:
                    gaps.setdefault(partition, {})[member] = None
                elif index == NO_ANSWER:
                    has_new_failure |= waiter.note_failure(partition, member)
                else:
                    if partition in gaps:
                        # Keep reading from this owner while other partitions are still searching.
                        waiter.failed_owners.setdefault(partition, []).extend(gaps.pop(partition))
                    position[partition] = index
                    waiter.unread.pop(partition, None)
                    if end is not None and index < end[partition]:
                        waiter.note_failure(partition, member)  # This owner lags.
        for response in responses.values():
            waiter.unread.update(dict.fromkeys(response.unread))
            waiter.has_full_page |= bool(response.unread)
            waiter.changes += response.changes
            waiter.details += response.details
            if response.ahead and waiter.position_check is _PositionCheck.NOT_ASKED:
                waiter.position_check = _PositionCheck.AWAITED
                self._verify_position(waiter, response.ahead[0])
        if not has_new_failure:  # Otherwise the next retry asks another owner first.
            self._respond_if_ready(waiter)

    def _verify_position(self, waiter: _FeedRequest, partition: int) -> None:
        """Refuse the request if the leader's log has never reached the consumer's position."""
        index = waiter.position[partition]

        def on_result(last_index: int | None) -> None:
            waiter.position_check = _PositionCheck.DONE
            with waiter.request:
                if last_index is not None and last_index < index:
                    waiter.report_gap(OTHER_HISTORY)
                elif not waiter.is_querying:
                    self._respond_if_ready(waiter)

        ask_leader(self._core, waiter.query.table_id, partition, NOW, on_result)

    def _respond_if_ready(self, waiter: _FeedRequest) -> None:
        """Respond to the consumer unless other owners or a leader have yet to be heard."""
        core = self._core
        if self._refuse_if_dropped(waiter):
            return
        for partition, gone in list(waiter.owners_without_entries.items()):
            if all(owner in gone for owner in core.ring.owners(partition)):
                has_begun = any(change[0] == partition for change in waiter.changes)
                start = partition, waiter.position[partition]
                is_oldest = waiter.query.position[partition] == OLDEST
                if has_begun or not is_oldest or start in waiter.gone_starts:
                    waiter.report_gap(DISCARDED)
                    return
                # The oldest changes were discarded just after they were found, so search again.
                waiter.gone_starts.add(start)
                waiter.position[partition] = OLDEST
                del waiter.owners_without_entries[partition]
        is_overdue = core.env.now >= waiter.deadline
        if min(waiter.position) < 0 or waiter.owners_without_entries:
            if is_overdue:
                text = (
                    "the change feed is unavailable, because for some partitions, too few of the "
                    "replicas that may have the next changes are responding; try again later"
                )
                waiter.request.refuse(QuorumNotMet(text))
        elif waiter.position_check is not _PositionCheck.AWAITED or is_overdue:
            if waiter.needs_confirmation:
                self._confirm_end(waiter, is_overdue)
            else:
                self._respond(waiter)

    def _confirm_end(self, waiter: _FeedRequest, is_overdue: bool) -> None:
        """Begin the search for the end, or refuse the request. The retries do everything else."""
        if is_overdue or not self._reaches_majorities():
            waiter.request.refuse(QuorumNotMet(UNKNOWN_END))
        elif waiter.end is None:
            waiter.end = [NOW] * len(waiter.position)
            self._query_owners(waiter)

    def _reaches_majorities(self) -> bool:
        core = self._core
        reachable = {core.me, *filter(core.env.reaches, core.peer_ids)}
        return all(
            2 * len(reachable.intersection(owners)) > len(owners)
            for owners in set(map(core.ring.owners, range(core.ring.partitions)))
        )

    def _respond(self, waiter: _FeedRequest) -> None:
        response = ChangesAnswer(
            waiter.query.request,
            waiter.position,
            waiter.changes,
            details=waiter.details,
            unread=list(waiter.unread),
            keep_node=suits_consumers(self._core) and not waiter.failed_owners,
        )
        end = waiter.end
        if end is not None and min(end) >= 0:
            response.unread = [one for one, at in enumerate(waiter.position) if at < end[one]]
        waiter.request.respond(encode(response))

    def _refuse_if_dropped(self, waiter: _FeedRequest) -> bool:
        try:
            self._core.tables.live(waiter.query.table_id)
        except UnknownTable as error:
            waiter.request.refuse(error)
            return True
        return False

    def _retry_later(self, waiter: _FeedRequest) -> None:
        if waiter.request.is_open:
            self._retry_timer.start_within(RETRY_PAUSE_US)
            self._waiters.append(waiter)

    def _retry(self) -> None:
        """Query the owners again for every incomplete request."""
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            with waiter.request:
                if not waiter.request.is_awaited:
                    waiter.request.abandon()
                elif self._core.env.now >= waiter.deadline:
                    self._respond_if_ready(waiter)
                elif not self._refuse_if_dropped(waiter) and not waiter.is_querying:
                    self._query_owners(waiter)
                self._retry_later(waiter)

    def stop(self) -> None:
        """Refuse all waiting requests, because the node is stopping."""
        for request in list(self.requests.open):
            request.refuse(QuorumNotMet("this node is stopping"))

    # Serving old log entries that the leader does not have.

    def on_owner_log_scan(
        self, client: ClientChannel, payload: bytes, key: bytes, owner_rank: int
    ) -> None:
        """Serve a scan of a log from one particular owner, which need not be the leader.

        ``owner_rank`` is the owner's position in the partition's list of owners, starting at 1.
        The scan is refused if that owner falls silent meanwhile, so that the caller can use the
        responses of the others. A scan from an owner that is already silent waits for it.
        """
        core = self._core
        _, flags, key_length, number, _, _, _, table_id = unpack_get(payload, 0)
        owners = self._groups.primary_region.owners(core.ring.partition_of_engine_key(key))
        owner = owners[owner_rank - 1] if owner_rank <= len(owners) else NO_LEADER_ID
        log = self._groups.find(core.ring.partition_of_engine_key(key))
        at = GET_HEAD_BYTES + key_length
        start, end = payload[GET_HEAD_BYTES:at], payload[at:]
        if (
            owner == core.me
            and log is not None
            and log.is_readable
            and not log.awaits_changes(table_id, parse_log_key(start)[1] - 1)
        ):
            try:
                record = scan_log(core.store, log, table_id, start, end, log.applied_index)
            except (EngineFailed, CorruptRecord) as error:
                client.send(
                    refused_frame(
                        number, OVERLOADED, str(error) or "this owner cannot read the log now"
                    )
                )
                return
            value = record[HEAD_BYTES:]
            client.send(get_ok_frame(number, FOUND, core.me, b"", b"", 1, value))
        elif owner in (NO_LEADER_ID, core.me) or flags & FORWARDED or not core.env.reaches(owner):
            text = (
                f"the changes cannot be read from replica {owner_rank} of the partition, because "
                "that node is unreachable or has not received the partition's changes yet"
            )
            client.send(refused_frame(number, QUORUM_NOT_MET, text))
        else:
            begin_request(client)
            forwarded = core.forwarder.forward(client, number, payload, [owner])
            if core.env.prefers(owner):
                core.forwarder.wait_only_while_preferred(forwarded, owner)
