"""Writes the fences of a table, which ``features/atomic/description_fences.py`` enforces."""

from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from typing import Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import CHANGE_TABLE, TABLE_CHANGED
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.bulk_reads import bulk_get
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.features.atomic.feature import AtomicTables

# The first batch is small, because it shows whether a table has any fences in its partitions.
FIRST_PARTITIONS: Final = 4
PARTITIONS_AT_ONCE: Final = 128


def raise_fences(call: ApiCall, record: TableRecord) -> Steps[None]:
    """Make all partitions refuse writes with a description older than ``record``.

    Afterwards, each such write is either visible to reads from leaders or never applied. Raises
    ``Failure``.
    """
    table = yield from call.api.catalog.open(call, record)
    nodes = call.node.feature(AtomicTables).requests.fences.of_node
    if (yield from call.wait_for(partial(nodes.raise_everywhere, table.id, record.version))):
        return
    catalog_id = yield from call.api.catalog.catalog_table_id(call)
    for keys in _fence_keys(call, catalog_id, table.id):
        while keys:
            fences = yield from bulk_get(call, catalog_id, keys).all()
            requests = {
                key: _swap(call, catalog_id, key, fence, b"%d" % record.version)
                for key, fence in zip(keys, fences, strict=True)
                if int(fence or 0) < record.version
            }
            answers = yield from call.try_send_all(list(requests.values()))
            keys = []
            for key, answer in zip(requests, answers, strict=True):
                if isinstance(answer, Failure):
                    if answer.name != TABLE_CHANGED:
                        raise answer
                    keys.append(key)  # Another call has raised it, but perhaps not far enough.


def remove_fences(call: ApiCall, catalog_id: bytes, table_id: bytes) -> Steps[None]:
    """Delete a dropped table's fences in the partitions. Any that remain only take up space."""
    for number, keys in enumerate(_fence_keys(call, catalog_id, table_id)):
        fences = yield from bulk_get(call, catalog_id, keys).all()
        if not number and not any(fences):
            return  # They are written in this order, so the table has had none.
        found = zip(keys, fences, strict=True)
        yield from call.send_all(
            [_swap(call, catalog_id, key, fence, None) for key, fence in found if fence]
        )


def _fence_keys(call: ApiCall, catalog_id: bytes, table_id: bytes) -> Iterator[list[StorageKey]]:
    fences = call.node.feature(AtomicTables).requests.fences
    partitions = range(call.node.ring.partitions)
    starts = [0, *partitions[FIRST_PARTITIONS::PARTITIONS_AT_ONCE]]
    for first, end in pairwise([*starts, len(partitions)]):
        batch = partitions[first:end]
        yield [(fences.partition_key(catalog_id, partition), table_id) for partition in batch]


def _swap(
    call: ApiCall, catalog_id: bytes, key: StorageKey, old: bytes | None, new: bytes | None
) -> NodeRequest:
    return call.change_request(catalog_id, key, CHANGE_TABLE, msgspec.msgpack.encode([old, new]))
