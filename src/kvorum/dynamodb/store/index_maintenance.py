"""Secondary indexes: tables of their own, whose entries lead to items.

An item and its entries are in different partitions, and nothing changes both at once. So an entry
comes first and goes last:

1. Whoever writes an item *claims* the entries that the new item needs, with a token.
2. The leader of the item writes it only if its entries are claimed, and keeps their tokens with it.
3. Then the claims of entries that the item has no more are released. An entry goes with its last
   claim.

A reader follows each entry to its item, and leaves out those that the item does not call for. So an
index never lacks an item, never shows one too many, and is as fresh as the table. A node that dies
in between leaves a claim behind; a reader that finds it later releases it.

Nobody releases the claims of an item that expires. So they end by themselves, some time after it,
and an item that is to stay longer than its claims needs new ones.
"""

from typing import Any, Final

import msgspec

from kvorum.dynamodb.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.schema.attribute_values import ITEM_BYTES_MAX, Item, size_of, type_of
from kvorum.dynamodb.schema.key_encoding import (
    HASH_BYTES_MAX,
    RANGE_BYTES_MAX,
    KeySchema,
    key_bytes,
)
from kvorum.model.key_hashing import blake2b

ITEM_END: Final = b"\n"  # between an item, whose JSON has none, and the tokens of its claims
KEPT_MAX: Final = 960  # bytes of an index's sort key; longer ones are in order up to there
END: Final = b"\0\0"  # behind each attribute of an escaped sort key
DIGEST_BYTES: Final = 16
FIVE_YEARS: Final = 5 * 366 * 86_400
SECONDS_DIGITS: Final = 12
LATE_SECONDS: Final = 5  # for which an item can be read that is written after its time
DAY: Final = 86_400_000_000  # for which claims stay after an item, as its time is often moved
LEFT_AFTER: Final = 300_000_000  # Microseconds after which no write comes back to use its claim.

Place = tuple[bytes, bytes]  # the partition key and sort key of an entry or item
Tokens = dict[int, str]  # by the number of the index


class IndexKeys(msgspec.Struct, array_like=True):
    """An index as a leader has to know it."""

    number: int
    name: str
    schema: KeySchema
    is_global: bool = True
    attributes: list[str] | None = None  # that it shows; None: all
    gigabytes: int = 1  # that no item collection of the table exceeds

    def shown_of(self, item: Item | None) -> Item | None:
        """Return what the index shows of an item; None if it does not have it."""
        if item is None or not all(name in item for name in self.schema.names):
            return None
        if self.attributes is None:
            return item
        return {name: item[name] for name in self.attributes if name in item}


class IndexedWrite(msgspec.Struct, array_like=True):
    """A write of an item in a table that has indexes."""

    function: bytes  # that makes the new item
    argument: bytes
    digest: bytes  # of the item's key
    indexes: list[IndexKeys]
    token: str
    claimed: list[tuple[int, bytes, bytes]]  # entries that this write has claimed
    expiry: str = ""  # the attribute that says when items expire, if they do
    at: int = 0  # when the write was asked for, in seconds since 1970


class EntriesMissing(Failure):
    """The new item needs entries that are not claimed yet."""

    def __init__(self, places: list[tuple[int, bytes, bytes]], expiry: int) -> None:
        shown = [[number, *[part.hex() for part in place]] for number, *place in places]
        super().__init__(MISSING, "", Places=shown, Expiry=expiry)


MISSING: Final = "EntriesMissing"


def digest_of(key: Place) -> bytes:
    """Return a digest of an item's key, which tells equal entries of several items apart."""
    partition_key, sort_key = key
    hashing = blake2b(partition_key, digest_size=DIGEST_BYTES)
    hashing.update(blake2b(sort_key, digest_size=DIGEST_BYTES).digest())
    return hashing.digest()


def place_of(schema: KeySchema, item: Item | None, digest: bytes) -> Place | None:
    """Return where an item stands in an index; None if it has no values for the index's keys."""
    if item is None:
        return None
    for name, kind in schema.attributes:
        if not item.get(name, {}).get(kind):
            return None
    partition_key = schema.partition_key([item[name] for name, _ in schema.hashes])
    ranges = [key_bytes(name, item[name]) for name, _ in schema.ranges]
    if len(partition_key) > HASH_BYTES_MAX or any(len(each) > RANGE_BYTES_MAX for each in ranges):
        return None  # An item that was there before the index.
    if not ranges:
        return partition_key, digest
    sort_key = END.join(map(escaped, ranges))
    end = END if len(sort_key) <= KEPT_MAX else b""
    return partition_key, sort_key[:KEPT_MAX] + end + digest


def escaped(sort_key: bytes) -> bytes:
    """Return bytes in the same order, which something else may follow behind two zeros."""
    return sort_key.replace(b"\0", b"\0\xff")


def expiry_of(item: Item | None, attribute: str, now: int) -> int:
    """Return when an item expires, in microseconds since 1970; 0: never.

    What is older than five years was hardly meant as such a time. ``now`` is the time of the write,
    in seconds since 1970: programs may read what they have written.
    """
    number = (item or {}).get(attribute, {}).get("N", "").partition(".")[0]
    if not number.isdigit() or len(number) > SECONDS_DIGITS or int(number) < now - FIVE_YEARS:
        return 0
    seconds = int(number)
    return (seconds if seconds > now else now + LATE_SECONDS) * 1_000_000


def token_of(put_id: bytes, expiry: int) -> str:
    """Return the token of a write's claims, for an item that expires at a time (0: never).

    It names when they end, too.
    """
    return f"{put_id.hex()}.{expiry + DAY}" if expiry else put_id.hex()


def end_of(token: str) -> int:
    """Return when claims with this token end, in microseconds since 1970; 0: never."""
    return int(token.partition(".")[2] or 0)


def suits(token: str, expiry: int) -> bool:
    """Return whether claims with this token end, if ever, after an item that expires at a time."""
    end = end_of(token)
    return expiry < end if expiry else not end


def check_keys(name: str, schema: KeySchema, item: Item, is_update: bool = False) -> None:
    """Refuse an item whose values cannot be keys of an index."""
    hashes = [each.name for each in schema.hashes]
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
            word = "string" if kind == "S" else "binary"
            fault, place = "A value specified for", f" IndexName: {name}, IndexKey: {key}"
            if is_update:
                fault, place = "The update expression attempted to update", ""
            raise invalid(
                f"One or more parameter values are not valid. {fault} a secondary index key"
                f"{' to a value that' * is_update} is not supported. The AttributeValue for a key"
                f" attribute cannot contain an empty {word} value.{place}"
            )
        most = HASH_BYTES_MAX if key in hashes else RANGE_BYTES_MAX
        if len(value[kind]) > most // 4 and (size := len(key_bytes(key, value))) > most:
            raise invalid_parameter(
                f"Size limit exceeded for Index Key {key} Actual Size: {size} bytes"
                f" Max Size: {most} bytes IndexName: {name}"
            )


def check_total(indexes: list[IndexKeys], item: Item, most: int, is_update: bool) -> None:
    """Refuse an item that is too large with its entries in local indexes.

    ``most`` is the size of its JSON, which is more than its own.
    """
    local = [index for index in indexes if not index.is_global]
    if most * (1 + len(local)) <= ITEM_BYTES_MAX:
        return
    entries = [index.shown_of(item) for index in local]
    if sum(size_of(each) for each in (item, *entries) if each) > ITEM_BYTES_MAX:
        raise invalid(f"Item size{' to update' * is_update} has exceeded the maximum allowed size")


def follow(
    write: IndexedWrite, old: Item | None, tokens: Tokens, new: Item | None
) -> tuple[Tokens, list[list[Any]]]:
    """Return the tokens of the new item's entries, and the claims that nobody needs any more.

    Raises ``EntriesMissing`` if an entry has to be claimed first.
    """
    kept: Tokens = {}
    missing: list[tuple[int, bytes, bytes]] = []
    expiry = expiry_of(new, write.expiry, write.at)
    claimed = dict.fromkeys(write.claimed if suits(write.token, expiry) else ())
    released = [(*place, write.token) for place in write.claimed]
    for index in write.indexes:
        number = index.number
        after = place_of(index.schema, new, write.digest)
        before = place_of(index.schema, old, write.digest) if number in tokens else None
        if after is not None and after == before and suits(tokens[number], expiry):
            kept[number] = tokens[number]
            continue
        if before is not None:
            released.append((number, *before, tokens[number]))
        if after is None:
            continue
        if (number, *after) in claimed:
            kept[number] = write.token
            released.remove((number, *after, write.token))
        else:
            missing.append((number, *after))
    if missing:
        raise EntriesMissing(missing, expiry)
    return kept, [[number, *[p.hex() for p in place], token] for number, *place, token in released]


class Entry(msgspec.Struct):
    """An entry as it is stored."""

    key: Item  # of the item
    claims: dict[str, int] = {}  # tokens, and when each came, in microseconds since 1970


def expiry_of_entry(entry: Entry) -> int:
    """Return when the last claim of an entry ends, in microseconds since 1970; 0: never."""
    ends = [end_of(token) for token in entry.claims]
    return max(ends) if all(ends) else 0


def claim(entry: Entry | None, key: Item, token: str, at: int) -> Entry:
    """Return an entry with one more claim."""
    claims = {} if entry is None else entry.claims
    return Entry(key, claims | {token: at})


def release(entry: Entry | None, tokens: list[str]) -> Entry | None:
    """Return an entry without these claims; None if it has no others."""
    if entry is None:
        return None
    claims = {token: at for token, at in entry.claims.items() if token not in tokens}
    return Entry(entry.key, claims) if claims else None
