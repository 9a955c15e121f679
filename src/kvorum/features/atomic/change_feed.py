"""Tells programs the changes of atomic tables, which stand in the logs of the partitions.

A program asks any node, and names the last row that it knows of each log. That node reads its own
logs, and asks an owner of each other partition. Rows are numbered alike at all owners, and only
decided ones are told, so the next question may go to another node. Nothing is kept for a program
here.

Rows stay on disk for a day after they have left the log (``features/atomic/raft/log.py``). If no owner has the next
rows any more, the program is refused: it never gets changes with a gap.

**Other histories.** The place of a program may be from before a restore, or of a cluster that was
made anew. It lies below the first rows then, so the changes behind it are gone. If a clock was far
ahead, it may also lie beyond the end. An owner cannot tell this from being late itself, so the
leader is asked whether the log has ever come so far.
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

LOOK_INTERVAL: Final = 100_000  # between two looks at all logs, while anybody waits
PATIENCE: Final = 1_000_000  # for the answers of other owners
LONGEST: Final = 5_000_000  # that a program waits at one node; it then asks again
OPEN_MAX: Final = 10_000
ANSWER_BYTES: Final = 256 << 10  # of changes in one answer, about
READ_BYTES: Final = 1 << 20  # of rows read for one answer, about; most may be of other tables
LAST_ROW: Final = 1 << 62  # No log comes so far.
ANEW: Final = (
    f"To begin anew with the oldest change: kvorum delete {PLACE_KEY} --table consumers, or start "
    "once with --anew (in Python anew=True)"
)
OTHER_HISTORY: Final = (
    "this place is of another cluster, or from before a restore, so the changes behind it are gone"
)


class _Reader:
    """A program that waits for changes."""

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
        self.details: list[tuple[int, bytes]] = []  # one for each change
        # Partitions whose log no owner has read to its end yet.
        self.unread = dict.fromkeys(range(len(query.position)))
        self.awaited: dict[int, None] = {}  # members that have not answered
        self.asked_at = 0
        self.gone: dict[int, dict[int, None]] = {}  # by partition: owners that lack the rows
        self.ahead = NO_ANSWER  # a partition whose leader is asked whether it knows the place
        self.is_checked = False  # one was asked


class _Check(ClientPort):
    """The question to a leader whether its log has ever come to a place."""

    __slots__ = ("_feeds", "_reader", "_row")

    def __init__(self, feeds: "Feeds", reader: int, row: int) -> None:
        super().__init__()
        self.forwards = True  # It is not a client's request, so metrics do not count it.
        self._feeds = feeds
        self._reader = reader
        self._row = row

    def send(self, frame: bytes) -> None:
        payload = frame[LENGTH_BYTES:]
        is_known = True  # unless a leader says no
        if payload[0] == GET_OK:
            _, _, _, _, _, replicas, context = unpack_get_ok(payload, 0)
            value = Value(payload[GET_OK_HEAD_BYTES + 2 * replicas + context :])
            is_known = parse_log_key(decode_slice_read(value.data).start)[1] > self._row
        self._feeds.on_checked(self._reader, is_known)


class Feeds:
    """The programs that follow atomic tables at one node."""

    __slots__ = ("_core", "_last_number", "_looks", "_readers", "_seats")

    def __init__(self, core: Core, seats: RaftGroups) -> None:
        self._core = core
        self._seats = seats
        self._readers: dict[int, _Reader] = {}  # by this node's number of the question
        self._last_number = 0
        self._looks = False

    def on_query(self, client: ClientPort, query: ChangesQuery) -> None:
        """Take the question of a program, and answer it as soon as there is a change."""
        core = self._core
        table = core.tables.live(query.table_id)
        partitions = core.ring.partitions
        if table.resolution != Resolution.ATOMIC:
            text = f"{table.name} is no atomic table, and only those keep their changes"
            raise BadRequest(text)
        if len(query.position) not in (1, partitions):
            raise BadRequest(f"{OTHER_HISTORY}. {ANEW}")
        if len(self._readers) >= OPEN_MAX:
            raise Overloaded(f"{OPEN_MAX} programs wait here for changes: the limit")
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
        """Ask an owner of each partition for what is new."""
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
        """Return an owner in reach that may have the rows, this node if possible; 0: none."""
        core = self._core
        gone = reader.gone.get(partition, {})
        if self._seats.primary_region.owned[partition] >= 0 and core.me not in gone:
            return core.me
        for owner in core.ring.owners(partition):
            if owner != core.me and owner not in gone and core.env.reaches(owner):
                return owner
        return 0

    def on_answer(self, member: int, answer: ChangesAnswer) -> None:
        """Take what another owner has."""
        reader = self._readers.get(answer.request)
        if reader is not None and member in reader.awaited:
            del reader.awaited[member]
            self._take(answer.request, reader, member, answer)

    def _take(self, number: int, reader: _Reader, member: int, answer: ChangesAnswer) -> None:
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
        """Ask the leader for the row behind a place; a log that ends before it says where."""
        row = min(reader.position[reader.ahead], LAST_ROW)
        low, high = (log_key(reader.ahead, each) for each in (row + 1, row + 2))
        asked = get_frame(0, SLICE, reader.query.table_id, low, high, 0, DEFAULT)
        self._core.kinds[Resolution.ATOMIC].on_request(
            _Check(self, number, row), asked[LENGTH_BYTES:]
        )

    def on_checked(self, number: int, is_known: bool) -> None:
        """Refuse a program whose place the leader does not know; let others wait on."""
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
        """Answer the program if there is something to tell, or its time is over."""
        core = self._core
        for partition, gone in reader.gone.items():
            if all(owner in gone for owner in core.ring.owners(partition)):
                text = (
                    "the changes behind this place are gone: they are kept for a day, and a new or "
                    f"restored cluster has none of an earlier one. {ANEW}"
                )
                self._finish(number, refused(reader.query.request, BadRequest(text)))
                return
        is_late = core.env.now >= reader.until
        is_overdue = core.env.now >= reader.until + PATIENCE
        if min(reader.position) < 0 or reader.gone:
            if is_overdue:
                text = (
                    "no owner answers that may have the next changes of some partitions, so the "
                    "table cannot be followed"
                )
                self._finish(number, refused(reader.query.request, QuorumNotMet(text)))
        elif reader.ahead != NO_ANSWER and not is_overdue:
            return  # until the leader has said whether it knows the place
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
        """Ask again for the programs that wait."""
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
        """Answer everybody: the node stops."""
        for number, reader in list(self._readers.items()):
            problem = QuorumNotMet("this node is stopping")
            self._finish(number, refused(reader.query.request, problem))

    # Whole rows that a leader lacks.

    def on_old_rows(self, client: ClientPort, payload: bytes, key: bytes, place: int) -> None:
        """Answer the get of a slice of a log with the rows of one owner, who may not be the leader.

        ``place`` is that of the owner on the partition's list, from 1 on.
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
                client.send(refused_frame(number, OVERLOADED, str(error) or "the engine is away"))
                return
            value = record[HEAD_BYTES:]
            client.send(get_ok_frame(number, FOUND, core.me, b"", b"", 1, value))
        elif owner in (NO_LEADER_ID, core.me) or flags & FORWARDED or not core.env.reaches(owner):
            text = f"owner {place} of the partition is out of reach, or has no log of it"
            client.send(refused_frame(number, QUORUM_NOT_MET, text))
        else:
            client.in_flight += 1
            core.forwarder.forward(client, number, payload, [owner])

    # At an owner.

    def read(self, request: int, table_id: bytes, position: list[int]) -> ChangesAnswer:
        """Return the decided changes of a table behind a position, as this node has them."""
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
                continue  # Another owner may answer.
            if seat is None or not seat.last_index:
                found[partition] = GONE if row > 0 else 0
            elif row <= 0 and seat.is_new:
                found[partition] = 0  # A log with other numbers may yet take the place of this one.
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
                        row = row if row > first else GONE  # It is damaged here.
                        break
                    row += 1
                    unread -= len(encoded)
                    old_copy = previous_record_of(encoded)  # It belongs to the row's first record.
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
