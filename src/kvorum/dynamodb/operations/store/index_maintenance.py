"""Keeps secondary indexes consistent with their table.

Each index is a separate storage table, whose entries point to items. An item and its entries are in
different partitions and cannot be changed atomically. An entry is therefore created before the item
needs it, and removed only afterwards:

1. The writer *claims* the entries that the new item needs, by adding a token to each of them.
2. The item's leader writes the item only if its entries are claimed, and stores their tokens
   with the item.
3. After responding, the writer releases the claims on entries that the item no longer needs. An
   entry is deleted when its last claim is released.

At every moment, each item therefore has an entry for its current index key, and possibly others. A
reader follows the entries to their items, and judges each item by its current index key
(``items/index_reads.py``). A node that crashes between the steps leaves a claim behind, which
``tables/due_cleanup.py`` or a later reader releases.

That module also releases the claims of an item that expires. In case its node is lost first, they
also expire on their own some time after the item, so an item whose lifetime is extended beyond its
claims needs new ones.
"""

from base64 import b64encode
from typing import Any, Final

from kvorum.dynamodb.operations.errors import EmptyKeyValue, invalid, invalid_parameter
from kvorum.dynamodb.operations.schema.attribute_values import (
    ITEM_BYTES_MAX,
    Item,
    size_of,
    type_of,
)
from kvorum.dynamodb.operations.schema.key_encoding import (
    HASH_BYTES_MAX,
    RANGE_BYTES_MAX,
    KeySchema,
    key_bytes,
)
from kvorum.dynamodb.operations.store.index_types import (
    EntriesMissing,
    IndexedWrite,
    IndexEntry,
    IndexKeys,
)
from kvorum.dynamodb.operations.store.vector_entries import content_of, vector_entry_key
from kvorum.model.key_hashing import blake2b

# In a stored value, separates the item's JSON from the tokens that link it to its index entries.
# The JSON never contains a newline.
ITEM_END: Final = b"\n"
# An entry's key has only this many bytes of the item's index sort key, because the keys of storage
# engines are limited. Readers sort the entries that share such a prefix (``items/index_reads.py``).
SORT_KEY_PREFIX_BYTES: Final = 960
ATTRIBUTE_END: Final = b"\0\0"  # Terminates each attribute in an escaped sort key.
DIGEST_BYTES: Final = 16
FIVE_YEARS_SECONDS: Final = 5 * 366 * 86_400
SECONDS_DIGITS: Final = 12
# An item that is written with an expiry time in the past stays readable for this long.
EXPIRY_GRACE_SECONDS: Final = 5
# An item's reservations of index entries (claims) expire this long after the item does. The margin
# allows a write to extend the item's lifetime a little without reserving the entries again.
CLAIM_GRACE_US: Final = 86_400_000_000

StorageKey = tuple[bytes, bytes]  # The partition key and sort key of a stored item or index entry.
# For each index number, the token with which an item has claimed (reserved) its index entry.
Tokens = dict[int, str]


def digest_of(key: StorageKey) -> bytes:
    """Return a digest of an item's key, which distinguishes items that have the same index key."""
    partition_key, sort_key = key
    hashing = blake2b(partition_key, digest_size=DIGEST_BYTES)
    hashing.update(blake2b(sort_key, digest_size=DIGEST_BYTES).digest())
    return hashing.digest()


def index_entry_key(schema: KeySchema, item: Item | None, digest: bytes) -> StorageKey | None:
    """Return the key of an item's entry in an index, or None if the item has no valid index key."""
    position = index_position(schema, item, digest)
    return None if position is None else (position[0], entry_sort_key(position[1]))


def entry_sort_key(sort_key: bytes) -> bytes:
    """Shorten the sort key of an ``index_position`` to that of the stored entry."""
    if len(sort_key) <= SORT_KEY_PREFIX_BYTES + len(ATTRIBUTE_END) + DIGEST_BYTES:
        return sort_key
    return sort_key[:SORT_KEY_PREFIX_BYTES] + sort_key[-DIGEST_BYTES:]


def index_position(schema: KeySchema, item: Item | None, digest: bytes) -> StorageKey | None:
    """Like ``index_entry_key``, but with the whole sort key, which defines the index's order."""
    if item is None:
        return None
    for name, kind in schema.attributes:
        if not item.get(name, {}).get(kind):
            return None
    partition_key = schema.partition_key([item[name] for name, _ in schema.hashes])
    ranges = [key_bytes(name, item[name]) for name, _ in schema.ranges]
    if len(partition_key) > HASH_BYTES_MAX or any(
        len(range_key) > RANGE_BYTES_MAX for range_key in ranges
    ):
        # The key is too long for the index. Such an item can only have been written before the
        # index was created.
        return None
    if not ranges:
        return partition_key, digest
    return partition_key, ATTRIBUTE_END.join(map(escaped, ranges)) + ATTRIBUTE_END + digest


def entry_key_in(index: IndexKeys, item: Item | None, digest: bytes) -> StorageKey | None:
    """Like ``index_entry_key``, for an index that may be a vector index."""
    if index.vector is None or item is None:
        return index_entry_key(index.schema, item, digest)
    content = content_of(index.vector, item)
    return None if content is None else vector_entry_key(index, item, content, digest)


def entry_content(index: IndexKeys, item: Item | None) -> str:
    """Return ``IndexEntry.content`` for an item. It is empty unless the index is a vector index."""
    if index.vector is None or item is None:
        return ""
    return b64encode(content_of(index.vector, item) or b"").decode()


def escaped(sort_key: bytes) -> bytes:
    """Escape zero bytes, preserving the sort order, so that two zeros can be a terminator."""
    return sort_key.replace(b"\0", b"\0\xff")


def expiry_of(item: Item | None, attribute: str, now: int) -> int:
    """Return when an item expires, in microseconds since 1970, or 0 if it never does.

    ``now`` is the time of the write, in seconds since 1970. A time more than five years before it
    is ignored, because it is unlikely to be meant as an expiry time. Any other time in the past is
    postponed briefly, so that an application can read what it has just written.
    """
    number = (item or {}).get(attribute, {}).get("N", "").partition(".")[0]
    if (
        not number.isdigit()
        or len(number) > SECONDS_DIGITS
        or int(number) < now - FIVE_YEARS_SECONDS
    ):
        return 0
    seconds = int(number)
    return (seconds if seconds > now else now + EXPIRY_GRACE_SECONDS) * 1_000_000


def token_of(put_id: bytes, expiry: int) -> str:
    """Return the token with which a write claims (reserves) index entries.

    ``expiry`` is the item's expiry time, or 0 for none. If the item expires, the token includes the
    time at which the claims expire.
    """
    return f"{put_id.hex()}.{expiry + CLAIM_GRACE_US}" if expiry else put_id.hex()


def token_expiry(token: str) -> int:
    """Return when a token's index reservations expire, in Unix microseconds, or 0 for never."""
    return int(token.partition(".")[2] or 0)


def token_covers(token: str, expiry: int) -> bool:
    """Return whether a token's index reservations suit an item that expires at ``expiry``.

    The reservations must outlast the item. They must expire if the item expires, and only then.
    """
    end = token_expiry(token)
    return expiry < end if expiry else not end


def check_keys(name: str, schema: KeySchema, item: Item, is_update: bool = False) -> None:
    """Raise ``Failure`` if the item has a value that is invalid as a key of the index."""
    hashes = [attribute.name for attribute in schema.hashes]
    for key, kind in schema.attributes:
        value = item.get(key)
        if value is None:
            continue
        if type_of(value) != kind:
            raise invalid_parameter(
                f"Type mismatch for Index Key {key} Expected: {kind} Actual: {type_of(value)}"
                f" IndexName: {name}"
            )
        if not value[kind]:
            type_name = "string" if kind == "S" else "binary"
            fault, location = "A value specified for", f" IndexName: {name}, IndexKey: {key}"
            if is_update:
                fault, location = "The update expression attempted to update", ""
            raise invalid(
                f"One or more parameter values are not valid. {fault} a secondary index key"
                f"{' to a value that' * is_update} is not supported. The AttributeValue for a key"
                f" attribute cannot contain an empty {type_name} value.{location}",
                EmptyKeyValue,
            )
        limit = HASH_BYTES_MAX if key in hashes else RANGE_BYTES_MAX
        if len(value[kind]) > limit // 4 and (size := len(key_bytes(key, value))) > limit:
            raise invalid_parameter(
                f"Size limit exceeded for Index Key {key} Actual Size: {size} bytes"
                f" Max Size: {limit} bytes IndexName: {name}"
            )


def check_total_size(
    indexes: list[IndexKeys], item: Item, json_bytes: int, is_update: bool
) -> None:
    """Raise ``Failure`` if an item together with its local index projections is too large.

    ``json_bytes`` is the size of the item's JSON, which is an upper bound on the size of the item.
    """
    local = [index for index in indexes if not index.is_global]
    if json_bytes * (1 + len(local)) <= ITEM_BYTES_MAX:
        return
    entries = [index.project(item) for index in local]
    if sum(size_of(stored) for stored in (item, *entries) if stored) > ITEM_BYTES_MAX:
        raise invalid(f"Item size{' to update' * is_update} has exceeded the maximum allowed size")


def reconcile_claims(
    write: IndexedWrite, old: Item | None, tokens: Tokens, new: Item | None
) -> tuple[Tokens, list[list[Any]]]:
    """Return the tokens of the index entries that the new item needs, and the obsolete claims.

    A claim is a write's reservation of an index entry. Raises ``EntriesMissing`` if the item needs
    an entry that has not been claimed yet.
    """
    new_tokens: Tokens = {}
    missing: list[tuple[int, bytes, bytes]] = []
    contents: dict[str, str] = {}
    expiry = expiry_of(new, write.expiry, write.at)
    claimed = dict.fromkeys(write.claimed if token_covers(write.token, expiry) else ())
    released = [(*entry_key, write.token) for entry_key in write.claimed]
    for index in write.indexes:
        number = index.number
        is_claimed = number in tokens and token_covers(tokens[number], expiry)
        if is_claimed and index.has_same_vector(old, new):
            new_tokens[number] = tokens[number]
            continue
        after = entry_key_in(index, new, write.digest)
        before = entry_key_in(index, old, write.digest) if number in tokens else None
        if after is not None and after == before and is_claimed:
            new_tokens[number] = tokens[number]
            continue
        if before is not None:
            released.append((number, *before, tokens[number]))
        if after is None:
            continue
        if (number, *after) in claimed:
            new_tokens[number] = write.token
            released.remove((number, *after, write.token))
        else:
            missing.append((number, *after))
            if index.vector is not None:
                contents[str(number)] = entry_content(index, new)
    if missing:
        raise EntriesMissing(missing, expiry, contents)
    return new_tokens, [
        [number, *[p.hex() for p in entry_key], token] for number, *entry_key, token in released
    ]


def expiry_of_entry(entry: IndexEntry) -> int:
    """Return when an index entry's last reservation expires (Unix microseconds), or 0 for never."""
    ends = [token_expiry(token) for token in entry.claims]
    return max(ends) if all(ends) else 0


def claim(
    entry: IndexEntry | None, key: Item, token: str, at: int, content: str = ""
) -> IndexEntry:
    """Return the index entry with an added reservation (claim) for the write with ``token``."""
    claims = {} if entry is None else entry.claims
    return IndexEntry(key, claims | {token: at}, content)


def release(entry: IndexEntry | None, tokens: list[str]) -> IndexEntry | None:
    """Return the index entry without these reservations (claims), or None if none remain."""
    if entry is None:
        return None
    claims = {token: at for token, at in entry.claims.items() if token not in tokens}
    return IndexEntry(entry.key, claims, entry.content) if claims else None
