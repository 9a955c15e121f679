"""Sets of dots, which record the writes of one key that a replica or a client has seen.

Every write is identified by a **dot**: an actor and a counter. A set of dots is stored as a version
vector, which has for each actor the counter up to which no dot is missing, plus the few dots that
follow a gap. When a gap closes, these dots move into the vector. This is the dot context of
delta-CRDTs (Almeida, Shoker, Baquero 2018), which is based on the dotted version vectors of
Preguiça et al. It refines the vector clocks of section 4.4 of the Dynamo paper.

Dots after a gap are stored as *runs* (actor, first, last). Otherwise the context of a client that
keeps writing without reading a sibling would grow by one dot with each put.

An actor has 12 bytes: a store id (8) and a stamp (4). A dot is an actor followed by a counter (4).
Numbers are big-endian, so that byte order is the canonical order. A vector entry has the same 16
bytes as a dot, but it stands for all counters up to and including its own.

Records and contexts contain such a set in encoded form: sorted entries (16 bytes each), followed by
sorted runs (20 bytes each). ``descends`` compares two encoded sets without decoding them.
``DotSet`` is the decoded form, which the slow path uses.
"""

from bisect import bisect_right
from struct import Struct
from typing import Final

from librt.strings import BytesWriter, read_i32_be, read_i64_be, write_i64_be

from kvorum.model.binary import Unpack

ACTOR_BYTES: Final = 12
DOT_BYTES: Final = 16
ENTRY_BYTES: Final = 16  # A version vector entry: actor and counter.
# The size of a run, which is a range of consecutive writes by one writer. A run consists of the
# writer's id (actor), the first counter and the last counter.
RUN_BYTES: Final = 20
COUNTER_MAX: Final = 0xFFFFFFFF
NO_ACTOR: Final = b"\0" * ACTOR_BYTES

_counter: Final = Struct(">I")
_pack_counter: Final = _counter.pack
_unpack_counter: Final[Unpack[tuple[int]]] = _counter.unpack_from
_run: Final = Struct(">II")
_pack_run: Final = _run.pack
_unpack_run: Final[Unpack[tuple[int, int]]] = _run.unpack_from


def make_actor(store_id: bytes, stamp: int) -> bytes:
    """Build an actor (a writer's id) from a store id (8 bytes) and a stamp.

    The stamp is a number that distinguishes the actors of one store.
    """
    return store_id + _pack_counter(stamp)


def make_dot(actor: bytes, counter: int) -> bytes:
    """Build a dot, which identifies one write, from the writer's id and a counter."""
    return actor + _pack_counter(counter)


def next_dot(dot: bytes) -> bytes:
    """Return the dot (write id) that follows ``dot``: the same writer with the next counter."""
    writer = BytesWriter()
    write_i64_be(writer, read_i64_be(dot, 0))
    write_i64_be(writer, read_i64_be(dot, 8) + 1)
    return writer.getvalue()


def counter_of(dot: bytes) -> int:
    """Return the counter of a dot."""
    counter: int = read_i32_be(dot, ACTOR_BYTES)
    return counter & COUNTER_MAX


def find_entry(encoded: bytes, offset: int, entry_count: int, actor: bytes) -> int:
    """Return the offset of an actor's entry in the encoded vector at ``offset``, or -1."""
    position = encoded.find(actor, offset, offset + ENTRY_BYTES * entry_count)
    while position >= 0 and (position - offset) % ENTRY_BYTES:
        # The actor's bytes were found at an offset where no vector entry starts, so the match is a
        # coincidence. Keep searching.
        position = encoded.find(actor, position + 1, offset + ENTRY_BYTES * entry_count)
    return position


def descends(
    newer: bytes,
    newer_offset: int,
    newer_entries: int,
    newer_runs: int,
    older: bytes,
    older_offset: int,
    older_entries: int,
    older_runs: int,
) -> bool:
    """Return whether the encoded set ``newer`` contains every dot of the encoded set ``older``.

    Each offset points to the first vector entry of its set.
    """
    if newer_runs or older_runs:
        return DotSet.decode(newer, newer_offset, newer_entries, newer_runs).covers_all(
            DotSet.decode(older, older_offset, older_entries, older_runs)
        )
    if older_entries > newer_entries:
        return False
    position = newer_offset
    end = newer_offset + ENTRY_BYTES * newer_entries
    older_position = older_offset
    older_end = older_offset + ENTRY_BYTES * older_entries
    while older_position < older_end:
        entry = older[older_position : older_position + ENTRY_BYTES]
        candidate = b""
        while position < end:
            candidate = newer[position : position + ENTRY_BYTES]
            position += ENTRY_BYTES
            if candidate >= entry:
                break
        if candidate < entry or candidate[:ACTOR_BYTES] != entry[:ACTOR_BYTES]:
            return False
        older_position += ENTRY_BYTES
    return True


def is_canonical(encoded: bytes, offset: int, entry_count: int, run_count: int) -> bool:
    """Return whether an encoded set of dots is in canonical form.

    Use this for bytes from outside this process. The caller must have checked that they are long
    enough for all entries and runs.
    """
    if not run_count:
        # Fast path for a plain version vector: its actors must be in ascending order, and its
        # counters at least 1.
        last_actor = b""
        for position in range(offset, offset + ENTRY_BYTES * entry_count, ENTRY_BYTES):
            actor = encoded[position : position + ACTOR_BYTES]
            if actor <= last_actor:
                return False
            if encoded[position + ACTOR_BYTES : position + ENTRY_BYTES] == b"\0\0\0\0":
                return False
            last_actor = actor
        return True
    seen = DotSet()
    seen.merge(DotSet.decode(encoded, offset, entry_count, run_count))
    for runs in seen.runs.values():
        for first, last in runs:
            if first < 1 or last < first:
                return False
    end = offset + ENTRY_BYTES * entry_count + RUN_BYTES * run_count
    return seen.encode() == (entry_count, run_count, encoded[offset:end])


class DotSet:
    """A decoded set of dots, stored as runs of consecutive counters for each actor.

    Invariant: an actor's runs are sorted and not empty, and at least one counter is missing between
    any two of them. Equal sets therefore have equal fields, and ``encode`` returns the same bytes
    for them.
    """

    __slots__ = ("runs",)

    def __init__(self) -> None:
        # For each actor, the ranges of counters in the set, as inclusive (first, last) pairs.
        self.runs: dict[bytes, list[tuple[int, int]]] = {}

    @staticmethod
    def decode(encoded: bytes, offset: int, entry_count: int, run_count: int) -> "DotSet":
        """Decode the set of dots at ``offset``."""
        seen = DotSet()
        for _ in range(entry_count):
            last = int(_unpack_counter(encoded, offset + ACTOR_BYTES)[0])
            seen.runs[encoded[offset : offset + ACTOR_BYTES]] = [(1, last)]
            offset += ENTRY_BYTES
        for _ in range(run_count):
            first, last = _unpack_run(encoded, offset + ACTOR_BYTES)
            actor = encoded[offset : offset + ACTOR_BYTES]
            seen.runs.setdefault(actor, []).append((int(first), int(last)))
            offset += RUN_BYTES
        return seen

    @staticmethod
    def of(dots: list[bytes]) -> "DotSet":
        """Return the set of these dots. For many dots, this is much faster than ``add``."""
        runs: dict[bytes, list[tuple[int, int]]] = {}
        for dot in dots:
            counter = counter_of(dot)
            runs.setdefault(dot[:ACTOR_BYTES], []).append((counter, counter))
        seen = DotSet()
        for actor, single in runs.items():
            seen._join(actor, single)
        return seen

    def encode(self) -> tuple[int, int, bytes]:
        """Return the number of version vector entries, the number of ranges, and
        the encoded set.
        """
        entries: list[bytes] = []
        runs: list[bytes] = []
        for actor in sorted(self.runs):
            for first, last in self.runs[actor]:
                if first == 1:
                    entries.append(actor + _pack_counter(last))
                else:
                    runs.append(actor + _pack_run(first, last))
        return len(entries), len(runs), b"".join(entries + runs)

    def covers(self, dot: bytes) -> bool:
        """Return whether the set contains a dot."""
        runs = self.runs.get(dot[:ACTOR_BYTES])
        if runs is None:
            return False
        counter = counter_of(dot)
        # The index of the first range that starts after the counter.
        position = bisect_right(runs, (counter, COUNTER_MAX))
        return position > 0 and runs[position - 1][1] >= counter

    def covers_all(self, other: "DotSet") -> bool:
        """Return whether the set contains every dot of ``other``."""
        for actor, theirs in other.runs.items():
            ours = self.runs.get(actor, [])
            position = 0
            for first, last in theirs:
                while position < len(ours) and ours[position][1] < last:
                    position += 1
                # There is a gap between any two ranges of this set. A range of ``other`` is
                # therefore covered only if it lies within a single range of this set.
                if position == len(ours) or ours[position][0] > first:
                    return False
        return True

    def add(self, dot: bytes) -> None:
        """Add a dot."""
        counter = counter_of(dot)
        self._join(dot[:ACTOR_BYTES], [(counter, counter)])

    def merge(self, other: "DotSet") -> None:
        """Add every dot of ``other``."""
        for actor, runs in other.runs.items():
            self._join(actor, runs)

    def without(self, dots: list[bytes]) -> "DotSet":
        """Return this set without ``dots``."""
        difference = DotSet()
        removed: dict[bytes, list[int]] = {}
        for dot in sorted(dots):
            removed.setdefault(dot[:ACTOR_BYTES], []).append(counter_of(dot))
        for actor, runs in self.runs.items():
            remaining: list[tuple[int, int]] = []
            counters = removed.get(actor, [])
            position = 0
            for first, last in runs:
                while position < len(counters) and counters[position] <= last:
                    counter = counters[position]
                    position += 1
                    if first <= counter:
                        if first < counter:
                            remaining.append((first, counter - 1))
                        first = counter + 1
                if first <= last:
                    remaining.append((first, last))
            if remaining:
                difference.runs[actor] = remaining
        return difference

    def _join(self, actor: bytes, runs: list[tuple[int, int]]) -> None:
        joined: list[tuple[int, int]] = []
        for first, last in sorted(self.runs.get(actor, []) + runs):
            if joined and first <= joined[-1][1] + 1:
                joined[-1] = (joined[-1][0], max(last, joined[-1][1]))
            else:
                joined.append((first, last))
        self.runs[actor] = joined
