"""Compares an index with its table: restores missing entries and removes orphaned ones.

Both run while clients write. Adding a claim is always safe, because readers ignore an entry that
does not match its item. A claim is released only if its item does not use it, and it is so old that
the write which made it can no longer arrive. ``dynamodb/store/index_maintenance.py`` explains
claims.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from kvorum.dynamodb.api_call import ASKED_AT_ONCE, Call, Question, Steps
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.leader_functions import (
    CLAIM_ENTRY,
    RELEASE_ENTRY,
    decode_entry,
    decode_item,
    encode,
    tokens_of,
)
from kvorum.dynamodb.schema.attribute_values import Item
from kvorum.dynamodb.store.catalog import Index, Table
from kvorum.dynamodb.store.index_maintenance import LEFT_AFTER, Entry, Place, digest_of, place_of
from kvorum.dynamodb.store.locks import lock_of
from kvorum.wire.messages.listing import KeysAnswer, KeysQuery

# Number of entries that are compared at once. It is small because each may point to an item of 400
# KB.
PAGE_ENTRIES: Final = ASKED_AT_ONCE


class Claim(NamedTuple):
    """A claim that a stored item relies on."""

    index_id: bytes  # The id of the storage table that holds the index entries.
    place: Place
    key: Item  # The primary key of the item.
    token: str


def restore_claims(call: Call, claims: Sequence[Claim]) -> Steps[None]:
    """Recreate any of these claims that are missing from their indexes."""
    entries = yield from call.ask([call.get(each.index_id, each.place) for each in claims])
    wall = call.connection.turns.env.wall
    yield from call.ask(
        [
            call.change(
                each.index_id, each.place, CLAIM_ENTRY, encode([each.key, each.token, wall])
            )
            for each, entry in zip(claims, entries, strict=True)
            if entry is None or each.token not in decode_entry(entry).claims
        ]
    )


def remove_orphans(
    call: Call, table: Table, index: Index, position: str, duration: int
) -> Steps[str | None]:
    """Release the unused claims of an index from ``position`` on, for ``duration`` microseconds.

    Return the position to continue from, or None at the end of the index.
    """
    env = call.connection.turns.env
    until = env.now + duration
    start = bytes.fromhex(position)
    while True:
        # List the keys instead of scanning, because a scan omits the partition keys that are needed
        # to change an entry.
        page: KeysAnswer = yield from call.tell(KeysQuery(0, index.id, b"", start, PAGE_ENTRIES))
        if page.text:
            raise Failure("ServiceUnavailable", page.text)
        yield from _release_unused(call, table, index, page.keys)
        start = page.start
        if not start:
            return None
        if env.now >= until:
            return start.hex()


def _release_unused(call: Call, table: Table, index: Index, places: list[Place]) -> Steps[None]:
    stored = yield from call.ask([call.get(index.id, place) for place in places])
    entries = {
        place: decode_entry(value)
        for place, value in zip(places, stored, strict=True)
        if value is not None
    }
    values = yield from call.ask(
        [call.get(table.id, table.schema.key_of(entry.key)) for entry in entries.values()]
    )
    wall = call.connection.turns.env.wall

    def unused() -> list[list[str]]:
        return [
            _unused_tokens(table, index, place, entry, value, wall)
            for (place, entry), value in zip(entries.items(), values, strict=True)
        ]

    found = yield from call.apart(b"".join([value or b"" for value in values]), unused)
    releases: list[Question] = [
        call.change(index.id, place, RELEASE_ENTRY, encode(tokens))
        for place, tokens in zip(entries, found, strict=True)
        if tokens
    ]
    yield from call.ask(releases)


def _unused_tokens(
    table: Table, index: Index, place: Place, entry: Entry, value: bytes | None, wall: int
) -> list[str]:
    """Return the tokens of an entry that can be released, given the stored value of its item."""
    if lock_of(value) is not None:
        return []  # It is not known yet which version of the item will stay.
    used = None
    digest = digest_of(table.schema.key_of(entry.key))
    if value is not None and place_of(index.schema, decode_item(value), digest) == place:
        used = tokens_of(value).get(index.number)
        if used not in entry.claims:
            # The item's own claim is missing, so only the other claims keep the item in the index.
            return []
    return [token for token, at in entry.claims.items() if token != used and at < wall - LEFT_AFTER]
