"""Sets the records of stale replicas aside, and keeps them until an operator has dealt with them.

A stale replica has missed a reap round (``protocol/replicas/reap_generations.py``), so it may
contain deleted values. Its records are never served or sent to other members. But an operator may
want some of them back: ``kvorum aside`` lists the records, writes the wanted ones again as new
writes, and discards the rest. If a key is set aside a second time, the two records are merged.

After a disk has been restored from an image, all of its replicas may be stale, so the records are
moved by a background task, one partition at a time. The partition is not served meanwhile, so no
write can interfere.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from kvorum.base.overrides import override
from kvorum.errors import BadRequest, Overloaded
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, partition_range
from kvorum.model.keyspace import KEY_ASIDE, SPACE_ASIDE
from kvorum.model.records.hint import (
    PartitionKeyMismatch,
    decode_hint,
    merge_hints,
    merge_stored_records,
)
from kvorum.model.records.record import record_digest
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.protocol.background.scheduler import BYTES_SHIFT, RECORD_RECEIVED, Task
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.replicas.scanner import ROWS_MAX, Scanner
from kvorum.protocol.timers import RETRY_PAUSE_US, Timer
from kvorum.storage.engine import EngineFailed
from kvorum.wire.codec import encode
from kvorum.wire.messages.stale_copies import (
    ASIDE_PAGE_MAX,
    AsideAnswer,
    AsideDiscard,
    AsideDiscarded,
    AsideQuery,
    CopyAside,
    StaleCopyRequest,
)

# Maximum size in bytes of one page in a listing of stale records. A page always has at least
# one record.
PAGE_BYTES_MAX: Final = 256 << 10


class StaleCopies(Task):
    """Sets aside the records of stale replicas, and serves them to operators."""

    def __init__(self, core: Core, on_start_over: Callable[[int], None]) -> None:
        self._core = core
        self._on_start_over = on_start_over  # Receives the partition of a stale replica.
        self._store = core.store
        # For each partition whose records are being set aside, the ``_move`` generator that does
        # the work.
        self._moving: dict[int, Iterator[int]] = {}
        # How much work the current step may do, in units of the background budget (about one
        # microsecond each).
        self._allowance = 0
        # While this timer runs, the work is paused because the disk or the storage engine failed.
        self._retry_timer = Timer(core.timers, lambda: core.background.wake(self))
        # Number of records and hints that were set aside because their replica was stale,
        # including those from before the last restart.
        self.count = int.from_bytes(core.store.get(KEY_ASIDE) or b"", "big")

    # Setting aside the records of stale replicas.

    def begin(self, partition: int, generation: int, dropped: int) -> None:
        """Start setting aside the records of a partition whose replica is stale.

        Afterwards the empty replica continues under the reap generation ``generation``.
        """
        core = self._core
        self._start_over(partition)
        known = core.reap_generations.known(partition)
        core.env.report("copy_set_aside", partition=partition, generation=known, dropped=dropped)
        self._moving[partition] = self._move(partition, generation, dropped)
        core.background.wake(self)

    def _start_over(self, partition: int) -> None:
        """Tell the other components to disregard the previous contents of a stale replica."""
        self._core.catch_up.clear_complete_flag(partition)
        self._on_start_over(partition)
        for feature in self._core.features:
            feature.on_data_lost([partition])

    def end(self, partition: int) -> None:
        """Stop setting aside a partition's records, because the partition has left this node."""
        self._moving.pop(partition, None)

    @override
    def work_for(self, allowance: int) -> int:
        if not self._moving or self._retry_timer.is_running:
            return 0
        self._allowance = allowance
        return next(next(iter(self._moving.values())))

    def _move(self, partition: int, generation: int, dropped: int) -> Iterator[int]:
        """Set aside a stale partition's records, then its hints. Yields the cost of each step."""
        core = self._core
        for space in (SPACE_RECORDS, SPACE_HINTS):
            bounds = partition_range(partition, core.ring.shift, space)
            scanner = Scanner(self._store, *bounds)
            while (rows := self._read(scanner)) != []:
                yield self._pause() if rows is None else self._move_rows(space, rows)
                while not scanner.prefetch():
                    yield self._allowance
            # Delete whatever is left in the key range. All readable records have been set aside,
            # so only damaged ones remain.
            self._store.drop_range(*bounds)
        del self._moving[partition]
        core.env.counters.partitions_set_aside += 1
        # The replica is now empty, so it must fetch all records from the other owners.
        self._start_over(partition)
        core.reap_generations.enter(partition, generation, dropped)
        yield 1

    def _read(self, scanner: Scanner) -> list[tuple[bytes, bytes]] | None:
        """Return the next rows, or None if the disk or the storage engine is failing."""
        if self._store.writable:
            with suppress(EngineFailed):
                return scanner.read(min(self._allowance // RECORD_RECEIVED + 1, ROWS_MAX))
        return None

    def _pause(self) -> int:
        self._retry_timer.start(RETRY_PAUSE_US)
        return 0

    def _move_rows(self, space: bytes, rows: list[tuple[bytes, bytes]]) -> int:
        """Set aside some records or hints of a stale replica, and return the cost."""
        self.set_aside(rows)
        cost = 0
        for key, held in rows:
            cost += RECORD_RECEIVED + (len(held) >> BYTES_SHIFT)
            if space == SPACE_RECORDS:
                self._core.records.forget(key, held)
            else:
                self._core.hints.forget(SPACE_RECORDS + key[1:])
        self._core.env.counters.records_set_aside += len(rows)
        return cost

    def set_aside(self, rows: list[tuple[bytes, bytes]]) -> None:
        """Store copies of these stale records or hints. The caller removes the originals."""
        for key, held in rows:
            before = self._store.get(SPACE_ASIDE + key)
            self._store.put(SPACE_ASIDE + key, _merge_stale(key, before, held) if before else held)
            self.count += before is None
        self._store_count()

    def discard_superseded(self) -> None:
        """Discard the set-aside records whose writes the current records contain."""
        store, count = self._store, self.count
        scanner = Scanner(store, SPACE_ASIDE + SPACE_RECORDS, SPACE_ASIDE + SPACE_HINTS)
        with suppress(EngineFailed):
            while store.writable and not scanner.done:
                for key, held in scanner.read(ROWS_MAX):
                    current = store.get(key[len(SPACE_ASIDE) :])
                    if current and _merge_stale(SPACE_RECORDS, current, held) == current:
                        store.delete(key)
                        self.count -= 1
        if self.count < count:
            self._store_count()

    def _store_count(self) -> None:
        self._store.put(KEY_ASIDE, self.count.to_bytes(8, "big"))

    # Client requests.

    def on_request(self, client: ClientChannel, request: StaleCopyRequest) -> None:
        """Handle a request to list or discard the records set aside from stale replicas."""
        if isinstance(request, AsideQuery):
            self._on_query(client, request)
        else:
            self._on_discard(client, request)

    def _on_query(self, client: ClientChannel, query: AsideQuery) -> None:
        if not 1 <= query.limit <= ASIDE_PAGE_MAX:
            raise BadRequest(
                f"the limit must be between 1 and {ASIDE_PAGE_MAX}, but it is {query.limit}"
            )
        end = bytes((SPACE_ASIDE[0] + 1,))
        try:
            rows = self._store.scan(SPACE_ASIDE + query.start, end, query.limit)
        except EngineFailed as error:
            raise Overloaded(
                f"the storage engine cannot read the records that were set aside as stale: {error}"
            ) from None
        copies: list[CopyAside] = []
        size = 0
        for key, held in rows:
            copies.append(_as_message(key[len(SPACE_ASIDE) :], held))
            size += len(held)
            if size > PAGE_BYTES_MAX:
                break
        client.send(encode(AsideAnswer(query.request, copies)))

    def _on_discard(self, client: ClientChannel, request: AsideDiscard) -> None:
        store, count = self._store, len(request.copies)
        if count > ASIDE_PAGE_MAX:
            raise BadRequest(
                f"at most {ASIDE_PAGE_MAX} set-aside records can be discarded at once, not {count}"
            )
        self._core.tables.check_writable()
        discarded = 0
        for key, digest in request.copies:
            held = store.get(SPACE_ASIDE + key)
            if held and record_digest(_as_message(key, held).record) == digest:
                store.delete(SPACE_ASIDE + key)
                discarded += 1
        if discarded:
            self.count -= discarded
            self._store_count()
        if request.accepts_loss and not self.count:
            self._core.records.lost_leaves.clear()
        client.send(encode(AsideDiscarded(request.request, discarded)))


def _merge_stale(key: bytes, before: bytes, held: bytes) -> bytes:
    """Merge two stale records, or two stale hints, of the same key."""
    try:
        if key[:1] == SPACE_RECORDS:
            return merge_stored_records(before, held)
        return merge_hints(decode_hint(before), decode_hint(held)).encode()
    except PartitionKeyMismatch:
        # The two records cannot be merged, because one of them is damaged. Keep the one that is
        # being set aside now.
        return held


def _as_message(key: bytes, held: bytes) -> CopyAside:
    """Convert a stale record or hint to the message that is sent to clients."""
    if key[:1] != SPACE_HINTS:
        return CopyAside(key, partition_key_of(held), record_of(held))
    hint = decode_hint(held)
    return CopyAside(key, partition_key_of(hint.copy), record_of(hint.copy), [*hint.owners])
