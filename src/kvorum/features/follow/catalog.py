"""Creates and drops consumers, by creating and dropping their internal tables."""

from collections.abc import Callable
from typing import Final

import msgspec

from kvorum.errors import BadRequest
from kvorum.model.consumers import ConsumerId, consumer_of, internal_table_id
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.tables import TableSettings
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.table_service import Tables
from kvorum.wire.messages import Message

CONSUMERS_MAX: Final = 32  # The limit for one table. Each consumer adds work to every put.
# A dropped internal table gets an ordinary name, so that it no longer identifies a consumer.
DROPPED_NAME: Final = "dropped-consumer"


class Catalog:
    """The consumers that this node's table registry describes."""

    def __init__(self, shared: SharedState, tables: Tables, clocks: PeerClocks) -> None:
        self._clocks = clocks
        self._shared = shared
        self._tables = tables
        self._registry = shared.registry
        # The consumers that depend on a table, by the id of the followed or internal table.
        self._dependents: dict[bytes, dict[ConsumerId, None]] = {}

    def affected_by(self, table: TableSettings) -> list[ConsumerId]:
        """Note a new or changed table, and return the consumers that it concerns."""
        if (consumer := consumer_of(table.name)) is not None:
            for table_id in self._table_ids(consumer):
                self._dependents.setdefault(table_id, {})[consumer] = None
        return list(self._dependents.get(table.id, ()))

    def _table_ids(self, consumer: ConsumerId) -> list[bytes]:
        internal = map(self.id_of, (consumer.receipts_table, consumer.lease_table))
        return [consumer.table_id, *internal]

    def id_of(self, internal_name: str) -> bytes:
        """Return the id of an internal table."""
        return internal_table_id(self._shared.ring.hash_key, internal_name)

    def receipts_of(self, consumer: ConsumerId) -> TableSettings | None:
        """Return a consumer's table of receipts, or None unless this node knows all its tables."""
        registry = self._registry
        if registry.live(consumer.table_id) and registry.by_name(consumer.lease_table):
            return registry.by_name(consumer.receipts_table)
        return None

    def is_dropped(self, consumer: ConsumerId) -> bool:
        """Return whether the consumer or the table that it follows has been dropped."""
        dropped = self._registry.dropped_ids
        return any(table_id in dropped for table_id in self._table_ids(consumer))

    def consumers(self, table_id: bytes = b"") -> list[ConsumerId]:
        """Return the consumers of one table, or of all tables."""
        named = {consumer_of(table.name) for table in self._registry.internal_tables()}
        return sorted(
            consumer
            for consumer in named
            if consumer is not None
            and table_id in (b"", consumer.table_id)
            and self.receipts_of(consumer) is not None
        )

    def current(self, table_id: bytes, name: str) -> ConsumerId:
        """Return the id that the consumer of this name has, or would get if it were created."""
        consumer = ConsumerId(table_id, name, 0)
        while self.is_dropped(consumer):
            consumer = consumer._replace(incarnation=consumer.incarnation + 1)
        return consumer

    def find(
        self,
        client: ClientChannel,
        request: int,
        table_id: bytes,
        name: str,
        handle: Callable[[ConsumerId], None],
    ) -> None:
        """Pass the result of ``current`` to ``handle``, once the voters have confirmed it.

        This node may have missed the drop of a consumer, and its successor. Without the voters, a
        worker looks for an existing consumer in the node's list instead. Raises ``Refused``.
        """
        asked = self.current(table_id, name)

        def on_confirmed() -> None:
            self._tables.live(table_id)
            if self.current(table_id, name) == asked:
                handle(asked)
            else:
                self.find(client, request, table_id, name, handle)

        outcome = f"the consumer {name!r} cannot be looked up, created or dropped"
        ids = self._table_ids(asked)
        self._tables.changes.ask_voters(client, request, ([], ids), on_confirmed, outcome)

    def create(
        self,
        client: ClientChannel,
        request: int,
        consumer: ConsumerId,
        respond: Callable[[], Message],
    ) -> None:
        """Create a consumer's tables on all members, and then respond. Raises ``Refused``."""
        shared = self._shared
        if len(self.consumers(consumer.table_id)) >= CONSUMERS_MAX:
            raise BadRequest(
                f"the table already has {CONSUMERS_MAX} consumers, which is the limit; drop one "
                "that is no longer used"
            )
        self._tables.check_writable()
        majority = shared.ring.n // 2 + 1
        lacks_disks = shared.store.volatile or any(shared.peer_features.volatile.values())
        # ``skip_existing`` takes this version for the time of the creation. It must not be older
        # than the earlier writes of a peer whose clock is slightly ahead.
        clock, member = self._tables.next_version(None)
        receipts = TableSettings(
            consumer.receipts_table,
            self.id_of(consumer.receipts_table),
            majority,
            majority,
            Resolution.LWW,
            Durability.NONE if lacks_disks else Durability.ALL,
            sloppy=False,
            version=(clock + self._clocks.largest_lead_us(), member),
        )
        lease = msgspec.structs.replace(
            receipts,
            name=consumer.lease_table,
            id=self.id_of(consumer.lease_table),
            resolution=Resolution.ATOMIC,
            durability=Durability.QUORUM,
        )
        self._change(client, request, [receipts, lease], respond)

    def drop(
        self,
        client: ClientChannel,
        request: int,
        consumer: ConsumerId,
        respond: Callable[[], Message],
    ) -> None:
        """Drop a consumer's tables on all members, and then respond. Raises ``Refused``."""
        self._tables.check_writable()
        tables = map(self._registry.by_name, (consumer.receipts_table, consumer.lease_table))
        self._change(
            client, request, [_dropped(table) for table in tables if table is not None], respond
        )

    def _change(
        self,
        client: ClientChannel,
        request: int,
        tables: list[TableSettings],
        respond: Callable[[], Message],
    ) -> None:
        for table in tables:
            self._tables.adopt(table)
        response = respond()
        self._tables.changes.replicate(
            client, request, tables, [], lambda unreached: response, needs_majority=True
        )

    def drop_if_orphaned(self, consumer: ConsumerId) -> None:
        """Drop a consumer's internal tables if one of them or the followed table has been dropped.

        Every node does this by itself, because a consumer may be created on one side of a network
        partition while its table is dropped on the other.
        """
        if not self.is_dropped(consumer):
            return
        for table_id in self._table_ids(consumer):
            dependents = self._dependents.get(table_id, {})
            dependents.pop(consumer, None)
            if not dependents:
                self._dependents.pop(table_id, None)
        for name in (consumer.receipts_table, consumer.lease_table):
            if (table := self._registry.by_name(name)) is not None:
                self._tables.adopt(_dropped(table))


def _dropped(table: TableSettings) -> TableSettings:
    return msgspec.structs.replace(
        table, name=DROPPED_NAME, dropped=True, resolution=Resolution.SIBLINGS
    )
