"""Writes of items, each by the leader of its key, with the entries of the table's indexes."""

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

ROUNDS_MAX: Final = 12  # in which others may lock the item, or change it
LONG_ROUNDS_MAX: Final = 40  # in which writes by other nodes may be faster
PAUSE_SECONDS: Final = 0.005  # the first time that a transaction is under way


class Write(NamedTuple):
    """One write of an item: a function of its leader, with the argument."""

    table: Table
    place: Place
    item: Item  # or its key alone
    function: bytes
    argument: bytes


class OpenWrite:
    """A write until it is done. With a ``lock`` it only locks the item, for a transaction."""

    __slots__ = ("answer", "asked", "claimed", "lock", "put_id", "token", "write")

    def __init__(self, write: Write, put_id: bytes, lock: tuple[bytes, int] | None = None) -> None:
        self.write = write
        self.put_id = put_id
        self.token = "" if write.table.is_plain else put_id.hex()
        self.lock = lock  # the key of the decision, and when the transaction was asked for
        self.claimed: list[tuple[int, bytes, bytes]] = []
        self.answer: bytes | Failure | None = None
        self.asked = write.function, write.argument  # of the leader

    def frame(self, call: Call, number: int) -> bytes:
        """Return the frame of question ``number`` to the leader.

        Those of many large items would hold the loop up if they were all made at once.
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
        """Return the age by which the leader judges whether it would still know the put id."""
        return 0 if self.write.function == TOUCH_ITEM else call.age  # A touch may be repeated.


def write_all(call: Call, writes: list[Write]) -> Steps[list[bytes | Failure]]:
    """Do writes that are independent of each other; return their answers, or why they failed."""
    opened = [
        # Which items are touched depends on others, and it is harmless to do that again.
        OpenWrite(each, call.new_put_id() if each.function == TOUCH_ITEM else call.next_put_id())
        for each in writes
    ]
    yield from carry_out(call, opened)
    yield from release_claims(call, opened)
    return [each.answer or b"{}" for each in opened]


def write_one(call: Call, write: Write) -> Steps[bytes]:
    """Do one write, and return its answer. Raises ``Failure``."""
    opened = OpenWrite(write, call.next_put_id())
    yield from carry_out(call, [opened])
    if not write.table.is_plain:
        yield from release_claims(call, [opened])
    if isinstance(opened.answer, Failure):
        raise opened.answer
    return opened.answer or b"{}"


def carry_out(call: Call, opened: list[OpenWrite]) -> Steps[None]:
    """Do writes; claim entries of indexes, and take away locks, as the leaders ask for it."""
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
            # An index that has just gone needs no entries.
            if isinstance(claimed, Failure) and claimed.name != TABLE_GONE:
                raise claimed
        if is_locked:
            yield from call.pause(PAUSE_SECONDS * (1 + attempt))
        waiting = again
    for each in waiting:
        each.answer = Failure("TransactionConflictException", "Transaction is ongoing for the item")


def _carry_out_long(call: Call, opened: OpenWrite) -> Steps[bytes | Failure | None]:
    """Do a write that takes too long on the leader's loop; return its answer, or why it failed.

    Two at once would make each other's work useless, again and again.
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
    return Failure("ServiceUnavailable", "Others keep changing the item; try again")


def release_claims(call: Call, opened: list[OpenWrite]) -> Steps[None]:
    """Release the claims that writes need no more, now that they are done."""
    questions = [
        question
        for each in opened
        if not each.write.table.is_plain
        for question in _releases(call, each)
    ]
    if questions:
        yield from call.try_all(questions)


def _claims(call: Call, opened: OpenWrite, missing: Failure) -> list[Question]:
    """Return the questions that claim the entries which a write lacks."""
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
    """Return the questions that release what a write needs no more, now that it is done."""
    answer = opened.answer
    released: list[tuple[int, bytes, bytes, str]] = []
    if isinstance(answer, Failure):
        if answer.status >= 500:
            return []  # It may have been written.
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
