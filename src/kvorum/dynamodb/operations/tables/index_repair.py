"""Compares an index with its table: restores missing entries and removes orphaned ones.

Both run while clients write. Adding a claim is always safe, because readers ignore an entry that
does not match its item. A claim is released only if its item does not use it, and it is so old that
the write which made it can no longer arrive. ``dynamodb/store/index_maintenance.py`` explains
claims.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from kvorum.base.durations import CLAIM_ABANDONED_AFTER
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import (
    CLAIM_ENTRY,
    RELEASE_ENTRY,
    decode_entry,
    decode_item,
    encode,
    tokens_of,
)
from kvorum.dynamodb.operations.node_call import REQUESTS_PER_YIELD, NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.cuts import resolve_undo
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey, digest_of, entry_key_in
from kvorum.dynamodb.operations.store.index_types import IndexEntry
from kvorum.model.dynamodb_locks import lock_of
from kvorum.wire.messages.listing import KeysAnswer, KeysQuery

# Number of index entries that are compared with their items at once. The number is small, because
# each item can be as large as 400 KB.
PAGE_ENTRIES: Final = REQUESTS_PER_YIELD


class Claim(NamedTuple):
    """A reservation (claim) of an index entry, which a stored item relies on."""

    index_id: bytes  # The id of the storage table that holds the index entries.
    storage_key: StorageKey
    key: Item  # The primary key of the item.
    token: str
    content: str = ""  # See ``IndexEntry``.


def restore_claims(call: ApiCall, claims: Sequence[Claim]) -> Steps[None]:
    """Recreate the index entries and reservations in ``claims`` that are missing."""
    entries = yield from call.send_all(
        [call.get_request(claim.index_id, claim.storage_key) for claim in claims]
    )
    wall = call.env.wall
    yield from call.send_all(
        [
            call.change_request(
                claim.index_id,
                claim.storage_key,
                CLAIM_ENTRY,
                encode([claim.key, claim.token, wall, *filter(None, [claim.content])]),
            )
            for claim, entry in zip(claims, entries, strict=True)
            if entry is None or claim.token not in decode_entry(entry).claims
        ]
    )


def remove_orphans(
    call: ApiCall, table: DynamoTable, index: SecondaryIndex, position: str, duration: int
) -> Steps[str | None]:
    """Remove index entries that no item needs, working for ``duration`` microseconds.

    Start at ``position``. Return the position to continue from, or None at the end of the index.
    """
    env = call.env
    until = env.now + duration
    start = bytes.fromhex(position)
    while True:
        # List the keys instead of scanning, because a scan omits the partition keys that are needed
        # to change an entry.
        page: KeysAnswer = yield from call.send_control(
            KeysQuery(0, index.id, b"", start, PAGE_ENTRIES)
        )
        if page.text:
            raise Failure("ServiceUnavailable", page.text)
        yield from release_unused(call, table, index, page.keys)
        start = page.start
        if not start:
            return None
        if env.now >= until:
            return start.hex()


def release_unused(
    call: ApiCall, table: DynamoTable, index: SecondaryIndex, keys: list[StorageKey]
) -> Steps[None]:
    """Release the abandoned claims of some index entries."""
    stored = yield from call.send_all([call.get_request(index.id, key) for key in keys])
    entries = {
        key: decode_entry(value)
        for key, value in zip(keys, stored, strict=True)
        if value is not None
    }
    values = yield from call.send_all(
        [call.get_request(table.id, table.schema.key_of(entry.key)) for entry in entries.values()]
    )
    values = yield from resolve_undo(call, values)
    wall = call.node.peer_clocks.wall

    def unused() -> list[list[str]]:
        return [
            _unused_tokens(table, index, key, entry, value, wall)
            for (key, entry), value in zip(entries.items(), values, strict=True)
        ]

    unused_tokens = yield from call.compute(b"".join([value or b"" for value in values]), unused)
    releases: list[NodeRequest] = [
        call.change_request(index.id, key, RELEASE_ENTRY, encode(tokens))
        for key, tokens in zip(entries, unused_tokens, strict=True)
        if tokens
    ]
    yield from call.send_all(releases)


def _unused_tokens(
    table: DynamoTable,
    index: SecondaryIndex,
    entry_key: StorageKey,
    entry: IndexEntry,
    value: bytes | None,
    wall: int,
) -> list[str]:
    """Return the tokens of an index entry's reservations that the indexed item does not use."""
    if lock_of(value) is not None:
        # A transaction has locked the item, so it is not known yet which version the index must
        # reflect.
        return []
    used = None
    digest = digest_of(table.schema.key_of(entry.key))
    if value is not None and entry_key_in(index.keys, decode_item(value), digest) == entry_key:
        used = tokens_of(value).get(index.number)
        if used not in entry.claims:
            # The item needs this index entry, but the item's own reservation of the entry is
            # missing. Releasing the other reservations would delete the entry, and so remove the
            # item from the index.
            return []
    return [
        token
        for token, at in entry.claims.items()
        if token != used and at < wall - CLAIM_ABANDONED_AFTER.us
    ]
