"""Checks whether the history of one key is linearizable.

A history is linearizable if its operations can be put into a single order that explains every
response, and in which no operation precedes another that had completed before it began (Herlihy and
Wing, 1990).

Searching all orders takes exponential time. However, the simulator has observed the order in which
the owners applied the writes, so it only has to place each operation among these writes. It picks
the earliest position that fits, because a later one would leave fewer choices for the operations
that follow.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

NEVER: Final = 1 << 62  # The end time of an operation whose outcome is unknown.

# The state of a key: the id of the put that wrote it and the value, or None if the key is absent or
# deleted.
Held = tuple[bytes, bytes] | None

READ: Final = "read"
PUT: Final = "put"  # A delete is a put without a value.
ADD: Final = "add"  # Adds to the stored number. A missing key counts as 0.


@dataclass(slots=True, eq=False)
class HistoryOperation:
    """One client operation in the history of a key."""

    kind: str
    began: int = 0
    put_id: bytes = b""
    ended: int = NEVER
    value: bytes | None = None  # The value that a put writes, or None for a delete.
    number: int = 0  # The amount that an ``ADD`` adds.
    # The state that a conditional write requires, or None if the write is unconditional.
    condition: tuple[Held] | None = None
    # Whether the write was refused. If it was refused because its condition failed, ``seen`` is the
    # state that the key had.
    refused: bool = False
    seen: Held = None  # The state that was read, or the state that an ``ADD`` produced.

    def _holds(self, held: Held) -> bool:
        return self.condition is None or self.condition[0] == held

    def fits(self, held: Held) -> bool:
        """Return whether the operation's response is correct if the key is in the state ``held``.

        This assumes that the operation itself wrote nothing.
        """
        if self.kind == READ:
            return held == self.seen
        return self.refused and held == self.seen and not self._holds(held)

    def may_have_seen(self, write: "HistoryOperation") -> bool:
        """Return whether this operation has returned the state that a write produces."""
        if not (self.kind == READ or self.refused) or not write.began <= self.ended < NEVER:
            return False
        if self.seen is None:
            return write.kind == PUT and write.value is None
        return self.seen[0] == write.put_id

    def makes(self, before: Held, after: Held) -> bool:
        """Return whether this operation can have changed the state from ``before`` to ``after``."""
        if self.refused or not self._holds(before):
            return False
        if self.kind == PUT:
            return after == (None if self.value is None else (self.put_id, self.value))
        total = b"%d" % (int(before[1] if before else b"0") + self.number)
        return after == (self.put_id, total) and (self.ended == NEVER or after == self.seen)


def linearizability_error(
    writes: Sequence[tuple[bytes, Held]], operations: Sequence[HistoryOperation]
) -> str:
    """Return why a history is not linearizable, or an empty string if it is linearizable.

    ``writes`` are the writes that took effect, in order. Each consists of the put id and the
    resulting state of the key. The key is absent before the first write.
    """
    states: list[Held] = [None, *(held for _, held in writes)]
    positions: dict[bytes, int] = {}
    for position, (put_id, _) in enumerate(writes, 1):
        if put_id.strip(b"\0") and put_id in positions:
            return "a put was written twice"
        positions[put_id] = position
    # For each operation that has been placed in the order of the writes: the operation's end time
    # and its position in that order.
    ended: list[tuple[int, int]] = []
    for operation in sorted(operations, key=lambda operation: operation.began):
        earliest = max((position for when, position in ended if when < operation.began), default=0)
        position = positions.get(operation.put_id, 0) if operation.kind != READ else 0
        if position:
            if position <= earliest or not operation.makes(states[position - 1], states[position]):
                return (
                    f"the {operation.kind} of {operation.value!r} cannot have been the write "
                    f"{position}"
                )
        elif operation.ended == NEVER:
            # The client does not know this operation's outcome, and the operation is not among the
            # applied writes. It therefore had no effect and needs no check.
            continue
        else:
            fitting = (at for at in range(earliest, len(states)) if operation.fits(states[at]))
            position = next(fitting, -1)
            if position < 0:
                return f"a {operation.kind} returned {operation.seen!r} after the write {earliest}"
        ended.append((operation.ended, position))
    return ""
