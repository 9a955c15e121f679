"""Keeps the stale copies of partitions, until a person has decided about them.

A stale copy has missed a reap round (``protocol/replicas/reap_generations.py``), so it may hold deleted values.
It is never served, exchanged or sent to a member. But a person may want values from it: he can list
its records, put those that are still wanted again as new writes, and discard the rest (``kvorum
aside``). If a key becomes stale a second time, its two copies are merged.

A restored disk can hold nothing but stale copies, so they are moved aside by background work, one
partition at a time. Meanwhile the partition is not served, so no writes interfere.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from kvorum.errors import BadRequest, Overloaded
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, partition_range
from kvorum.model.keyspace import KEY_ASIDE, SPACE_ASIDE
from kvorum.model.records.hint import OtherKey, decode_hint, joined, joined_copy
from kvorum.model.records.record import record_digest
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.protocol.background_scheduler import BYTES_SHIFT, RECORD_RECEIVED, Task
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.replicas.scanner import ROWS_MAX, Walk
from kvorum.storage.engine import EngineFailed
from kvorum.wire.codec import encode
from kvorum.wire.messages.stale_copies import (
    ASIDE_PAGE_MAX,
    AsideAnswer,
    AsideDiscard,
    AsideDiscarded,
    AsideQuery,
    AsideQuestion,
    CopyAside,
)

PAGE_BYTES_MAX: Final = 256 << 10  # records on one page; a page has at least one copy
TROUBLE_PAUSE: Final = 100_000  # before the next attempt, if the disk or the engine fails


class StaleCopies(Task):
    """The stale copies of one store, and those that are being moved aside."""

    __slots__ = ("_allowance", "_core", "_moving", "_pauses", "_store", "count")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._store = core.store
        self._moving: dict[int, Iterator[int]] = {}  # by partition: ``_move``
        self._allowance = 0  # units for the present step
        self._pauses = False  # after a failure of disk or engine, until a timer fires
        # Records and hints that were moved, also by earlier runs.
        self.count = int.from_bytes(core.store.get(KEY_ASIDE) or b"", "big")

    # Moving them aside.

    def begin(self, partition: int, generation: int, dropped: int) -> None:
        """Start to move a partition's copy; ``generation`` is to be entered afterwards."""
        core = self._core
        self._start_over(partition)
        known = core.generations.known(partition)
        core.env.report("copy_set_aside", partition=partition, generation=known, dropped=dropped)
        self._moving[partition] = self._move(partition, generation, dropped)
        core.background.wake(self)

    def _start_over(self, partition: int) -> None:
        """Count on nothing that this node's copy of the partition has held."""
        self._core.catch_up.clear_complete_flag(partition)
        self._core.requests.on_stale_copy(partition)
        for part in self._core.features:
            part.on_data_lost([partition])

    def end(self, partition: int) -> None:
        """Stop to move a partition's copy: this node holds the partition no more."""
        self._moving.pop(partition, None)

    def work_for(self, allowance: int) -> int:
        if not self._moving or self._pauses:
            return 0
        self._allowance = allowance
        return next(next(iter(self._moving.values())))

    def _move(self, partition: int, generation: int, dropped: int) -> Iterator[int]:
        """Move a partition's records aside, then its hints; yield the cost of each step."""
        core = self._core
        for space in (SPACE_RECORDS, SPACE_HINTS):
            bounds = partition_range(partition, core.ring.shift, space)
            walk = Walk(self._store, *bounds)
            while (rows := self._read(walk)) != []:
                yield self._pause() if rows is None else self._move_rows(space, rows)
            self._store.drop_range(*bounds)  # damaged records
        del self._moving[partition]
        core.env.counters.partitions_set_aside += 1
        self._start_over(partition)  # It is empty now.
        core.generations.enter(partition, generation, dropped)
        yield 1

    def _read(self, walk: Walk) -> list[tuple[bytes, bytes]] | None:
        """Return the next rows, or None while the disk or the engine fails."""
        if self._store.writable:
            with suppress(EngineFailed):
                return walk.read(min(self._allowance // RECORD_RECEIVED + 1, ROWS_MAX))
        return None

    def _pause(self) -> int:
        self._pauses = True
        self._core.timers.at(self._core.env.now + TROUBLE_PAUSE, self._go_on)
        return 0

    def _go_on(self) -> None:
        self._pauses = False
        self._core.background.wake(self)

    def _move_rows(self, space: bytes, rows: list[tuple[bytes, bytes]]) -> int:
        """Move some records or hints aside; return the cost."""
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
        """Keep these records or hints; the caller removes them from where they were."""
        for key, held in rows:
            before = self._store.get(SPACE_ASIDE + key)
            self._store.put(SPACE_ASIDE + key, _both(key, before, held) if before else held)
            self.count += before is None
        self._keep_count()

    def _keep_count(self) -> None:
        self._store.put(KEY_ASIDE, self.count.to_bytes(8, "big"))

    # Requests of clients.

    def on_question(self, client: ClientPort, question: AsideQuestion) -> None:
        """Answer a client that lists or discards stale copies."""
        if isinstance(question, AsideQuery):
            self._on_query(client, question)
        else:
            self._on_discard(client, question)

    def _on_query(self, client: ClientPort, query: AsideQuery) -> None:
        if not 1 <= query.limit <= ASIDE_PAGE_MAX:
            raise BadRequest(f"limit {query.limit}: must lie between 1 and {ASIDE_PAGE_MAX}")
        end = bytes((SPACE_ASIDE[0] + 1,))
        try:
            rows = self._store.scan(SPACE_ASIDE + query.start, end, query.limit)
        except EngineFailed as error:
            raise Overloaded(f"the engine cannot read the stale copies: {error}") from None
        copies: list[CopyAside] = []
        size = 0
        for key, held in rows:
            copies.append(_as_message(key[len(SPACE_ASIDE) :], held))
            size += len(held)
            if size > PAGE_BYTES_MAX:
                break
        client.send(encode(AsideAnswer(query.request, copies)))

    def _on_discard(self, client: ClientPort, question: AsideDiscard) -> None:
        store, count = self._store, len(question.copies)
        if count > ASIDE_PAGE_MAX:
            raise BadRequest(f"{count} copies; {ASIDE_PAGE_MAX} may be discarded at once")
        self._core.tables.check_writable()
        gone = 0
        for key, digest in question.copies:
            held = store.get(SPACE_ASIDE + key)
            if held and record_digest(_as_message(key, held).record) == digest:
                store.delete(SPACE_ASIDE + key)
                gone += 1
        if gone:
            self.count -= gone
            self._keep_count()
        client.send(encode(AsideDiscarded(question.request, gone)))


def _both(key: bytes, before: bytes, held: bytes) -> bytes:
    """Return two stale records, or two stale hints, of one key merged into one."""
    try:
        if key[:1] == SPACE_RECORDS:
            return joined_copy(before, held)
        return joined(decode_hint(before), decode_hint(held)).encode()
    except OtherKey:
        return held  # One of the two is damaged; the later one is kept.


def _as_message(key: bytes, held: bytes) -> CopyAside:
    """Return a stored copy as it is sent to a client."""
    if key[:1] != SPACE_HINTS:
        return CopyAside(key, partition_key_of(held), record_of(held))
    hint = decode_hint(held)
    return CopyAside(key, partition_key_of(hint.copy), record_of(hint.copy), [*hint.owners])
