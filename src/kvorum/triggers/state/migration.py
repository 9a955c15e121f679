"""Takes over a trigger's state from format 1, which is keyed by the name of the table.

The active process moves the position first, and then the dead letters. Each is deleted only after
it has been copied, so an interrupted migration is simply repeated.

Format 1 has the keys ``trigger/TABLE/NAME`` in ``kvorum.leases``, ``TABLE/trigger/NAME`` in
``kvorum.consumers``, and ``TABLE/NAME`` in ``kvorum.dead-letters``. A trigger migrates them when it
becomes active. Until then they belong to whichever table has that name.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import msgspec

from kvorum.client.arguments import BYTES
from kvorum.client.changes import Consumer
from kvorum.client.dynamodb import DynamoRequest, body_of
from kvorum.client.locks.lease import Lease
from kvorum.client.results import Found
from kvorum.client.sync_client import Client
from kvorum.errors import UnknownTable
from kvorum.model.lease_record import LeaseRecord
from kvorum.model.tables import CONSUMERS, LEASES
from kvorum.triggers.event import Event
from kvorum.triggers.source_table import SourceTable
from kvorum.triggers.state.records import LegacyLetterRecords

# Compatibility with data of 0.8.0: after a migration, it left this record in the old lease's place.
MIGRATED: Final = LeaseRecord(
    "migrated", "a newer release of kvorum", 7 * 86_400 * 1_000_000, b""
).encode()


def legacy_lease_key(table: str, name: str) -> str:
    return f"trigger/{table}/{name}"


def legacy_position_key(table: str, name: str) -> str:
    return f"{table}/trigger/{name}"


def legacy_feed_position(table: str, name: str, found: Found[bytes]) -> list[int]:
    """Decode the position of a trigger on an atomic table. Raises ``BadRequest``."""
    consumer = Consumer(table, f"trigger/{name}", BYTES, anew=False)
    consumer.resume(CONSUMERS, found)
    return consumer.saved


class PositionMigration:
    """Moves the position of a trigger that reads a log out of its old lease."""

    def __init__(self, client: Client, table: SourceTable, name: str, ttl_us: int) -> None:
        self._client = client
        self._table = table
        self._name = name
        self.lease = Lease(client.runtime, LEASES, legacy_lease_key(table.name, name), ttl_us)

    def run(self, wait_us: int, copy_position: Callable[[bytes], None]) -> bool:
        """Pass the old lease's payload to ``copy_position``. Return False if the lease is taken."""
        client, lease = self._client, self.lease
        if not LegacyLetterRecords(client, self._table.name, self._name).is_registered():
            return True
        leases = client.table(LEASES)
        if leases.get(lease.key).value != MIGRATED:
            if not lease.token and not lease.acquire(wait_us):
                return False
            copy_position(lease.payload)
            lease.check()
        if self._table.items is None:
            with suppress(UnknownTable):
                client.table(CONSUMERS).delete(legacy_position_key(self._table.name, self._name))
        lease.release()
        leases.delete(lease.key)
        return True


def is_current(client: Client, table: SourceTable, event: Event) -> bool:
    """Return whether a key of an atomic or DynamoDB table is known to be as an event left it.

    Format 1 does not record whether a newer change has been delivered, so the table has to tell.
    """
    if table.items is None:
        found = client.table(table.name).get(event.key, sort_key=event.sort_key)
        return tuple(found.data) == event.values
    name, key = table.items.name, table.items.key(event.key, event.sort_key)
    request = DynamoRequest("GetItem", {"TableName": name, "Key": key, "ConsistentRead": True})
    item = msgspec.json.decode(body_of(client.runtime.run(request), name)).get("Item")
    if item is None:
        return event.deleted
    return [item] == [msgspec.json.decode(image) for image in event.values]
