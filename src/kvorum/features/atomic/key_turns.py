"""Lets the writers of a contended key take turns at preparing their writes.

Some writes need preparation that depends on the key's current value, such as a DynamoDB index entry
for the next value of a counter. If several writers prepared at once, all but one would do so in
vain. The leader therefore tells one writer what to prepare, and tells the others to wait.

Turns only save work. They are not replicated, and they never hold up a write that can be applied.
"""

from typing import Final

from kvorum.protocol.replicas.version_writer import NotWritten

TURN_US: Final = 1_000_000  # A turn ends after this time, because its writer may have crashed.


class Unprepared(NotWritten):
    """A function's refusal. ``text`` says what to prepare, and ``wait_text`` says to wait."""

    def __init__(self, code: int, text: str, wait_text: str) -> None:
        super().__init__(code, text)
        self.wait_text = wait_text


class KeyTurns:
    """The turns that this node has granted as a leader."""

    __slots__ = ("_turns",)

    def __init__(self) -> None:
        # For each key, the id of the put whose turn it is, and when the turn ends. Oldest first.
        self._turns: dict[bytes, tuple[bytes, int]] = {}

    def take(self, key: bytes, put_id: bytes, now: int) -> bool:
        """Give a put the key's turn. Return False if another put has it."""
        turns = self._turns
        while turns:
            oldest = next(iter(turns))
            if turns[oldest][1] > now:
                break
            del turns[oldest]
        return turns.setdefault(key, (put_id, now + TURN_US))[0] == put_id

    def end(self, key: bytes, put_id: bytes) -> None:
        """End the key's turn, if this put has it."""
        if key in self._turns and self._turns[key][0] == put_id:
            del self._turns[key]
