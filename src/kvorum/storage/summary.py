"""Stores a summary of all records with each flush, so that a restart need not read the records.

The **summary** consists of named sections of bytes, whose meaning only the protocol knows
(``protocol/replicas/record_summary.py``). It describes the records at one position of the
write-ahead log (WAL), usually the end of the memtable that was frozen last.

**The summary is committed before the memtable's first chunk.** A flush consists of several commits,
so a crash can leave any part of it in the engine. With this order, the engine never has a write
that is newer than the summary. Replaying the WAL up to the summary's position therefore yields
exactly the records that the summary describes. For each later entry, the store can still read the
record that the entry replaces, which is what an update of the summary needs.

**Amendments save most of those reads,** each of which can wait for the disk. After about a thousand
writes, the protocol logs the parts of the summary that they have changed. A start reads replaced
records only for the entries after the last amendment.

**A summary is valid only for the start that directly follows the one that wrote it.** It names the
nonce of its start, and every release replaces that nonce in the identity file before it writes to
the engine. So if an earlier release, which does not update the summary, has opened the store in
between, the summary is ignored. Each start commits the updated summary under its own nonce. A start
that finds the engine full writes nothing to it, and does not count.

Sections are stored in blocks, and a flush writes only the blocks that have changed.

The summary has format 1, and these keys:

    header key   00 00 "summary"
    block key    00 00 "summary/", section name, u32 BE offset in the section

The header is the msgpack array ``[format, nonce, log position, sections, digest]``. ``sections``
lists the name and length of each section, and ``digest`` is the 64-bit XXH3 hash of their contents
in that order. A section is stored in blocks of 1,024 bytes, the last of which may be shorter. A
block that contains only zeros is not stored.

A node ignores the summary and recomputes it from the records in each of these cases:

- The header's nonce is not the one in ``identity``, apart from starts with a full engine, or the
  engine has recorded a later start than ``identity``. Every start replaces the nonce, so this
  detects a start of an earlier release, which leaves the summary unchanged.
- The format is unknown.
- A checksum or the digest is wrong, or the write-ahead log ends before the summary's position. This
  also counts as damage.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_64

from kvorum.model.key_hashing import TABLE_ID_BYTES, table_id_of
from kvorum.model.keyspace import KEY_AMENDMENT, KEY_SUMMARY, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import SCAN_BYTES, Commit, Engine, EngineFailed, EngineFull, Ranges, Rows
from kvorum.storage.expected_rows import SECTION, ExpectedRows
from kvorum.storage.wal_replay import DROP, DROP_TABLE_RANGE, PUT
from kvorum.storage.write_buffer import WriteBuffer, add_checksum, strip_checksum

FORMAT: Final = 1
# Smaller blocks would reduce the bytes that a small flush writes, but would add rows to a large
# flush, which changes nearly all blocks.
BLOCK_BYTES: Final = 1024
# The header and all blocks have keys from ``KEY_SUMMARY`` up to this key.
BEYOND_SUMMARY: Final = KEY_SUMMARY + b"\xff"
SCAN_ROWS: Final = 1024
# The replaced records of this many entries are read together.
READ_AHEAD_ENTRIES: Final = 65_536
_ZEROS: Final = bytes(BLOCK_BYTES)

# The sections by name. A summary without sections describes a store without records.
Summary = dict[bytes, bytes]


class RecordChange(NamedTuple):
    """A put or delete of a record. None means no record, and ``b""`` an unreadable record."""

    key: bytes
    old: bytes | None
    new: bytes | None


class RangeDrop(NamedTuple):
    """The removal of all records with ``lo <= key < hi``."""

    lo: bytes
    hi: bytes


class UnknownChange(NamedTuple):
    """The removal of unreadable records somewhere in the range ``lo <= key < hi``."""

    lo: bytes
    hi: bytes


class Amendment(NamedTuple):
    """Puts and deletes of records, and the logged value that describes their effect."""

    keys: list[bytes]
    content: bytes


Changes = Iterator[RecordChange | RangeDrop | UnknownChange | Amendment]
# A function that applies changes to a summary, and returns None if the result is unknown.
UpdateSummary = Callable[[Summary, Changes], Summary | None]


class _Header(msgspec.Struct, array_like=True):
    format: int
    nonce: bytes  # The nonce of the start that wrote the summary.
    position: int
    sections: list[tuple[bytes, int]]  # The name and length of each section.
    digest: int  # A hash of all sections, which reveals a missing or outdated block.


class SummaryWriter:
    """Turns each new summary into a commit that contains only the changed blocks."""

    def __init__(self, nonce: bytes, stored: Summary | None) -> None:
        """``stored`` is the summary in the engine, or None if the engine has no valid one."""
        self._nonce = nonce
        self._position = 0  # The WAL position of the last summary of this start.
        self._stored = stored
        self.is_deferred = False  # Whether the engine had no room for this start's summary.
        self.expected: ExpectedRows | None = None  # If set, it is stored as a further section.
        # Returns the current summary. It is set by the component that observes all writes. Without
        # a source, the next flush removes the stored summary.
        self.source: Callable[[], Summary] | None = None

    def on_open(self, engine: Engine, summary: Summary | None, position: int) -> None:
        """Store the summary under this start's nonce, before the replayed entries are flushed.

        If the summary is unknown or cannot be stored, the engine keeps that of an earlier start.
        """
        if summary is None:
            self._forget()
            return
        try:
            engine.commit(*self._commit_for(summary, position))
        except EngineFull:
            self.is_deferred = True
            self._forget()

    def on_freeze(self, position: int) -> Commit | None:
        """Return the commit that must precede the flush of all writes up to ``position``."""
        if self.source is not None:
            return self._commit_for(self.source(), position)
        if self._stored is None and not self.is_deferred:
            return None
        self._forget()
        return [(KEY_SUMMARY, BEYOND_SUMMARY)], [], []

    def on_close(self, buffer: WriteBuffer) -> None:
        """Store the summary at a clean shutdown, so that the next start need not update it.

        All writes must be durable. This is only an optimization, because the previous summary
        remains valid if the commit is skipped or fails.
        """
        assert buffer.durable_position == buffer.position, "a summary describes only durable writes"
        # The summary of a frozen memtable may not have been committed yet, and the next summary
        # would build on its blocks.
        if self.source is None or buffer.empty or buffer.frozen is not None or buffer.refusal:
            return
        with suppress(EngineFailed):
            buffer.engine.commit(*self._commit_for(self.source(), buffer.position))

    def _commit_for(self, summary: Summary, position: int) -> Commit:
        """Return the commit that stores a summary, and assume that it will be applied."""
        assert position >= self._position, "a summary never replaces a newer one"
        self._position = position
        if self.expected is not None:
            summary = summary | {SECTION: self.expected.encoded()}
        drops: Ranges = [(KEY_SUMMARY, BEYOND_SUMMARY)] if self._stored is None else []
        stored = self._stored or {}
        deletes: list[bytes] = []
        puts: Rows = []
        for name in stored | summary:
            before, after = stored.get(name, b""), summary.get(name, b"")
            if before != after:
                old, new = _blocks(before), _blocks(after)
                deletes += [_block_key(name, at) for at in old if at not in new]
                puts += [(_block_key(name, at), new[at]) for at in new if new[at] != old.get(at)]
        sections = [(name, len(content)) for name, content in summary.items()]
        header = _Header(FORMAT, self._nonce, position, sections, _digest(summary))
        puts.append((KEY_SUMMARY, msgspec.msgpack.encode(header)))
        self._stored = summary
        return drops, deletes, [(key, add_checksum(key, value)) for key, value in sorted(puts)]

    def _forget(self) -> None:
        """Assume nothing about the blocks in the engine, so that the next commit replaces all."""
        self._stored = None


class SummaryReplay:
    """Replays the WAL into a write buffer, and brings the stored summary up to date with it."""

    def __init__(self, buffer: WriteBuffer, first_position: int) -> None:
        """``first_position`` is the position of the oldest entry in the WAL."""
        self._buffer = buffer
        self._next_position = first_position
        # The summary in the engine, or None if there is no valid one, and its WAL position.
        self.stored: Summary | None = None
        self._position = 0
        self._tail: list[tuple[int, bytes, bytes]] = []  # The entries after that position.
        self._spans_starts = False  # Whether several starts may have written those entries.

    def begin_new_store(self) -> None:
        """Start from the summary of an empty store, provided that the engine is in fact empty."""
        if not self._buffer.layout.scan([(b"", SPACE_HINTS)], 1, False, 0, b""):
            self.stored = {}

    def read_summary(self, nonces: list[bytes]) -> None:
        """Start from the summary in the engine, if a start with one of these nonces wrote it."""
        self.stored, self._position = _read(self._buffer, nonces)
        self._spans_starts = len(nonces) > 1

    @property
    def position(self) -> int:
        """The WAL position of the stored summary, or 0 if there is none."""
        return self._position

    def apply(self, operation: int, key: bytes, value: bytes) -> None:
        """Apply the next WAL entry, or keep it for ``finish`` if it is newer than the summary."""
        if self.stored is not None and self._next_position > self._position:
            self._tail.append((operation, key, value))
        else:
            self._buffer.apply_replayed(operation, key, value)
        self._next_position += 1

    def finish(self, last_position: int, update: UpdateSummary | None) -> Summary | None:
        """Apply the remaining entries, and return the summary of the result if it is known."""
        changes = self._apply_tail()
        summary = None
        # The WAL can end before the summary's position, for example if an operator has truncated
        # it. The summary then includes writes that the store might not have.
        has_all_entries = self._position + len(self._tail) == last_position
        if update is not None and self.stored is not None and has_all_entries:
            sections = {name: data for name, data in self.stored.items() if name != SECTION}
            summary = update(sections, changes)
        for _ in changes:
            pass  # Apply the entries that ``update`` has not consumed.
        return summary

    def _apply_tail(self) -> Changes:
        """Apply the kept entries one at a time, so that only one replaced record is in memory."""
        buffer, tail = self._buffer, self._tail
        # The number of entries up to the last amendment. An amendment does not cover the entries of
        # an earlier start.
        amended = 0 if self._spans_starts else len(tail)
        while amended and tail[amended - 1][:2] != (PUT, KEY_AMENDMENT):
            amended -= 1
        keys: list[bytes] = []
        for index, (operation, key, value) in enumerate(tail):
            if index >= amended and not (index - amended) % READ_AHEAD_ENTRIES:
                entries = tail[index : index + READ_AHEAD_ENTRIES]
                ahead = [entry[1] for entry in entries if entry[0] != DROP_TABLE_RANGE]
                buffer.read_ahead([each for each in ahead if each.startswith(SPACE_RECORDS)])
            if operation == DROP:
                lo, hi = max(key, SPACE_RECORDS), min(value, SPACE_HINTS)
                if lo < hi:
                    yield RangeDrop(lo, hi)
            elif operation == DROP_TABLE_RANGE:
                yield from _table_removals(
                    buffer, key[:TABLE_ID_BYTES], key[TABLE_ID_BYTES:], value
                )
            elif key.startswith(SPACE_RECORDS):
                if index < amended:
                    keys.append(key)
                else:
                    yield RecordChange(key, buffer.get(key), value if operation == PUT else None)
            elif key == KEY_AMENDMENT and operation == PUT and index < amended:
                yield Amendment(keys, value)
                keys = []
            buffer.apply_replayed(operation, key, value)


def _table_removals(buffer: WriteBuffer, table: bytes, lo: bytes, hi: bytes) -> Changes:
    """Yield the changes that dropping a range of a table makes. Amendments do not list them."""
    try:
        while lo < hi:
            rows, lo = buffer.scan_runs([(lo, hi)], SCAN_ROWS, SCAN_BYTES, table)
            for key, stored in rows:
                if table_id_of(key) == table:
                    yield RecordChange(key, stored, None)
    except EngineFailed:
        yield UnknownChange(lo, hi)


def _read(buffer: WriteBuffer, nonces: list[bytes]) -> tuple[Summary | None, int]:
    """Return the summary that one of the starts ``nonces`` wrote and its position, or None and 0.

    A summary that is unreadable counts as missing, because the node can recompute it. Damage is
    reported nevertheless, because it may extend to records, and only the summary could show that.
    """
    engine = buffer.engine
    try:
        stored = engine.get(KEY_SUMMARY)
        encoded = strip_checksum(KEY_SUMMARY, stored or b"")
        if stored is not None and not encoded:
            buffer.report_wrong_row(KEY_SUMMARY)
        header = msgspec.msgpack.decode(encoded, type=_Header)
        if header.format != FORMAT or header.nonce not in nonces:
            return None, 0
        blocks: dict[bytes, bytes] = {}
        start = KEY_SUMMARY + b"\0"
        while rows := engine.scan(start, BEYOND_SUMMARY, SCAN_ROWS):
            blocks |= {key: strip_checksum(key, value) for key, value in rows}
            start = rows[-1][0] + b"\0"
    except (EngineFailed, msgspec.DecodeError) as error:
        buffer.on_engine_error(error)
        return None, 0
    summary = {
        name: b"".join(
            blocks.get(_block_key(name, at), _ZEROS[: length - at])
            for at in range(0, length, BLOCK_BYTES)
        )
        for name, length in header.sections
    }
    if _digest(summary) != header.digest:
        buffer.report_wrong_row(KEY_SUMMARY)
        return None, 0
    return summary, header.position


def _blocks(content: bytes) -> dict[int, bytes]:
    """Return a section's blocks by offset. Blocks of zeros are not stored, and are omitted."""
    return {
        at: block
        for at in range(0, len(content), BLOCK_BYTES)
        if not _ZEROS.startswith(block := content[at : at + BLOCK_BYTES])
    }


def _block_key(name: bytes, offset: int) -> bytes:
    return KEY_SUMMARY + b"/" + name + offset.to_bytes(4, "big")


def _digest(summary: Summary) -> int:
    digest = xxh3_64()
    for content in summary.values():
        digest.update(content)
    return digest.intdigest()
