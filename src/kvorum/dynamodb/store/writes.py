"""Sends item writes to their leaders, and maintains the index entries that they need."""

from functools import partial
from typing import Final, NamedTuple

import msgspec

from kvorum.dynamodb.api_call import RESOURCE_NOT_FOUND, ApiCall, NodeRequest, Steps
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.leader_functions import (
    CLAIM_ENTRY,
    IF_UNCHANGED,
    LOCK_ITEM,
    LONG_WORK,
    NO_OUTCOME,
    RELEASE_ENTRY,
    STORE_OUTCOME,
    TOUCH_ITEM,
    WRITE_INDEXED,
    encode,
    outcome_of,
)
from kvorum.dynamodb.schema.attribute_values import Item
from kvorum.dynamodb.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.store.commit_records import unlock
from kvorum.dynamodb.store.index_maintenance import (
    ENTRIES_MISSING,
    EXPIRY_GRACE_SECONDS,
    ITEM_END,
    IndexedWrite,
    StorageKey,
    digest_of,
    token_covers,
    token_of,
)
from kvorum.model.dynamodb_locks import LOCKED, LockRequest

# Maximum number of attempts at a write whose item other requests keep locking or changing.
ROUNDS_MAX: Final = 12
# Maximum number of attempts at a write that is computed in a thread. The computation must be
# repeated whenever another node changes the item before the result is stored.
LONG_ROUNDS_MAX: Final = 40
# How long a write first waits for a transaction that has locked its item. Each further attempt
# waits longer.
PAUSE_SECONDS: Final = 0.005


class ItemWrite(NamedTuple):
    """One write of an item, expressed as a leader function and its argument."""

    table: DynamoTable
    storage_key: StorageKey
    item: Item  # The whole item, or only its key.
    function: bytes
    argument: bytes
    # If set, the write is applied only if the current item has this ``item_digest``.
    expected_digest: bytes | None = None


class PendingWrite:
    """A write in progress. If ``lock`` is set, the write only locks the item for a transaction."""

    __slots__ = ("answer", "claimed", "last_sent", "lock", "put_id", "token", "write")

    def __init__(
        self, write: ItemWrite, put_id: bytes, lock: tuple[bytes, int] | None = None
    ) -> None:
        self.write = write
        self.put_id = put_id
        self.token = "" if write.table.is_plain else put_id.hex()
        # The transaction's id, and the time at which the transaction was requested.
        self.lock = lock
        self.claimed: list[tuple[int, bytes, bytes]] = []
        self.answer: bytes | Failure | None = None
        # The function and argument that were last sent to the leader.
        self.last_sent = write.function, write.argument

    def frame(self, call: ApiCall, number: int) -> bytes:
        """Build the frame that sends this write to the leader as request ``number``.

        Frames are built on demand, because encoding many large items at once would stall the event
        loop.
        """
        table, storage_key, _, function, argument, expected_digest = self.write
        if not table.is_plain:
            indexes = [index.keys for index in table.indexes]
            at = call.env.wall // 1_000_000
            if function == TOUCH_ITEM:
                # An item that is written with a past expiry time normally stays readable for a
                # short grace period. Cancel that period, because this is a background rewrite and
                # no client expects to read the item back.
                at -= EXPIRY_GRACE_SECONDS
            indexed_write = IndexedWrite(
                function,
                argument,
                digest_of(storage_key),
                indexes,
                self.token,
                self.claimed,
                table.expiry,
                at,
            )
            function, argument = WRITE_INDEXED, msgspec.msgpack.encode(indexed_write)
        if expected_digest is not None:
            guarded = [expected_digest, function, argument]
            function, argument = IF_UNCHANGED, msgspec.msgpack.encode(guarded)
        if self.lock is not None:
            lock_request = LockRequest(*self.lock, function, argument)
            function, argument = LOCK_ITEM, msgspec.msgpack.encode(lock_request)
        self.last_sent = function, argument
        return call.change_request(
            table.id, storage_key, function, argument, self.put_id, self.age(call)
        )(number)

    def age(self, call: ApiCall) -> int:
        """Return the write's age, so that the leader can reject a retry too old to deduplicate."""
        # Rewriting an item unchanged (a touch) is safe to repeat, so the leader need not reject it
        # for being too old.
        return 0 if self.write.function == TOUCH_ITEM else call.age


def write_all(call: ApiCall, writes: list[ItemWrite]) -> Steps[list[bytes | Failure]]:
    """Run independent writes, and return the response or the failure of each."""
    pending = [
        # Rewriting an item unchanged (a touch) is safe to repeat, so it gets a random put id. An id
        # derived from the call would be wrong, because a retry of the call may touch different
        # items.
        PendingWrite(
            write, call.new_put_id() if write.function == TOUCH_ITEM else call.next_put_id()
        )
        for write in writes
    ]
    yield from run_writes(call, pending)
    yield from release_claims(call, pending)
    return [write.answer or b"{}" for write in pending]


def write_one(call: ApiCall, write: ItemWrite) -> Steps[bytes]:
    """Run one write and return its response. Raises ``Failure`` if it fails."""
    pending = PendingWrite(write, call.next_put_id())
    yield from run_writes(call, [pending])
    if not write.table.is_plain:
        yield from release_claims(call, [pending])
    if isinstance(pending.answer, Failure):
        raise pending.answer
    return pending.answer or b"{}"


def run_writes(call: ApiCall, writes: list[PendingWrite]) -> Steps[None]:
    """Run writes, reserving index entries and resolving locks whenever a leader requires it."""
    if any(pending.lock is not None or pending.write.table.indexes for pending in writes):
        call.outlive_connection()
    waiting = writes
    for attempt in range(ROUNDS_MAX):
        answers = yield from call.try_send_all(
            [partial(pending.frame, call) for pending in waiting]
        )
        claims: list[NodeRequest] = []
        to_retry: list[PendingWrite] = []
        is_locked = False
        for pending, answer in zip(waiting, answers, strict=True):
            if isinstance(answer, Failure) and answer.name == LONG_WORK:
                answer = yield from call.run_exclusively(_run_long_write(call, pending))
            pending.answer = answer
            if not isinstance(answer, Failure):
                continue
            if answer.name == ENTRIES_MISSING:
                to_retry.append(pending)
                claims += _claim_requests(call, pending, answer)
            elif answer.name == LOCKED:
                to_retry.append(pending)
                decision, at = bytes.fromhex(answer.fields["Decision"]), answer.fields["At"]
                table, storage_key = pending.write.table.id, pending.write.storage_key
                is_locked |= not (yield from unlock(call, table, storage_key, decision, at))
        if not to_retry:
            return
        for claimed in (yield from call.try_send_all(claims)):
            # Ignore a "not found" error. It means that the index was just deleted and needs no
            # entries.
            if isinstance(claimed, Failure) and claimed.name != RESOURCE_NOT_FOUND:
                raise claimed
        if is_locked:
            yield from call.pause(PAUSE_SECONDS * (1 + attempt))
        waiting = to_retry
    for pending in waiting:
        pending.answer = Failure(
            "TransactionConflictException", "Transaction is ongoing for the item"
        )


def _run_long_write(call: ApiCall, pending: PendingWrite) -> Steps[bytes | Failure | None]:
    """Compute a write in a thread, because it is too slow for the leader's event loop.

    Return the response or the failure. The caller runs one such write at a time, because concurrent
    writes to one item would keep invalidating each other's results.
    """
    table, storage_key = pending.write.table.id, pending.write.storage_key
    outcome = NO_OUTCOME
    for _ in range(LONG_ROUNDS_MAX):
        request = call.change_request(
            table, storage_key, STORE_OUTCOME, outcome, pending.put_id, pending.age(call)
        )
        (answer,) = yield from call.try_send_all([request])
        if not isinstance(answer, Failure) or answer.name != LONG_WORK:
            return answer
        work = partial(outcome_of, *pending.last_sent, answer.fields["Value"])
        outcome = yield from call.in_thread(work)
    return Failure(
        "ServiceUnavailable",
        "The item is being changed too often by concurrent requests. Try again",
    )


def release_claims(call: ApiCall, writes: list[PendingWrite]) -> Steps[None]:
    """Release the index entries that finished writes have reserved but no longer need."""
    requests = [
        request
        for pending in writes
        if not pending.write.table.is_plain
        for request in _release_requests(call, pending)
    ]
    if requests:
        yield from call.try_send_all(requests)


def _claim_requests(call: ApiCall, pending: PendingWrite, missing: Failure) -> list[NodeRequest]:
    """Build the requests that reserve (claim) the index entries that a write still needs."""
    requests = []
    wall = call.env.wall
    expiry = missing.fields["Expiry"]
    if not pending.claimed or not token_covers(pending.token, expiry):
        requests = [
            _release_request(call, pending, *entry_key, pending.token)
            for entry_key in pending.claimed
        ]
        pending.token = token_of(pending.put_id, expiry)
        pending.claimed = []
    key = pending.write.table.schema.only(pending.write.item)
    argument = encode([key, pending.token, wall])
    for number, partition_key, sort_key in missing.fields["Places"]:
        entry_key = bytes.fromhex(partition_key), bytes.fromhex(sort_key)
        pending.claimed.append((number, *entry_key))
        table_id = _index_of(pending.write.table, number).id
        requests.append(call.change_request(table_id, entry_key, CLAIM_ENTRY, argument))
    return requests


def _release_requests(call: ApiCall, pending: PendingWrite) -> list[NodeRequest]:
    """Build the requests that release the index entries that a finished write no longer needs."""
    answer = pending.answer
    released: list[tuple[int, bytes, bytes, str]] = []
    if isinstance(answer, Failure):
        if answer.status >= 500:
            # The write may have been applied, so the index entries that it reserved must stay.
            return []
        released = [(*entry_key, pending.token) for entry_key in pending.claimed]
    elif answer is not None and ITEM_END in answer:
        pending.answer, _, encoded = answer.partition(ITEM_END)
        released = [
            (number, bytes.fromhex(partition_key), bytes.fromhex(sort_key), token)
            for number, partition_key, sort_key, token in msgspec.json.decode(encoded)
        ]
    return [_release_request(call, pending, *claim) for claim in released]


def _release_request(
    call: ApiCall,
    pending: PendingWrite,
    number: int,
    partition_key: bytes,
    sort_key: bytes,
    token: str,
) -> NodeRequest:
    entry_key = partition_key, sort_key
    table_id = _index_of(pending.write.table, number).id
    return call.change_request(table_id, entry_key, RELEASE_ENTRY, encode([token]))


def _index_of(table: DynamoTable, number: int) -> SecondaryIndex:
    return next(index for index in table.indexes if index.number == number)
