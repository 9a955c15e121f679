"""The records of one trigger in a state table.

The state of triggers has format 2. Its key is ``trigger/@ID``, with the hexadecimal id of the table
whose changes are delivered. Nodes delete that key when the table is dropped, and a restore moves it
to the table's new id. Readers ignore fields that they do not know. These are the records, by table
and sort key:

- ``kvorum.leases``, ``NAME/``: A lease whose payload is the position, as JSON: ``FeedPayload`` or
  ``ListingPayload`` in ``triggers/state/feed_position.py`` for an atomic table, and
  ``StreamPosition`` in ``triggers/sources/dynamodb_stream.py`` for a DynamoDB table. Other triggers
  use the lease of their consumer.
- ``kvorum.leases``, ``NAME#checkpoint/N``: The log indexes to which a payload refers, as a JSON
  list compressed with zlib.
- ``kvorum.dead-letters``, ``NAME/LETTER``: A MessagePack map with ``failed_at_us``, ``error``,
  ``first_part`` and ``more_parts``. The parts together are an ``Event`` of ``triggers/event.py``,
  as a MessagePack map.
- ``kvorum.dead-letters``, ``NAME#LETTER/N``: The other parts.
- ``kvorum.dead-letters``, ``NAME#retry/LETTER``: Requests a retry. It is empty or ``force``.
- ``kvorum.dead-letters``, ``NAME#superseded/LETTER``: Exists if a newer change of the key has been
  delivered.
- ``kvorum.dead-letters``, ``NAME#streak/``: The number of dead letters in a row.
- ``kvorum.dead-letters``, ``NAME#registered/``: Exists until the trigger is dropped.
"""

from collections.abc import Callable
from typing import Final

from kvorum.base.overrides import override
from kvorum.client.sync_client import Client
from kvorum.errors import UnknownTable
from kvorum.model.tables import DEAD_LETTERS
from kvorum.model.trigger_state import state_key

# The groups of records. The rest of a large dead letter is in a group of its own, ``#ID``.
LETTERS: Final = ""
RETRIES: Final = "#retry"
SUPERSEDED: Final = "#superseded"
STREAK: Final = "#streak"
REGISTRATION: Final = "#registered"
CHECKPOINTS: Final = "#checkpoint"


class StateRecords:
    """Reads and writes records, each of which is identified by a group and an item in it."""

    _registration = REGISTRATION

    def __init__(
        self,
        client: Client,
        state_table: str,
        table_id: bytes,
        name: str,
        check_lease: Callable[[], None] = lambda: None,
    ) -> None:
        """``check_lease`` is called before each write, and can raise ``LockLost``."""
        self._table = client.table(state_table)
        self._key = state_key(table_id)
        self._name = name
        self._check_lease = check_lease

    def _locate(self, group: str, item: str) -> tuple[str, str]:
        """Return the key and the sort key of a record."""
        return self._key, sort_key_of(self._name, group, item)

    def is_registered(self) -> bool:
        """Return whether the trigger has started, and has not been dropped since."""
        return self.get(self._registration) is not None

    def register(self) -> None:
        self.set(self._registration, "", b"0")

    def get(self, group: str, item: str = "") -> bytes | None:
        key, sort_key = self._locate(group, item)
        try:
            return self._table.get(key, sort_key=sort_key).value
        except UnknownTable:
            return None  # No trigger has created the state table yet.

    def items(self, group: str) -> dict[str, bytes]:
        """Return the values of a group by item, in the order of the items."""
        return self._with_prefix(*self._locate(group, ""))

    def _with_prefix(self, key: str, prefix: str) -> dict[str, bytes]:
        try:
            records = list(self._table.range(key, start=prefix, end=prefix.encode() + b"\xff"))
        except UnknownTable:
            return {}
        return {record.sort_key.decode().removeprefix(prefix): record.value for record in records}

    def set(self, group: str, item: str, value: bytes) -> None:
        self._check_lease()
        key, sort_key = self._locate(group, item)
        self._table.set(key, value, sort_key=sort_key)

    def delete(self, group: str, item: str = "") -> None:
        self._check_lease()
        key, sort_key = self._locate(group, item)
        self._table.delete(key, sort_key=sort_key)

    def keys(self) -> list[tuple[str, str]]:
        """Return the key and the sort key of each of the trigger's records."""
        return [
            (self._key, prefix + rest)
            for prefix in (f"{self._name}#", f"{self._name}/")
            for rest in self._with_prefix(self._key, prefix)
        ]

    def clear(self) -> None:
        self._table.delete_many(self.keys())


def sort_key_of(name: str, group: str = "", item: str = "") -> str:
    """Return the sort key of a trigger's record. Without a group, it is that of the lease."""
    return f"{name}{group}/{item}"


class LegacyLetterRecords(StateRecords):
    """Dead letters in format 1, in which each group has a key that begins with the table's name."""

    _registration = STREAK

    def __init__(self, client: Client, table: str, name: str) -> None:
        super().__init__(client, DEAD_LETTERS, b"", name)
        self._key = f"{table}/{name}"

    @override
    def _locate(self, group: str, item: str) -> tuple[str, str]:
        return self._key + group, item

    def groups(self) -> list[str]:
        """Return all groups, in an order in which they can be copied or deleted."""
        return [*(f"#{letter_id}" for letter_id in self.items(LETTERS)), LETTERS, RETRIES, STREAK]

    @override
    def keys(self) -> list[tuple[str, str]]:
        return [self._locate(group, item) for group in self.groups() for item in self.items(group)]

    @override
    def clear(self) -> None:
        # One at a time, so that the rest can still be found after an interruption.
        for key, sort_key in self.keys():
            self._table.delete(key, sort_key=sort_key)
