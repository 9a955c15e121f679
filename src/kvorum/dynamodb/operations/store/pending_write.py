"""One write of an item: its request to the leader, and the index entries that it has claimed."""

from typing import Final, NamedTuple, TypeAlias

import msgspec

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import (
    CHECK_ITEM,
    CLAIM_ENTRY,
    IF_UNCHANGED,
    LOCK_ITEM,
    RELEASE_ENTRY,
    TOUCH_ITEM,
    UPDATE_ITEM,
    WRITE_INDEXED,
    encode,
)
from kvorum.dynamodb.operations.node_call import NodeCall, NodeRequest
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.index_maintenance import (
    EXPIRY_GRACE_SECONDS,
    ITEM_END,
    StorageKey,
    digest_of,
    entry_content,
    entry_key_in,
    expiry_of,
    token_covers,
    token_of,
)
from kvorum.dynamodb.operations.store.index_types import IndexedWrite
from kvorum.model.dynamodb_locks import LockRequest

# The number of an index, and the partition key and sort key of one of its entries.
EntryKey: TypeAlias = tuple[int, bytes, bytes]
_pack: Final = msgspec.msgpack.Encoder().encode


class ItemWrite(NamedTuple):
    """One write of an item, expressed as a leader function and its argument."""

    table: DynamoTable
    storage_key: StorageKey
    item: Item  # The whole item, or at least its key.
    function: bytes
    argument: bytes
    # If set, the write is applied only if the current item has this ``item_digest``.
    expected_digest: bytes | None = None
    # The indexes that probably lack an entry for ``item``. Claiming these entries in advance saves
    # the request that the leader would refuse.
    new_in: tuple[SecondaryIndex, ...] = ()
    # Whether the item may have an attribute that does not fit an index. It then gets no entry in
    # that index, like an item that is older than the index.
    allows_unindexed: bool = False


class PendingWrite:
    """A write in progress. If ``lock`` is set, the write only locks the item for a transaction."""

    __slots__ = (
        "_digest", "answer", "call", "claimed", "is_in_doubt", "last_sent", "lock", "put_id",
        "token", "wants_item", "write",
    )  # fmt: skip

    def __init__(
        self, call: NodeCall, write: ItemWrite, put_id: bytes, lock: tuple[bytes, int] | None = None
    ) -> None:
        self.call = call
        self.write = write
        self.put_id = put_id
        self.token = ""
        # The transaction's id, and the time at which the transaction was requested.
        self.lock = lock
        self.claimed: list[EntryKey] = []
        self.answer: bytes | Failure | None = None
        # Whether an attempt that got no response, as from a frozen leader, may still be applied.
        self.is_in_doubt = False
        # Whether the leader should include the current item when it asks for index entries.
        self.wants_item = False
        # The function and argument that were last sent to the leader.
        self.last_sent = write.function, write.argument
        self._digest = digest_of(write.storage_key) if write.table.indexes else b""

    @property
    def error(self) -> str:
        """The name of the write's latest failure, or an empty string."""
        answer = self.answer
        return answer.name if isinstance(answer, Failure) else ""

    def note_doubt(self, answer: bytes | Failure | None) -> None:
        """Continue as a retry if ``answer`` says that another attempt may still be applied."""
        if isinstance(answer, Failure) and answer.is_in_doubt:
            self.is_in_doubt = self.call.is_retry = True

    def allow_for_doubt(self) -> None:
        """Turn a failure into a server error, unless it also rules out the attempt in doubt."""
        answer = self.answer
        if self.is_in_doubt and isinstance(answer, Failure) and not answer.is_final:
            self.answer = Failure("InternalServerError", f"The write may be applied ({answer})")

    def use_description(self, table: DynamoTable) -> None:
        """Continue with a newer description of the table."""
        old = self.write
        self.write = ItemWrite(
            table,
            old.storage_key,
            old.item,
            old.function,
            old.argument,
            old.expected_digest,
            allows_unindexed=old.allows_unindexed,
        )
        self._digest = digest_of(old.storage_key)
        self.claimed = [entry for entry in self.claimed if entry[0] in table.index_ids]

    def frame(self, number: int) -> bytes:
        """Build the frame that sends this write to the leader as request ``number``.

        Frames are built on demand, because encoding many large items at once would stall the event
        loop.
        """
        write = self.write
        table, function, argument = write.table, write.function, write.argument
        if not table.is_plain:
            indexed_write = IndexedWrite(
                function,
                argument,
                self._digest,
                table.index_keys,
                self.token,
                self.claimed,
                table.expiry,
                self._written_at(),
                takes_turns=function == UPDATE_ITEM,
                wants_item=self.wants_item,
                allows_unindexed=write.allows_unindexed,
            )
            function, argument = WRITE_INDEXED, _pack(indexed_write)
        if write.expected_digest is not None:
            function, argument = IF_UNCHANGED, _pack([write.expected_digest, function, argument])
        if self.lock is not None:
            function, argument = LOCK_ITEM, _pack(LockRequest(*self.lock, function, argument))
        self.last_sent = function, argument
        return self.request(function, argument)(number)

    def request(self, function: bytes, argument: bytes) -> NodeRequest:
        """Build a request that applies a function to the item under this write's put id."""
        write, call = self.write, self.call
        # Rewriting an item unchanged (a touch) is safe to repeat, so the leader need not reject it
        # for being too old to deduplicate.
        age = 0 if write.function == TOUCH_ITEM else call.age
        return call.change_request(
            write.table.id,
            write.storage_key,
            function,
            argument,
            self.put_id,
            age,
            write.table.version,
            call.write_lifetime,
        )

    def _written_at(self) -> int:
        at = self.call.env.wall // 1_000_000
        # An item that is written with a past expiry time normally stays readable for a short grace
        # period. A touch or a condition check has none, or repeating it would keep the item alive.
        return at - EXPIRY_GRACE_SECONDS if self.write.function in (TOUCH_ITEM, CHECK_ITEM) else at

    def claim_missing(self, missing: Failure) -> list[NodeRequest]:
        """Build the requests that claim the entries that the leader has asked for."""
        entries = [
            (number, bytes.fromhex(partition_key), bytes.fromhex(sort_key))
            for number, partition_key, sort_key in missing.fields["Places"]
        ]
        return self._claim(entries, missing.fields["Expiry"], missing.fields.get("Contents", {}))

    def claim_expected(
        self, indexes: tuple[SecondaryIndex, ...], old: Item | None, new: Item | None
    ) -> list[NodeRequest]:
        """Build the requests that claim the entries for a change from ``old`` to ``new``."""
        entries: list[EntryKey] = []
        contents: dict[str, str] = {}
        for index in indexes:
            if index.keys.has_same_vector(old, new):
                continue
            key = entry_key_in(index.keys, new, self._digest)
            if key is not None and key != entry_key_in(index.keys, old, self._digest):
                entries.append((index.number, key[0], key[1]))
                if index.keys.vector is not None:
                    contents[str(index.number)] = entry_content(index.keys, new)
        expiry = expiry_of(new, self.write.table.expiry, self._written_at())
        return self._claim(entries, expiry, contents)

    def _claim(
        self, entries: list[EntryKey], expiry: int, contents: dict[str, str]
    ) -> list[NodeRequest]:
        """``contents`` is as in ``EntriesMissing``."""
        call, requests = self.call, []
        if not self.claimed or not token_covers(self.token, expiry):
            if not self.is_in_doubt:  # Otherwise, the attempt in doubt may rely on these claims.
                requests = [self.release(entry, self.token) for entry in self.claimed]
            # The token is not derived from the put id, which all attempts of a call share. An
            # attempt that gives up would otherwise release the claims of one that succeeds.
            self.token = token_of(call.new_put_id(), expiry)
            self.claimed = []
        key = self.write.table.schema.only(self.write.item)
        claim = [key, self.token, call.env.wall]
        for entry in entries:
            if entry not in self.claimed:
                self.claimed.append(entry)
                content = contents.get(str(entry[0]))
                argument = encode([*claim, content] if content else claim)
                requests.append(self._change_entry(entry, CLAIM_ENTRY, argument))
        return requests

    def take_releases(self) -> list[NodeRequest]:
        """Build the requests that release the claims that the finished write has made obsolete.

        Afterwards, ``answer`` is the response for the client, and ``claimed`` has the claims that
        the write has used.
        """
        answer, requests = self.answer, []
        if isinstance(answer, Failure):
            # After a server error, the write may have been applied, so its claims must stay.
            if answer.status < 500:
                requests = [self.release(entry, self.token) for entry in self.claimed]
            self.claimed = []
        elif answer is not None and ITEM_END in answer:
            self.answer, _, encoded = answer.partition(ITEM_END)
            for number, partition_key, sort_key, token in msgspec.json.decode(encoded):
                entry = number, bytes.fromhex(partition_key), bytes.fromhex(sort_key)
                requests.append(self.release(entry, token))
                if token == self.token:
                    self.claimed.remove(entry)
        return requests

    def release(self, entry: EntryKey, token: str) -> NodeRequest:
        return self._change_entry(entry, RELEASE_ENTRY, encode([token]))

    def _change_entry(self, entry: EntryKey, function: bytes, argument: bytes) -> NodeRequest:
        number, partition_key, sort_key = entry
        table_id = self.write.table.index_ids[number]
        return self.call.change_request(table_id, (partition_key, sort_key), function, argument)
