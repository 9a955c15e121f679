"""Handles the diagnostic queries about stored records: local reads and ``explain``.

A local read returns one node's stored record and hint for a key, without any read repair.
``explain`` collects local reads from all owners and listed fallback nodes of the key, and reports
which of them did not respond.
"""

from typing import Final

from kvorum.errors import BadRequest
from kvorum.model.key_hashing import (
    POSITION_OFFSET,
    SPACE_RECORDS,
    TABLE_ID_BYTES,
    TABLE_ID_OFFSET,
    engine_key,
)
from kvorum.model.records.stored_record import local_dot_of, record_of
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.codec import encode
from kvorum.wire.messages import (
    LOCAL_KEYS_MAX,
    ExplainAnswer,
    ExplainQuery,
    LocalAnswer,
    LocalQuery,
    LocalRead,
    LocalRecord,
)

NO_RESPONSE_TEXTS: Final = {
    NoResponse.DISCONNECTED: "not connected",
    NoResponse.TIMED_OUT: "no answer within 1 s",
    NoResponse.RESTARTED: "restarted after its response",
}


class Inspection:
    """Handles local reads and ``explain`` requests."""

    def __init__(self, shared: SharedState, hints: Hints) -> None:
        self._shared = shared
        self._hints = hints

    def local_read(self, request: int, key: bytes) -> LocalRecord:
        """Return this node's stored record and hint for a key."""
        record = self._local_record(request, key)
        hint = self._hints.hint(key) if key[:1] == SPACE_RECORDS else None
        if hint is not None:
            record.hint = record_of(hint.copy)
            record.hint_for = list(hint.owners)
            record.hint_age = max(self._shared.env.wall - hint.created, 0)
        return record

    def _local_record(self, request: int, key: bytes) -> LocalRecord:
        shared = self._shared
        # Read the key only if it is the key of a table record. The store's other keys hold internal
        # data, which must not be decoded as a record.
        stored = shared.store.get(key) if key[:1] == SPACE_RECORDS else None
        if stored is None:
            return LocalRecord(request, shared.me, None)
        if not stored:
            return LocalRecord(request, shared.me, None, quarantined=True)
        store = shared.store
        on_disk = not store.volatile and (
            store.durable_position >= store.position or store.buffer.is_sync_postponed
        )
        own = local_dot_of(stored)
        local_dot = b"" if own[:8] != store.store_id else own
        record = LocalRecord(request, shared.me, record_of(stored), False, on_disk, local_dot)
        record.volatile = store.volatile
        return record

    def on_local_query(self, client: ClientChannel, query: LocalQuery) -> None:
        """Respond with this node's stored records for some keys."""
        if len(query.table_id) != TABLE_ID_BYTES or len(query.keys) > LOCAL_KEYS_MAX:
            raise BadRequest(
                f"the table id must have {TABLE_ID_BYTES} bytes, and at most {LOCAL_KEYS_MAX} "
                "keys can be looked up in one request"
            )
        hash_key = self._shared.ring.hash_key
        records = [
            self.local_read(0, engine_key(hash_key, query.table_id, partition_key, sort_key))
            for partition_key, sort_key in query.keys
        ]
        client.send(encode(LocalAnswer(query.request, records)))

    def on_explain(self, client: ClientChannel, query: ExplainQuery) -> None:
        """Ask all owners and fallback nodes of a key for their stored records."""
        shared = self._shared
        ring = shared.ring
        if len(query.table_id) != TABLE_ID_BYTES:
            raise BadRequest(
                f"the client sent an invalid request (the table id must have {TABLE_ID_BYTES} "
                f"bytes, but it has {len(query.table_id)}); use the same kvorum version as the "
                "nodes"
            )
        key = engine_key(ring.hash_key, query.table_id, query.partition_key, query.sort_key)
        partition = ring.partition_of_engine_key(key)
        owners = ring.owners(partition)
        table = shared.registry.by_id(query.table_id)
        response = ExplainAnswer(
            query.request,
            key[POSITION_OFFSET:TABLE_ID_OFFSET],
            partition,
            ring.partition_epoch(partition),
            list(owners),
            [],
            [],
            resolution=0 if table is None else table.resolution,
        )
        fallbacks = list(ring.fallbacks(partition))
        members = [*owners, *fallbacks]
        records = {shared.me: self.local_read(0, key)} if shared.me in members else {}

        def respond(results: dict[int, LocalRecord | NoResponse]) -> None:
            for member, result in results.items():
                if isinstance(result, NoResponse):
                    records[member] = LocalRecord(0, member, None, text=NO_RESPONSE_TEXTS[result])
                else:
                    records[member] = result
            response.replicas = [records[member] for member in owners]
            response.fallbacks = [records[member] for member in fallbacks]
            if not client.closed:
                client.send(encode(response))

        reads = {member: LocalRead(0, key) for member in members if member != shared.me}
        shared.queries.ask_all(reads, LocalRecord, respond)
