"""Walks over all items of a table in the order of the ring."""

from collections.abc import Callable
from typing import Final

from kvorum.dynamodb.api_call import Call, Steps
from kvorum.features.atomic.leader_scan import LeaderScanResult, decode_scan_result
from kvorum.model.key_hashing import POSITION_BYTES, SPACE_RECORDS

PARTITIONS_AT_ONCE: Final = 32  # that are asked for together at most
GROWTH: Final = 4  # so many times as many are asked for next, if the last ones had little
BYTES_AT_ONCE: Final = 256 << 10  # of answers, about; a page of DynamoDB's has a megabyte
ROWS_AT_ONCE: Final = 64  # that one turn takes
POSITIONS: Final = 1 << 8 * POSITION_BYTES


class _Part:
    """The part of a partition that is left to be taken."""

    __slots__ = ("end", "read", "start")

    def __init__(self, start: bytes, end: bytes) -> None:
        self.start = start
        self.end = end
        self.read: LeaderScanResult | None = (
            None  # its next slice, which waits for the parts before it
        )


def place_on_ring(part: int, parts: int) -> bytes:
    """Return the engine key where one of several equal parts of the ring begins."""
    position = int.from_bytes(SPACE_RECORDS, "big") * POSITIONS + POSITIONS * part // parts
    return position.to_bytes(1 + POSITION_BYTES, "big")


def walk_ring(
    call: Call,
    table: bytes,
    low: bytes,
    high: bytes,
    take: Callable[[LeaderScanResult], Steps[bool]],
) -> Steps[None]:
    """Give ``take`` all slices of a table between two engine keys, until it returns True.

    Several partitions are asked for together, as most have little of a small table. Every answer is
    kept until its turn comes, so no record is read twice. A partition whose slice ended before it
    met any record of the table is asked for the next one at once.
    """
    if low.ljust(len(high), b"\0") >= high:
        return  # An earlier walk has stopped at the very end, whose key may be shorter.
    ring = call.connection.turns.node.ring
    partition = ring.partition_of_engine_key(low)
    at_once = 1
    taken = 0
    while True:
        parts: list[_Part] = []
        while partition < ring.partitions and len(parts) < at_once:
            first, end = ring.partition_range(partition)
            if first >= high:
                break
            parts.append(_Part(max(low, first), min(high, end)))
            partition += 1
        if not parts:
            return
        size = 0
        while parts:
            size += yield from _read(call, table, [part for part in parts if part.read is None])
            while parts and (read := parts[0].read) is not None:
                if (yield from take(read)):
                    return
                taken += len(read.rows)
                is_cut = read.end < parts[0].end
                if is_cut:
                    parts[0].start, parts[0].read = read.end, None
                else:
                    del parts[0]
                if is_cut or taken >= ROWS_AT_ONCE:
                    taken = 0
                    yield from call.pause(0)  # Others go first.
        wanted = at_once * BYTES_AT_ONCE // size
        at_once = max(1, min(wanted, at_once * GROWTH, PARTITIONS_AT_ONCE))


def _read(call: Call, table: bytes, parts: list[_Part]) -> Steps[int]:
    """Read the next slice of each part; return the size of the answers."""
    answers = yield from call.ask(
        [call.slice(table, part.start, part.end, False) for part in parts]
    )
    size = 0
    for part, answer in zip(parts, answers, strict=True):
        assert answer is not None
        size += len(answer)
        part.read = decode_scan_result(answer)
    for part in parts[1:]:
        read = part.read
        if read is not None and not read.rows and read.end < part.end:
            part.start, part.read = read.end, None
    return size
