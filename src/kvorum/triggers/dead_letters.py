"""The changes that a trigger has given up on.

They are stored in the atomic table ``kvorum.dead-letters``, under these keys:

- ``TABLE/NAME``: one record for each dead letter, with its id as the sort key.
- ``TABLE/NAME#ID``: the rest of an event that is too large for one record, in numbered parts.
- ``TABLE/NAME#retry``: an empty record for each dead letter that the trigger is asked to retry.
- ``TABLE/NAME#streak``: how many changes in a row have become dead letters. A trigger writes
  this record when it first starts, so the record also shows that the trigger exists.
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

import msgspec

from kvorum.client.listing import Record
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, Conflict, UnknownTable
from kvorum.model.tables import DEAD_LETTERS
from kvorum.triggers.event import Event
from kvorum.triggers.state_tables import check_name

PART_BYTES: Final = 64 * 1024
ERROR_CHARACTERS_MAX: Final = 2000


class _StoredLetter(msgspec.Struct):
    """The value of a dead letter's record, as MessagePack."""

    failed_at_us: int
    error: str
    first_part: bytes  # The start of the ``Event``, as MessagePack.
    more_parts: int


@dataclass(frozen=True)
class DeadLetter:
    """A change that a trigger has failed to handle.

    - ``id``: identifies the dead letter in ``retry`` and ``discard``.
    - ``event``: the change, with ``key``, ``sort_key``, ``deleted`` and the encoded ``values``.
    - ``error``: the error of the last attempt.
    - ``failed_at``: when the trigger first gave up on the change.
    - ``is_queued``: whether a retry has been requested and has not happened yet.
    """

    id: str
    event: Event
    error: str
    failed_at: datetime
    is_queued: bool


class DeadLetters:
    """The dead letters of the trigger ``name`` on ``table``."""

    def __init__(self, client: Client, table: str, name: str) -> None:
        check_name(name)
        self._table = client.table(DEAD_LETTERS)
        self._key = f"{table}/{name}"
        self._retry_key = f"{self._key}#retry"
        self._streak_key = f"{self._key}#streak"

    def _records(self, key: str) -> list[Record[bytes]]:
        try:
            return list(self._table.range(key))
        except UnknownTable:
            return []  # No trigger has run yet.

    def _letter(self, letter_id: str, value: bytes, is_queued: bool) -> DeadLetter | None:
        """Decode a dead letter. Returns None if it is being discarded at this moment."""
        stored = msgspec.msgpack.decode(value, type=_StoredLetter)
        rest = self._records(f"{self._key}#{letter_id}") if stored.more_parts else []
        if len(rest) < stored.more_parts:
            return None
        parts = [stored.first_part, *(part.found.data[0] for part in rest[: stored.more_parts])]
        event = msgspec.msgpack.decode(b"".join(parts), type=Event)
        failed_at = datetime.fromtimestamp(stored.failed_at_us / 1_000_000, UTC)
        return DeadLetter(letter_id, event, stored.error, failed_at, is_queued)

    def check_known(self) -> None:
        """Raise ``BadRequest`` if no trigger with this table and name has ever started."""
        if not self._records(self._streak_key):
            table, _, name = self._key.rpartition("/")
            raise BadRequest(
                f"no trigger named {name} has run on the table {table}; check both names"
            )

    def all(self) -> list[DeadLetter]:
        """Return the dead letters, oldest first."""
        queued = {record.sort_key for record in self._records(self._retry_key)}
        return _oldest_first(
            self._letter(record.sort_key.decode(), record.found.data[0], record.sort_key in queued)
            for record in self._records(self._key)
        )

    def select(self, ids: Iterable[str] | None) -> list[str]:
        """Return the given ids, or all ids for None. Raises ``BadRequest`` for an unknown id."""
        known = dict.fromkeys(record.sort_key.decode() for record in self._records(self._key))
        chosen = list(known if ids is None else dict.fromkeys(ids))
        for letter_id in chosen:
            if letter_id not in known:
                raise BadRequest(
                    f"the trigger has no dead letter with the id {letter_id!r}; nothing was changed"
                )
        return chosen

    def retry(self, ids: Iterable[str] | None = None) -> int:
        """Ask the trigger to deliver these dead letters, or all, again. Returns their number."""
        chosen = self.select(ids)
        for letter_id in chosen:
            self._table.set(self._retry_key, b"", sort_key=letter_id)
        if chosen:
            self.set_streak(0)
        return len(chosen)

    def discard(self, ids: Iterable[str] | None = None) -> int:
        """Permanently delete these dead letters, or all. Returns their number."""
        chosen = self.select(ids)
        for letter_id in chosen:
            self.remove(letter_id)
        if chosen:
            self.set_streak(0)
        return len(chosen)

    # The remaining methods are for the trigger itself.

    def add(self, event: Event, error: str, failed_at: datetime | None = None) -> None:
        """Store a dead letter, or replace the one for the same change."""
        data = msgspec.msgpack.encode(event)
        first, *rest = (data[at : at + PART_BYTES] for at in range(0, len(data), PART_BYTES))
        for number, part in enumerate(rest):
            self._table.set(f"{self._key}#{event.id}", part, sort_key=f"{number:06}")
        seconds = time.time() if failed_at is None else failed_at.timestamp()
        text = error[:ERROR_CHARACTERS_MAX].encode("utf-8", "backslashreplace").decode()
        stored = _StoredLetter(round(seconds * 1_000_000), text, first, len(rest))
        self._table.set(self._key, msgspec.msgpack.encode(stored), sort_key=event.id)

    def remove(self, letter_id: str) -> None:
        self._table.delete(self._key, sort_key=letter_id)
        self.dequeue(letter_id)
        for part in self._records(f"{self._key}#{letter_id}"):
            self._table.delete(part.key, sort_key=part.sort_key)

    def queued(self) -> list[DeadLetter]:
        """Return the dead letters whose retry has been requested, oldest first."""
        letters = []
        for request in self._records(self._retry_key):
            letter_id = request.sort_key.decode()
            if found := self._table.get(self._key, sort_key=letter_id):
                letters.append(self._letter(letter_id, found.data[0], is_queued=True))
            else:
                self.dequeue(letter_id)
        return _oldest_first(letters)

    def dequeue(self, letter_id: str) -> None:
        self._table.delete(self._retry_key, sort_key=letter_id)

    def streak(self) -> int:
        """Return the number of dead letters since the last success, retry or discard."""
        return int(self._table.get(self._streak_key).value or 0)

    def set_streak(self, count: int) -> None:
        self._table.set(self._streak_key, b"%d" % count)

    def register(self) -> None:
        """Record that the trigger exists."""
        with suppress(Conflict):
            self._table.put(self._streak_key, b"0", if_absent=True)


def _oldest_first(letters: Iterable[DeadLetter | None]) -> list[DeadLetter]:
    return sorted(filter(None, letters), key=lambda letter: letter.failed_at)
