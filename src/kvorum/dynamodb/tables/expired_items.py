"""Removes the index entries of items that have expired.

The Raft leader deletes an expired item without a writer who could release the item's claims
(``store/index_maintenance.py``). The leader's node therefore does so, once the delete is committed.
If that node crashes first, or falls too far behind, the claims expire on their own a day later.
"""

from collections import deque
from functools import partial
from typing import Final

from kvorum.dynamodb.api_call import RESOURCE_NOT_FOUND, ApiCall, NodeRequest
from kvorum.dynamodb.api_state import ApiState
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.leader_functions import RELEASE_ENTRY, encode, json_of, tokens_of
from kvorum.dynamodb.runtime import Steps
from kvorum.dynamodb.schema.item_json import attributes_in
from kvorum.dynamodb.store.catalog import TableRecord
from kvorum.dynamodb.store.index_maintenance import ITEM_END, digest_of, index_entry_key
from kvorum.dynamodb.streams.records import value_in
from kvorum.features.atomic.raft.entry import changed_table_of, previous_record_of
from kvorum.model.dynamodb_names import parse_storage_name
from kvorum.model.users import AccessLevel

QUEUE_BYTES_MAX: Final = 32 << 20
BATCH_ITEMS: Final = 64
RETRY_SECONDS: Final = 5.0


class ExpiredItems:
    """The expired items whose index entries this node has yet to remove."""

    def __init__(self, api: ApiState) -> None:
        self._api = api
        self._queues: dict[bytes, deque[bytes]] = {}  # The stored items, by table id.
        self._size = 0

    def add(self, entry: bytes) -> None:
        """Take note of a committed Raft entry that deletes an expired item."""
        value, table_id = value_in(previous_record_of(entry)), changed_table_of(entry)
        if value is None or ITEM_END not in value or self._size > QUEUE_BYTES_MAX:
            return
        if table_id not in self._queues:
            self._queues[table_id] = deque()
            call = ApiCall(self._api, partial(self._drain, table_id))
            self._api.runtime.call_later(0, call.begin)
        self._queues[table_id].append(value)
        self._size += len(value)

    def _drain(self, table_id: bytes, call: ApiCall) -> Steps[bytes]:
        queue = self._queues[table_id]
        try:
            while queue:
                batch = [queue[at] for at in range(min(len(queue), BATCH_ITEMS))]
                try:
                    yield from _release_claims(call, table_id, batch)
                except Failure:
                    # A partition is unavailable. Releasing a claim twice is harmless.
                    queue.rotate(-len(batch))
                    yield from call.pause(RETRY_SECONDS)
                else:
                    self._size -= sum(len(queue.popleft()) for _ in batch)
        finally:
            self._size -= sum(map(len, self._queues.pop(table_id)))
        return b""


def _release_claims(call: ApiCall, table_id: bytes, values: list[bytes]) -> Steps[None]:
    record = yield from _description_of(call, table_id)
    if record is None:
        return
    releases: list[NodeRequest] = []
    for value in values:
        json, tokens = json_of(value), tokens_of(value)
        item = yield from call.compute(json, partial(attributes_in, json, record.definitions))
        digest = digest_of(record.schema.key_in(item))
        for index in record.indexes:
            storage = call.node.registry.by_name(record.entries_in(index))
            key = index_entry_key(record.schema_of(index.keys, index.hashes), item, digest)
            if storage is not None and key is not None and index.number in tokens:
                argument = encode([tokens[index.number]])
                releases.append(call.change_request(storage.id, key, RELEASE_ENTRY, argument))
    for result in (yield from call.try_send_all(releases)):
        if isinstance(result, Failure) and result.name != RESOURCE_NOT_FOUND:
            raise result


def _description_of(call: ApiCall, table_id: bytes) -> Steps[TableRecord | None]:
    """Return the description of the table whose items a storage table holds, if it still exists."""
    storage = call.node.registry.live(table_id)
    if storage is None or (parsed := parse_storage_name(storage.name)) is None:
        return None
    name = parsed.table
    _, record = yield from call.api.catalog.read(call, name, AccessLevel.READ)
    # The name of a storage table contains only the beginning of a long table name.
    while record is None or record.stored_in != storage.name:
        following = yield from call.api.catalog.records(call, name, 1)
        if not following or not following[0].name.startswith(parsed.table):
            return None
        record, name = following[0], following[0].name
    return record
