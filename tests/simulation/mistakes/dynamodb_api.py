"""Deliberate mistakes in the meaning of DynamoDB requests, which the API model must catch."""

from unittest.mock import ANY

from msgspec.structs import replace

from kvorum.dynamodb.operations.items import single_item as operations
from kvorum.dynamodb.operations.schema.request_types import DeleteItem
from kvorum.dynamodb.operations.store import vector_entries
from kvorum.dynamodb.operations.store.pending_write import PendingWrite
from kvorum.dynamodb.operations.vectors import search
from kvorum.dynamodb.operations.vectors.cache import VectorCache


def delete_item_ignores_its_condition(patch):
    write_of = operations.write_of

    def without_condition(table, request, expressions=None):
        if isinstance(request, DeleteItem):
            request = replace(
                request, condition_expression=None, expected=None, conditional_operator=None
            )
        return write_of(table, request, expressions)

    patch.setattr(operations, "write_of", without_condition)


def writes_leave_stale_index_entries(patch):
    """This alone is harmless, because readers judge each item by its current attributes."""
    take_releases = PendingWrite.take_releases
    patch.setattr(PendingWrite, "take_releases", lambda self: take_releases(self)[:0])


def search_trusts_stale_index_entries(patch):
    writes_leave_stale_index_entries(patch)
    patch.setattr(search, "vector_entry_key", lambda *_: (b"", ANY))


def vector_cache_misses_writes(patch):
    patch.setattr(VectorCache, "_on_write", lambda self, key: None)


def new_vector_keeps_its_stale_index_entry(patch):
    patch.setattr(vector_entries, "xxh3_128_digest", lambda content: bytes(16))
