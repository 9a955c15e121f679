"""The change feed: serves the changes of atomic tables from the Raft logs to consumers.

A consumer sends its *position*, which is the last index that it has seen in each partition's log,
to any node. That node reads its own logs, and queries one owner of each other partition. An index
means the same on all owners, and only committed entries are returned, so the consumer can send its
next request to a different node. Nodes keep no state for a consumer between requests.

Entries stay on disk for a day after they are compacted (``raft/retention.py``). If no owner has the
next entries any more, the request is refused, so a consumer never receives changes with a gap.

**Positions from another history.** A position may date from before a restore, or come from a
cluster that was recreated since. It then lies before the first entries of the logs, and is refused
like an expired position. If a clock was far ahead, it may instead lie beyond the end of a log. An
owner cannot distinguish that case from its own replication lag, so the leader is asked whether the
log has ever reached the position.
"""

from typing import Final

from kvorum.errors import OVERLOADED, QUORUM_NOT_MET, BadRequest, Overloaded, QuorumNotMet
from kvorum.features.atomic.leader_scan import scan_log
from kvorum.features.atomic.mutations import index_of
from kvorum.features.atomic.raft.entry import (
    EXPIRED,
    changes_of,
    log_key,
    parse_log_key,
    previous_record_of,
    term_and_time,
)
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import NO_LEADER_ID
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET
from kvorum.model.quorum import Resolution
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_offset
from kvorum.overrides import override
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, begin_request, refused
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import (
    DEFAULT,
    FORWARDED,
    FOUND,
    GET_HEAD_BYTES,
    GET_OK_HEAD_BYTES,
    LEADER_SCAN,
    get_frame,
    get_ok_frame,
    refused_frame,
    unpack_get,
    unpack_get_ok,
)
from kvorum.wire.codec import encode
from kvorum.wire.framing import GET_OK, LENGTH_BYTES
from kvorum.wire.messages.changes import (
    GONE,
    NO_ANSWER,
    NOW,
    OLDEST,
    PLACE_KEY,
    Change,
    ChangesAnswer,
    ChangesQuery,
)
from kvorum.wire.scan_result import decode_scan_result

# The interval at which the logs are polled while a consumer is waiting.
POLL_INTERVAL_US: Final = 100_000
OWNER_TIMEOUT_US: Final = 1_000_000  # How long to wait for the responses of other owners.
# The longest time for which a request waits for changes. The consumer then sends a new one.
WAIT_MAX_US: Final = 5_000_000
WAITING_REQUESTS_MAX: Final = 10_000
RESPONSE_BYTES: Final = (
    256 << 10
)  # The approximate limit on the size of the changes in one response.
# The approximate limit on the bytes of Raft log entries that are read for one response. A log is
# shared by all atomic tables, so most entries may be irrelevant to the consumer.
READ_BYTES: Final = 1 << 20
UNREACHABLE_INDEX: Final = 1 << 62  # An index that no log ever reaches.
RESTART_ADVICE: Final = (
    "To restart from the oldest available change, start the consumer once with --anew (in "
    f"Python, anew=True), or delete its saved position with: kvorum delete {PLACE_KEY} --table "
    "consumers"
)
OTHER_HISTORY: Final = (
    "the change feed cannot continue from this position, because it comes from another cluster "
    "or from before a restore"
)


class _FeedRequest:
    """A consumer's request that is waiting for changes."""

    __slots__ = (
        "awaited",
        "changes",
        "deadline",
        "details",
        "has_asked_leader",
        "owners_without_entries",
        "position",
        "queried_at",
        "query",
        "request",
        "unread",
        "verifying_partition",
    )  # fmt: skip

    def __init__(self, request: OpenRequest, query: ChangesQuery, deadline: int) -> None:
        self.request = request
        self.query = query
        self.position = query.position
        self.deadline = deadline
        self.changes: list[Change] = []
        # For each item of ``changes``, its Raft log index and the record that the change overwrote.
        self.details: list[tuple[int, bytes]] = []
        # The partitions whose Raft log this request has not read to the end yet.
        self.unread = dict.fromkeys(range(len(query.position)))
        # The members that have been asked for changes and have not responded yet.
        self.awaited: dict[int, None] = {}
        self.queried_at = 0
        # For each partition, the owners that have already deleted the log entries that the consumer
        # needs next.
        self.owners_without_entries: dict[int, dict[int, None]] = {}
        # The partition whose leader is being asked whether its log has ever reached the consumer's
        # position, or ``NO_ANSWER`` if no leader is being asked.
        self.verifying_partition = NO_ANSWER
        # Whether a Raft leader has been asked to verify the consumer's position. Each request asks
        # at most once.
        self.has_asked_leader = False


class _PositionCheck(ClientChannel):
    """Receives a leader's response about whether its log has reached a consumer's position."""

    __slots__ = ("_feeds", "_index", "_request_number")

    def __init__(self, feeds: "ChangeFeeds", waiter: int, index: int) -> None:
        super().__init__()
        # Mark the query to the leader as forwarded, so that the metrics do not count the query as a
        # client's request.
        self.forwards = True
        self._feeds = feeds
        self._request_number = waiter
        self._index = index

    @override
    def send(self, frame: bytes) -> None:
        payload = frame[LENGTH_BYTES:]
        # The consumer's position counts as valid unless the leader reports that its log ends before
        # that position.
        is_known = True
        if payload[0] == GET_OK:
            _, _, _, _, _, replicas, context = unpack_get_ok(payload, 0)
            value = Value(payload[GET_OK_HEAD_BYTES + 2 * replicas + context :])
            is_known = parse_log_key(decode_scan_result(value.data).start)[1] > self._index
        self._feeds.on_position_verified(self._request_number, is_known)


class ChangeFeeds:
    """Serves the change feed requests that one node in the primary region receives."""

    __slots__ = ("_core", "_groups", "_is_polling", "_last_number", "_waiters", "requests")

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        self.requests = OpenRequests(core, "a change feed")
        # The waiting requests, by a request number that this node assigns.
        self._waiters: dict[int, _FeedRequest] = {}
        self._last_number = 0
        self._is_polling = False

    def on_query(self, client: ClientChannel, query: ChangesQuery) -> None:
        """Accept a consumer's request, and respond as soon as there is a change."""
        core = self._core
        table = core.tables.live(query.table_id)
        partitions = core.ring.partitions
        if table.resolution != Resolution.ATOMIC:
            text = f"table {table.name} has no change feed, because it is not an atomic table"
            raise BadRequest(text)
        if len(query.position) not in (1, partitions):
            raise BadRequest(f"{OTHER_HISTORY}. {RESTART_ADVICE}")
        if len(self._waiters) >= WAITING_REQUESTS_MAX:
            raise Overloaded(
                f"this node has reached its limit of {WAITING_REQUESTS_MAX} waiting change feed "
                "requests; try again later"
            )
        if len(query.position) < partitions:
            query.position = query.position * partitions
        deadline = core.env.now + min(query.wait_ms * 1000, WAIT_MAX_US)
        self._last_number += 1
        with self.requests.admit(client, query.request) as request:
            self._waiters[self._last_number] = waiter = _FeedRequest(request, query, deadline)
            self._query_owners(self._last_number, waiter)
        if not self._is_polling:
            self._is_polling = True
            core.timers.at(core.env.now + POLL_INTERVAL_US, self._poll)

    def _query_owners(self, number: int, waiter: _FeedRequest) -> None:
        """Query one owner of each partition for new changes."""
        core = self._core
        positions_by_owner: dict[int, list[int]] = {}
        for partition, index in enumerate(waiter.position):
            owner = self._owner_for(partition, waiter)
            if owner is not None:
                empty_position = [NO_ANSWER] * len(waiter.position)
                positions_by_owner.setdefault(owner, empty_position)[partition] = index
        waiter.queried_at = core.env.now
        local_position = positions_by_owner.pop(core.me, None)
        waiter.awaited = {
            member: None
            for member, position in positions_by_owner.items()
            if core.env.send(member, ChangesQuery(number, waiter.query.table_id, position))
        }
        if local_position is not None:
            self._merge_response(
                number, waiter, core.me, self.read(number, waiter.query.table_id, local_position)
            )
        elif not waiter.awaited:
            self._respond_if_ready(number, waiter)

    def _owner_for(self, partition: int, waiter: _FeedRequest) -> int | None:
        """Return a reachable owner that may have the log entries that the consumer needs next.

        This node is preferred. Return None if there is no such owner.
        """
        core = self._core
        gone = waiter.owners_without_entries.get(partition, {})
        if self._groups.primary_region.owns(partition) and core.me not in gone:
            return core.me
        for owner in core.ring.owners(partition):
            if owner != core.me and owner not in gone and core.env.reaches(owner):
                return owner
        return None

    def on_response(self, member: int, response: ChangesAnswer) -> None:
        """Handle another owner's response."""
        waiter = self._waiters.get(response.request)
        if waiter is not None and member in waiter.awaited:
            del waiter.awaited[member]
            with waiter.request:
                self._merge_response(response.request, waiter, member, response)

    def _merge_response(
        self, number: int, waiter: _FeedRequest, member: int, response: ChangesAnswer
    ) -> None:
        """Merge one owner's changes and positions into a waiting request."""
        position = waiter.position = waiter.position[:]
        for partition, index in enumerate(response.position):
            if index == GONE:
                waiter.owners_without_entries.setdefault(partition, {})[member] = None
            elif index != NO_ANSWER:
                waiter.owners_without_entries.pop(partition, None)
                position[partition] = index
                waiter.unread.pop(partition, None)
        waiter.unread.update(dict.fromkeys(response.unread))
        waiter.changes += response.changes
        waiter.details += response.all_details()
        if response.ahead and not waiter.has_asked_leader:
            waiter.has_asked_leader = True
            waiter.verifying_partition = response.ahead[0]
            self._verify_position(number, waiter)
        if not waiter.awaited and number in self._waiters:
            self._respond_if_ready(number, waiter)

    def _verify_position(self, number: int, waiter: _FeedRequest) -> None:
        """Ask the leader whether its log has reached the consumer's position.

        The query requests the entry after the position. If the log is shorter, the leader reports
        where it ends.
        """
        index = min(waiter.position[waiter.verifying_partition], UNREACHABLE_INDEX)
        low, high = (log_key(waiter.verifying_partition, bound) for bound in (index + 1, index + 2))
        frame = get_frame(0, LEADER_SCAN, waiter.query.table_id, low, high, 0, DEFAULT)
        self._core.kinds[Resolution.ATOMIC].on_request(
            _PositionCheck(self, number, index), frame[LENGTH_BYTES:]
        )

    def on_position_verified(self, number: int, is_known: bool) -> None:
        """Refuse the request if the leader's log has never reached the consumer's position."""
        waiter = self._waiters.get(number)
        if waiter is None:
            return
        waiter.verifying_partition = NO_ANSWER
        with waiter.request:
            if not is_known:
                error_response = BadRequest(f"{OTHER_HISTORY}. {RESTART_ADVICE}")
                self._finish(number, refused(waiter.query.request, error_response))
            elif not waiter.awaited:
                self._respond_if_ready(number, waiter)

    def _respond_if_ready(self, number: int, waiter: _FeedRequest) -> None:
        """Respond to the consumer if there are changes or an error, or if the wait has ended."""
        core = self._core
        for partition, gone in waiter.owners_without_entries.items():
            if all(owner in gone for owner in core.ring.owners(partition)):
                text = (
                    "the changes after this position are no longer available. Changes are kept "
                    "for a day, and a new or restored cluster has no changes from before it was "
                    f"created. {RESTART_ADVICE}"
                )
                self._finish(number, refused(waiter.query.request, BadRequest(text)))
                return
        is_late = core.env.now >= waiter.deadline
        is_overdue = core.env.now >= waiter.deadline + OWNER_TIMEOUT_US
        if min(waiter.position) < 0 or waiter.owners_without_entries:
            if is_overdue:
                text = (
                    "the change feed is unavailable, because for some partitions, none of the "
                    "replicas that may have the next changes is responding; try again later"
                )
                self._finish(number, refused(waiter.query.request, QuorumNotMet(text)))
        elif waiter.verifying_partition != NO_ANSWER and not is_overdue:
            return  # Wait until the leader has verified the position.
        elif waiter.changes or is_late:
            response = ChangesAnswer(
                waiter.query.request,
                waiter.position,
                waiter.changes,
                details=waiter.details,
                unread=list(waiter.unread),
            )
            self._finish(number, encode(response))

    def _finish(self, number: int, frame: bytes) -> None:
        self._waiters.pop(number).request.respond(frame)

    def _poll(self) -> None:
        """Query the owners again for every waiting request."""
        now = self._core.env.now
        for number, waiter in list(self._waiters.items()):
            with waiter.request:
                if not waiter.request.is_awaited:
                    waiter.request.abandon()
                    self._waiters.pop(number, None)
                elif not waiter.awaited:
                    self._query_owners(number, waiter)
                elif now - waiter.queried_at >= OWNER_TIMEOUT_US:
                    waiter.awaited = {}
                    self._respond_if_ready(number, waiter)
        self._is_polling = bool(self._waiters)
        if self._is_polling:
            self._core.timers.at(now + POLL_INTERVAL_US, self._poll)

    def stop(self) -> None:
        """Refuse all waiting requests, because the node is stopping."""
        for number, waiter in list(self._waiters.items()):
            error_response = QuorumNotMet("this node is stopping")
            self._finish(number, refused(waiter.query.request, error_response))

    # Serving old log entries that the leader does not have.

    def on_owner_log_scan(
        self, client: ClientChannel, payload: bytes, key: bytes, owner_rank: int
    ) -> None:
        """Serve a scan of a log from one particular owner, which need not be the leader.

        ``owner_rank`` is the owner's position in the partition's list of owners, starting at 1.
        """
        core = self._core
        _, flags, key_length, number, _, _, _, table_id = unpack_get(payload, 0)
        owners = self._groups.primary_region.owners(core.ring.partition_of_engine_key(key))
        owner = owners[owner_rank - 1] if owner_rank <= len(owners) else NO_LEADER_ID
        log = self._groups.find(core.ring.partition_of_engine_key(key))
        if owner == core.me and log is not None and log.is_readable:
            at = GET_HEAD_BYTES + key_length
            start, end = payload[GET_HEAD_BYTES:at], payload[at:]
            try:
                record = scan_log(core.store, log, table_id, start, end, log.applied_index)
            except EngineFailed as error:
                client.send(
                    refused_frame(
                        number, OVERLOADED, str(error) or "the storage engine is unavailable"
                    )
                )
                return
            value = record[HEAD_BYTES:]
            client.send(get_ok_frame(number, FOUND, core.me, b"", b"", 1, value))
        elif owner in (NO_LEADER_ID, core.me) or flags & FORWARDED or not core.env.reaches(owner):
            text = (
                f"the changes cannot be read from replica {owner_rank} of the partition, because "
                "that node is unreachable or does not have the partition's log of changes"
            )
            client.send(refused_frame(number, QUORUM_NOT_MET, text))
        else:
            begin_request(client)
            core.forwarder.forward(client, number, payload, [owner])

    # Reading the local logs.

    def read(self, request: int, table_id: bytes, position: list[int]) -> ChangesAnswer:
        """Return a table's committed changes after a position, from this node's logs."""
        changes: list[Change] = []
        details: list[tuple[int, bytes]] = []
        ahead: list[int] = []
        unfinished: list[int] = []
        response_bytes_left, read_bytes_left = RESPONSE_BYTES, READ_BYTES
        new_position = [NO_ANSWER] * len(position)
        for partition, index in enumerate(position[: self._core.ring.partitions]):
            if index == NO_ANSWER or not self._groups.primary_region.owns(partition):
                continue
            log = self._groups.find(partition)
            if log is not None and not log.is_readable:
                # Skip this Raft log, because this node cannot read it. Another owner of the
                # partition may be able to read its own replica of the log.
                continue
            if log is None or not log.last_index:
                new_position[partition] = GONE if index > 0 else 0
            elif index <= 0 and log.is_new:
                # Keep the consumer at position 0. This log has no committed entry yet, so a new
                # leader may still replace the whole log with one that starts at a different index.
                new_position[partition] = 0
            elif index == NOW:
                new_position[partition] = log.applied_index
            elif (
                index != OLDEST
                and index + 1 < log.first_stored_index
                and not (index == 0 and log.has_full_history)
            ):
                new_position[partition] = GONE
            elif index > log.applied_index:
                new_position[partition] = index
                ahead.append(partition)
            else:
                index = first = max(index, log.first_stored_index - 1)
                while index < log.applied_index and response_bytes_left > 0 and read_bytes_left > 0:
                    entry = log.entry_at(index + 1)
                    if not entry:
                        index = (
                            index if index > first else GONE
                        )  # The entry is damaged on this node.
                        break
                    index += 1
                    read_bytes_left -= len(entry)
                    # A log entry stores the overwritten record only for the first key that it
                    # changes.
                    previous = previous_record_of(entry)
                    for key, stored in changes_of(entry):
                        if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id:
                            time, expired = term_and_time(entry)[1], entry[1] & EXPIRED != 0
                            record_index = index_of(stored, record_offset(stored))
                            changes.append((partition, record_index, time, expired, key, stored))
                            details.append((index, previous))
                            response_bytes_left -= len(key) + len(stored) + len(previous)
                        previous = b""
                new_position[partition] = index
                if index < log.applied_index:
                    unfinished.append(partition)
        return ChangesAnswer(request, new_position, changes, ahead, details, unfinished)
