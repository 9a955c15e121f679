"""Sends item writes to their leaders, and maintains the index entries that they need."""

from functools import partial
from typing import Final, NamedTuple

import msgspec

from kvorum.dynamodb.api_call import TABLE_GONE, Call, Question, Steps
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.leader_functions import (
    CLAIM_ENTRY,
    LOCK_ITEM,
    LONG,
    NO_OUTCOME,
    RELEASE_ENTRY,
    STORE_OUTCOME,
    TOUCH_ITEM,
    WRITE_INDEXED,
    encode,
    outcome_of,
)
from kvorum.dynamodb.schema.attribute_values import Item
from kvorum.dynamodb.store.catalog import Index, Table
from kvorum.dynamodb.store.commit_records import unlock
from kvorum.dynamodb.store.index_maintenance import (
    ITEM_END,
    LATE_SECONDS,
    MISSING,
    IndexedWrite,
    Place,
    digest_of,
    suits,
    token_of,
)
from kvorum.dynamodb.store.locks import LOCKED, LockWish

# Maximum number of attempts at a write whose item other requests keep locking or changing.
ROUNDS_MAX: Final = 12
# Maximum number of attempts at a slow write that writes from other nodes keep overtaking.
LONG_ROUNDS_MAX: Final = 40
# Initial wait for a running transaction. Each further attempt waits longer.
PAUSE_SECONDS: Final = 0.005


class Write(NamedTuple):
    """One write of an item, expressed as a leader function and its argument."""

    table: Table
    place: Place
    item: Item  # The whole item, or only its key.
    function: bytes
    argument: bytes


class OpenWrite:
    """A write in progress. If ``lock`` is set, it only locks the item for a transaction."""

    __slots__ = ("answer", "asked", "claimed", "lock", "put_id", "token", "write")

    def __init__(self, write: Write, put_id: bytes, lock: tuple[bytes, int] | None = None) -> None:
        self.write = write
        self.put_id = put_id
        self.token = "" if write.table.is_plain else put_id.hex()
        # The transaction's id, and the time at which the transaction was requested.
        self.lock = lock
        self.claimed: list[tuple[int, bytes, bytes]] = []
        self.answer: bytes | Failure | None = None
        # The function and argument that were last sent to the leader.
        self.asked = write.function, write.argument

    def frame(self, call: Call, number: int) -> bytes:
        """Build the frame that sends this write to the leader as request ``number``.

        Frames are built on demand, because encoding many large items at once would stall the event
        loop.
        """
        _, place, _, function, argument = self.write
        table = self.write.table
        if not table.is_plain:
            indexes = [each.keys for each in table.indexes]
            at = call.connection.turns.env.wall // 1_000_000
            if function == TOUCH_ITEM:
                at -= (
                    LATE_SECONDS  # No client expects to read this write, so expiry is not delayed.
                )
            order = IndexedWrite(
                function,
                argument,
                digest_of(place),
                indexes,
                self.token,
                self.claimed,
                table.expiry,
                at,
            )
            function, argument = WRITE_INDEXED, msgspec.msgpack.encode(order)
        if self.lock is not None:
            wish = LockWish(*self.lock, function, argument)
            function, argument = LOCK_ITEM, msgspec.msgpack.encode(wish)
        self.asked = function, argument
        return call.change(table.id, place, function, argument, self.put_id, self.age(call))(number)

    def age(self, call: Call) -> int:
        """Return the age from which the leader decides whether it would still
        recognize the put id.
        """
        # A touch is idempotent, so its age does not matter.
        return 0 if self.write.function == TOUCH_ITEM else call.age


def write_all(call: Call, writes: list[Write]) -> Steps[list[bytes | Failure]]:
    """Run independent writes, and return the response or the failure of each."""
    opened = [
        # A touch gets a random id, because a retry may touch different items and touching twice is
        # harmless.
        OpenWrite(each, call.new_put_id() if each.function == TOUCH_ITEM else call.next_put_id())
        for each in writes
    ]
    yield from carry_out(call, opened)
    yield from release_claims(call, opened)
    return [each.answer or b"{}" for each in opened]


def write_one(call: Call, write: Write) -> Steps[bytes]:
    """Run one write and return its response. Raises ``Failure`` if it fails."""
    opened = OpenWrite(write, call.next_put_id())
    yield from carry_out(call, [opened])
    if not write.table.is_plain:
        yield from release_claims(call, [opened])
    if isinstance(opened.answer, Failure):
        raise opened.answer
    return opened.answer or b"{}"


def carry_out(call: Call, opened: list[OpenWrite]) -> Steps[None]:
    """Run writes, claiming index entries and resolving locks whenever a leader requires it."""
    if any(each.lock is not None or each.write.table.indexes for each in opened):
        call.outlive_connection()
    waiting = opened
    for attempt in range(ROUNDS_MAX):
        answers = yield from call.try_all([partial(each.frame, call) for each in waiting])
        claims: list[Question] = []
        again: list[OpenWrite] = []
        is_locked = False
        for each, answer in zip(waiting, answers, strict=True):
            if isinstance(answer, Failure) and answer.name == LONG:
                answer = yield from call.alone(_carry_out_long(call, each))
            each.answer = answer
            if not isinstance(answer, Failure):
                continue
            if answer.name == MISSING:
                again.append(each)
                claims += _claims(call, each, answer)
            elif answer.name == LOCKED:
                again.append(each)
                decision, at = bytes.fromhex(answer.fields["Decision"]), answer.fields["At"]
                table, place = each.write.table.id, each.write.place
                is_locked |= not (yield from unlock(call, table, place, decision, at))
        if not again:
            return
        for claimed in (yield from call.try_all(claims)):
            # An index that was just deleted needs no entries.
            if isinstance(claimed, Failure) and claimed.name != TABLE_GONE:
                raise claimed
        if is_locked:
            yield from call.pause(PAUSE_SECONDS * (1 + attempt))
        waiting = again
    for each in waiting:
        each.answer = Failure("TransactionConflictException", "Transaction is ongoing for the item")


def _carry_out_long(call: Call, opened: OpenWrite) -> Steps[bytes | Failure | None]:
    """Compute a write in a thread, because it is too slow for the leader's event loop.

    Return the response or the failure. The caller runs one such write at a time, because concurrent
    writes to one item would keep invalidating each other's results.
    """
    table, place = opened.write.table.id, opened.write.place
    outcome = NO_OUTCOME
    for _ in range(LONG_ROUNDS_MAX):
        question = call.change(
            table, place, STORE_OUTCOME, outcome, opened.put_id, opened.age(call)
        )
        (answer,) = yield from call.try_all([question])
        if not isinstance(answer, Failure) or answer.name != LONG:
            return answer
        work = partial(outcome_of, *opened.asked, answer.fields["Value"])
        outcome = yield from call.in_thread(work)
    return Failure(
        "ServiceUnavailable",
        "The item is being changed too often by concurrent requests. Try again",
    )


def release_claims(call: Call, opened: list[OpenWrite]) -> Steps[None]:
    """Release the index claims that finished writes no longer need."""
    questions = [
        question
        for each in opened
        if not each.write.table.is_plain
        for question in _releases(call, each)
    ]
    if questions:
        yield from call.try_all(questions)


def _claims(call: Call, opened: OpenWrite, missing: Failure) -> list[Question]:
    """Build the requests that claim the index entries which a write is missing."""
    questions = []
    wall = call.connection.turns.env.wall
    expiry = missing.fields["Expiry"]
    if not opened.claimed or not suits(opened.token, expiry):
        questions = [_release(call, opened, *place, opened.token) for place in opened.claimed]
        opened.token = token_of(opened.put_id, expiry)
        opened.claimed = []
    key = opened.write.table.schema.only(opened.write.item)
    argument = encode([key, opened.token, wall])
    for number, partition_key, sort_key in missing.fields["Places"]:
        place = bytes.fromhex(partition_key), bytes.fromhex(sort_key)
        opened.claimed.append((number, *place))
        table_id = _index_of(opened.write.table, number).id
        questions.append(call.change(table_id, place, CLAIM_ENTRY, argument))
    return questions


def _releases(call: Call, opened: OpenWrite) -> list[Question]:
    """Build the requests that release the claims which a finished write no longer needs."""
    answer = opened.answer
    released: list[tuple[int, bytes, bytes, str]] = []
    if isinstance(answer, Failure):
        if answer.status >= 500:
            return []  # The write may have been applied, so its claims must stay.
        released = [(*place, opened.token) for place in opened.claimed]
    elif answer is not None and ITEM_END in answer:
        opened.answer, _, encoded = answer.partition(ITEM_END)
        released = [
            (number, bytes.fromhex(partition_key), bytes.fromhex(sort_key), token)
            for number, partition_key, sort_key, token in msgspec.json.decode(encoded)
        ]
    return [_release(call, opened, *claim) for claim in released]


def _release(
    call: Call, opened: OpenWrite, number: int, partition_key: bytes, sort_key: bytes, token: str
) -> Question:
    place = partition_key, sort_key
    table_id = _index_of(opened.write.table, number).id
    return call.change(table_id, place, RELEASE_ENTRY, encode([token]))


def _index_of(table: Table, number: int) -> Index:
    return next(each for each in table.indexes if each.number == number)
