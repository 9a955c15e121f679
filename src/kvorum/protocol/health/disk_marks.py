"""Lets members witness how far each other's disks have advanced (see ``rollbacks.py``).

A **mark** names a start of a data directory and a position in its write-ahead log that has been
synced. Once per probe interval, a node that has written something sends its mark to its peers. They
store it, and return it in every later handshake. A Raft candidate also sends its mark ahead of its
requests for votes. Nothing is added to the path of a request that has a leader or needs none.
"""

from typing import Final

import msgspec

from kvorum.model.keyspace import SPACE_MARKS
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import DiskMark
from kvorum.wire.messages.rollbacks import DiskProgress

# A mark is sent to at most this many peers at a time. In a larger cluster, the peers take turns.
WITNESSES_PER_INTERVAL: Final = 8


class _StoredMark(DiskMark):
    """A mark in the store. The marks of earlier releases lack the last field."""

    has_no_older_writes: bool = False


_decode_mark: Final = msgspec.msgpack.Decoder(_StoredMark).decode


def mark_key(member: int) -> bytes:
    """Return the engine key under which a member's mark is stored."""
    return SPACE_MARKS + member.to_bytes(2, "big")


class DiskMarks:
    """Announces this node's mark, and stores the marks of the other members."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        rows = shared.store.scan(SPACE_MARKS, SPACE_MARKS + b"\xff" * 3, 65_536)
        self._marks: dict[int, DiskMark] = {}
        # By member, the flag that came with its last mark (``older_writes.py``).
        self.has_no_older_writes: dict[int, bool] = {}
        for key, encoded in rows:
            member, row = int.from_bytes(key[-2:], "big"), _decode_mark(encoded)
            self._marks[member] = DiskMark(row.data_id, row.start_count, row.nonce, row.position)
            self.has_no_older_writes[member] = row.has_no_older_writes
        # The members whose marks are only in memory.
        self._unsaved: dict[int, None] = {}
        # The log position that was last sent to each connected witness.
        self._announced: dict[int, int] = {}
        # The position of the latest write other than a peer's mark. If storing a mark counted as
        # news, idle nodes would keep each other writing forever.
        self._news_position = 0
        # The log position up to which ``_news_position`` takes writes into account.
        self._seen_position = 0
        self._own_flag = False  # The value of ``has_no_older_writes`` that this start announces.

    def of(self, member: int) -> DiskMark | None:
        """Return the last mark that a member has sent, or None if it has sent none."""
        return self._marks.get(member)

    def on_progress(self, member: int, progress: DiskProgress) -> None:
        """Remember a member's mark."""
        self._marks[member] = progress.mark
        self.has_no_older_writes[member] = progress.has_no_older_writes
        self._unsaved[member] = None
        self._save()

    def set_has_no_older_writes(self, value: bool) -> None:
        """Change the flag that accompanies this node's marks, and store it for the next start."""
        if value != self._own_flag:
            self._own_flag = value
            self._announced = dict.fromkeys(self._announced, -1)
            self.on_progress(self._shared.me, DiskProgress(self._own_mark(), value))

    def _own_mark(self) -> DiskMark:
        store = self._shared.store
        return DiskMark(
            store.identity.data_id, store.start_count, store.nonce, store.durable_position
        )

    def on_control_open(self, member: int) -> None:
        """Make a member a witness, now that its earlier mark of this node has been checked."""
        if not self._shared.store.volatile:
            self._announced[member] = -1

    def announce(self) -> None:
        """Send this node's mark to the witnesses whose marks are the most outdated."""
        self._save()
        env, store, announced = self._shared.env, self._shared.store, self._announced
        wanted = min(self._news_position, store.durable_position)
        outdated = sorted((sent, member) for member, sent in announced.items() if sent < wanted)
        mark = self._own_mark()
        for _, member in outdated[:WITNESSES_PER_INTERVAL]:
            # Marks must not keep a connection open that exists only on demand.
            if member not in env.on_demand and env.send(member, DiskProgress(mark, self._own_flag)):
                announced[member] = mark.position
            else:
                del announced[member]

    def announce_to(self, member: int) -> None:
        """Send this node's mark to a member that has checked the earlier one, unless it has it."""
        store, announced = self._shared.store, self._announced
        if store.volatile or announced.get(member, -1) >= store.durable_position:
            return
        is_sent = self._shared.env.send(member, DiskProgress(self._own_mark(), self._own_flag))
        if is_sent and member in announced:
            announced[member] = store.durable_position

    def _save(self) -> None:
        """Write the new marks to the store, without counting these writes as news."""
        store = self._shared.store
        # Writes whose sync is postponed are no news either, because a restart repeats them.
        if store.buffer.essential_position > self._seen_position:
            self._news_position = store.buffer.essential_position
        if store.writable:
            for member in self._unsaved:
                mark = self._marks[member]
                if self.has_no_older_writes[member]:
                    mark = _StoredMark(
                        mark.data_id, mark.start_count, mark.nonce, mark.position, True
                    )
                store.put(mark_key(member), msgspec.msgpack.encode(mark))
            self._unsaved.clear()
        self._seen_position = store.position
