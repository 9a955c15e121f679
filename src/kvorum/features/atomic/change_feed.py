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
from kvorum.features.atomic.leader_scan import decode_slice_read, read_log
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
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort, refused
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import (
    DEFAULT,
    FORWARDED,
    FOUND,
    GET_HEAD_BYTES,
    GET_OK_HEAD_BYTES,
    SLICE,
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

# The interval at which the logs are polled while a consumer is waiting.
LOOK_INTERVAL: Final = 100_000
PATIENCE: Final = 1_000_000  # How long to wait for the responses of other owners.
# The longest time for which a request waits for changes. The consumer then sends a new one.
LONGEST: Final = 5_000_000
OPEN_MAX: Final = 10_000
ANSWER_BYTES: Final = 256 << 10  # The approximate limit on the size of the changes in one response.
# The approximate limit on the size of the entries that are read for one response. Most of them may
# belong to other tables.
READ_BYTES: Final = 1 << 20
LAST_ROW: Final = 1 << 62  # An index that no log ever reaches.
ANEW: Final = (
    "To restart from the oldest available change, start the consumer once with --anew (in "
    f"Python, anew=True), or delete its saved position with: kvorum delete {PLACE_KEY} --table "
    "consumers"
)
OTHER_HISTORY: Final = (
    "the change feed cannot continue from this position, because it comes from another cluster "
    "or from before a restore"
)


class _Reader:
    """A consumer's request that is waiting for changes."""

    __slots__ = (
        "ahead", "asked_at", "awaited", "changes", "client", "details", "gone", "is_checked",
        "position", "query", "unread", "until",
    )  # fmt: skip

    def __init__(self, client: ClientPort, query: ChangesQuery, until: int) -> None:
        self.client = client
        self.query = query
        self.position = query.position
        self.until = until
        self.changes: list[Change] = []
        # The log index and the previous record for each item of ``changes``.
        self.details: list[tuple[int, bytes]] = []
        # The partitions whose log has not been read to its end yet.
        self.unread = dict.fromkeys(range(len(query.position)))
        self.awaited: dict[int, None] = {}  # The members whose response is outstanding.
        self.asked_at = 0
        # The owners that no longer have the next entries, by partition.
        self.gone: dict[int, dict[int, None]] = {}
        # The partition whose leader is being asked to verify the position, or ``NO_ANSWER``.
        self.ahead = NO_ANSWER
        # Whether a leader has been asked. This happens at most once for each request.
        self.is_checked = False


class _Check(ClientPort):
    """Receives a leader's response to the query whether its log has reached a position."""

    __slots__ = ("_feeds", "_reader", "_row")

    def __init__(self, feeds: "Feeds", reader: int, row: int) -> None:
        super().__init__()
        self.forwards = True  # This is not a client's request, so the metrics must not count it.
        self._feeds = feeds
        self._reader = reader
        self._row = row

    def send(self, frame: bytes) -> None:
        payload = frame[LENGTH_BYTES:]
        is_known = True  # The position counts as valid unless the leader reports a shorter log.
        if payload[0] == GET_OK:
            _, _, _, _, _, replicas, context = unpack_get_ok(payload, 0)
            value = Value(payload[GET_OK_HEAD_BYTES + 2 * replicas + context :])
            is_known = parse_log_key(decode_slice_read(value.data).start)[1] > self._row
        self._feeds.on_checked(self._reader, is_known)


class Feeds:
    """Serves the change feed requests that one node in the primary region receives."""

    __slots__ = ("_core", "_last_number", "_looks", "_readers", "_seats")

    def __init__(self, core: Core, seats: RaftGroups) -> None:
        self._core = core
        self._seats = seats
        # The waiting requests, by a request number that this node assigns.
        self._readers: dict[int, _Reader] = {}
        self._last_number = 0
        self._looks = False

    def on_query(self, client: ClientPort, query: ChangesQuery) -> None:
        """Accept a consumer's request, and respond as soon as there is a change."""
        core = self._core
        table = core.tables.live(query.table_id)
        partitions = core.ring.partitions
        if table.resolution != Resolution.ATOMIC:
            text = f"table {table.name} has no change feed, because it is not an atomic table"
            raise BadRequest(text)
        if len(query.position) not in (1, partitions):
            raise BadRequest(f"{OTHER_HISTORY}. {ANEW}")
        if len(self._readers) >= OPEN_MAX:
            raise Overloaded(
                f"this node has reached its limit of {OPEN_MAX} waiting change feed requests; "
                "try again later"
            )
        if len(query.position) < partitions:
            query.position = query.position * partitions
        until = core.env.now + min(query.wait_ms * 1000, LONGEST)
        self._last_number += 1
        self._readers[self._last_number] = reader = _Reader(client, query, until)
        self._ask_owners(self._last_number, reader)
        if not self._looks:
            self._looks = True
            core.timers.at(core.env.now + LOOK_INTERVAL, self._look)

    def _ask_owners(self, number: int, reader: _Reader) -> None:
        """Query one owner of each partition for new changes."""
        core = self._core
        wanted: dict[int, list[int]] = {}
        for partition, row in enumerate(reader.position):
            owner = self._owner_for(partition, reader)
            if owner:
                nothing = [NO_ANSWER] * len(reader.position)
                wanted.setdefault(owner, nothing)[partition] = row
        reader.asked_at = core.env.now
        own = wanted.pop(core.me, None)
        reader.awaited = {
            member: None
            for member, position in wanted.items()
            if core.env.send(member, ChangesQuery(number, reader.query.table_id, position))
        }
        if own is not None:
            self._take(number, reader, core.me, self.read(number, reader.query.table_id, own))
        elif not reader.awaited:
            self._judge(number, reader)

    def _owner_for(self, partition: int, reader: _Reader) -> int:
        """Return a reachable owner that may have the next entries, or 0 if there is none.

        This node is preferred.
        """
        core = self._core
        gone = reader.gone.get(partition, {})
        if self._seats.primary_region.owned[partition] >= 0 and core.me not in gone:
            return core.me
        for owner in core.ring.owners(partition):
            if owner != core.me and owner not in gone and core.env.reaches(owner):
                return owner
        return 0

    def on_answer(self, member: int, answer: ChangesAnswer) -> None:
        """Handle another owner's response."""
        reader = self._readers.get(answer.request)
        if reader is not None and member in reader.awaited:
            del reader.awaited[member]
            self._take(answer.request, reader, member, answer)

    def _take(self, number: int, reader: _Reader, member: int, answer: ChangesAnswer) -> None:
        """Merge one owner's changes and positions into a waiting request."""
        position = reader.position = reader.position[:]
        for partition, row in enumerate(answer.position):
            if row == GONE:
                reader.gone.setdefault(partition, {})[member] = None
            elif row != NO_ANSWER:
                reader.gone.pop(partition, None)
                position[partition] = row
                reader.unread.pop(partition, None)
        reader.unread.update(dict.fromkeys(answer.unread))
        reader.changes += answer.changes
        reader.details += answer.all_details()
        if answer.ahead and not reader.is_checked:
            reader.is_checked = True
            reader.ahead = answer.ahead[0]
            self._check(number, reader)
        if not reader.awaited and number in self._readers:
            self._judge(number, reader)

    def _check(self, number: int, reader: _Reader) -> None:
        """Ask the leader for the entry after the position. A shorter log reports where it ends."""
        row = min(reader.position[reader.ahead], LAST_ROW)
        low, high = (log_key(reader.ahead, each) for each in (row + 1, row + 2))
        asked = get_frame(0, SLICE, reader.query.table_id, low, high, 0, DEFAULT)
        self._core.kinds[Resolution.ATOMIC].on_request(
            _Check(self, number, row), asked[LENGTH_BYTES:]
        )

    def on_checked(self, number: int, is_known: bool) -> None:
        """Refuse the request if the leader's log has never reached its position."""
        reader = self._readers.get(number)
        if reader is None:
            return
        reader.ahead = NO_ANSWER
        if not is_known:
            problem = BadRequest(f"{OTHER_HISTORY}. {ANEW}")
            self._finish(number, refused(reader.query.request, problem))
        elif not reader.awaited:
            self._judge(number, reader)

    def _judge(self, number: int, reader: _Reader) -> None:
        """Respond to the consumer if there are changes, an error, or the wait has ended."""
        core = self._core
        for partition, gone in reader.gone.items():
            if all(owner in gone for owner in core.ring.owners(partition)):
                text = (
                    "the changes after this position are no longer available. Changes are kept "
                    f"for a day, and a new or restored cluster has none from before. {ANEW}"
                )
                self._finish(number, refused(reader.query.request, BadRequest(text)))
                return
        is_late = core.env.now >= reader.until
        is_overdue = core.env.now >= reader.until + PATIENCE
        if min(reader.position) < 0 or reader.gone:
            if is_overdue:
                text = (
                    "the change feed is unavailable, because no owner that may have the next "
                    "changes of some partitions is responding; try again later"
                )
                self._finish(number, refused(reader.query.request, QuorumNotMet(text)))
        elif reader.ahead != NO_ANSWER and not is_overdue:
            return  # Wait until the leader has verified the position.
        elif reader.changes or is_late:
            answer = ChangesAnswer(
                reader.query.request,
                reader.position,
                reader.changes,
                details=reader.details,
                unread=list(reader.unread),
            )
            self._finish(number, encode(answer))

    def _finish(self, number: int, frame: bytes) -> None:
        reader = self._readers.pop(number)
        if not reader.client.closed:
            reader.client.send(frame)

    def _look(self) -> None:
        """Query the owners again for every waiting request."""
        now = self._core.env.now
        for number, reader in list(self._readers.items()):
            if reader.client.closed:
                del self._readers[number]
            elif not reader.awaited:
                self._ask_owners(number, reader)
            elif now - reader.asked_at >= PATIENCE:
                reader.awaited = {}
                self._judge(number, reader)
        self._looks = bool(self._readers)
        if self._looks:
            self._core.timers.at(now + LOOK_INTERVAL, self._look)

    def end(self) -> None:
        """Refuse all waiting requests, because the node is stopping."""
        for number, reader in list(self._readers.items()):
            problem = QuorumNotMet("this node is stopping")
            self._finish(number, refused(reader.query.request, problem))

    # Reading old entries that the leader lacks.

    def on_old_rows(self, client: ClientPort, payload: bytes, key: bytes, place: int) -> None:
        """Serve a scan of a log from one particular owner, which need not be the leader.

        ``owner_rank`` is the owner's position in the partition's list of owners, starting at 1.
        """
        core = self._core
        _, flags, key_length, number, _, _, _, table_id = unpack_get(payload, 0)
        owners = self._seats.primary_region.owners(core.ring.partition_of_engine_key(key))
        owner = owners[place - 1] if place <= len(owners) else NO_LEADER_ID
        seat = self._seats.find(core.ring.partition_of_engine_key(key))
        if owner == core.me and seat is not None and seat.is_readable:
            at = GET_HEAD_BYTES + key_length
            start, end = payload[GET_HEAD_BYTES:at], payload[at:]
            try:
                record = read_log(core, seat, table_id, start, end, seat.applied_index)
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
                f"owner {place} of the partition is unreachable, or does not have the "
                "partition's Raft log"
            )
            client.send(refused_frame(number, QUORUM_NOT_MET, text))
        else:
            client.in_flight += 1
            core.forwarder.forward(client, number, payload, [owner])

    # Reading the local logs.

    def read(self, request: int, table_id: bytes, position: list[int]) -> ChangesAnswer:
        """Return a table's committed changes after a position, from this node's logs."""
        changes: list[Change] = []
        details: list[tuple[int, bytes]] = []
        ahead: list[int] = []
        cut_short: list[int] = []
        room, unread = ANSWER_BYTES, READ_BYTES
        found = [NO_ANSWER] * len(position)
        for partition, row in enumerate(position[: self._core.ring.partitions]):
            if row == NO_ANSWER or self._seats.primary_region.owned[partition] < 0:
                continue
            seat = self._seats.find(partition)
            if seat is not None and not seat.is_readable:
                continue  # Another owner may be able to read its log.
            if seat is None or not seat.last_index:
                found[partition] = GONE if row > 0 else 0
            elif row <= 0 and seat.is_new:
                # Nothing is committed yet, so a log with different indexes may still replace this
                # one.
                found[partition] = 0
            elif row == NOW:
                found[partition] = seat.applied_index
            elif (
                row != OLDEST
                and row + 1 < seat.first_stored_index
                and not (row == 0 and seat.has_full_history)
            ):
                found[partition] = GONE
            elif row > seat.applied_index:
                found[partition] = row
                ahead.append(partition)
            else:
                row = first = max(row, seat.first_stored_index - 1)
                while row < seat.applied_index and room > 0 and unread > 0:
                    encoded = seat.entry_at(row + 1)
                    if not encoded:
                        row = row if row > first else GONE  # The entry is damaged on this node.
                        break
                    row += 1
                    unread -= len(encoded)
                    # The previous record belongs to the entry's first change only.
                    old_copy = previous_record_of(encoded)
                    for key, copy in changes_of(encoded):
                        if key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] == table_id:
                            time, expired = term_and_time(encoded)[1], encoded[1] & EXPIRED != 0
                            index = index_of(copy, record_offset(copy))
                            changes.append((partition, index, time, expired, key, copy))
                            details.append((row, old_copy))
                            room -= len(key) + len(copy) + len(old_copy)
                        old_copy = b""
                found[partition] = row
                if row < seat.applied_index:
                    cut_short.append(partition)
        return ChangesAnswer(request, found, changes, ahead, details, cut_short)
