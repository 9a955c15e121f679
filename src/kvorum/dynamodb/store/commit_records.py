"""Decisions of transactions, for whoever meets a lock (``locks.py``)."""

from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.dynamodb.api_call import Call, Steps
from kvorum.dynamodb.leader_functions import DECIDE, UNLOCK_ITEM
from kvorum.dynamodb.store.index_maintenance import Place
from kvorum.dynamodb.store.locks import ABORTED, COMMITTED, lock_of, unlocked

# Microseconds after which a transaction without a decision is aborted by others. Clocks may differ.
GIVEN_UP_AFTER: Final = 20_000_000


def place_of_decision(decision: bytes) -> Place:
    """Return where the record of a decision is in the table of all descriptions."""
    return b"transaction " + decision, b""


def decided(call: Call, asked: dict[bytes, int]) -> Steps[dict[bytes, bytes]]:
    """Return what is decided of these transactions, which are given with the times of their locks.

    Those without a decision are left out, unless they are old, and so aborted now.
    """
    table = yield from call.api.catalog.table_of_all(call)
    places = [place_of_decision(decision) for decision in asked]
    values = yield from call.ask([call.get(table, place) for place in places])
    found = {each: value for each, value in zip(asked, values, strict=True) if value is not None}
    wall = call.connection.turns.env.wall
    # A lock from the future was made with a wrong clock, perhaps in the cluster that a backup came
    # from. Waiting for that time could block the item for years, and an abort is always safe.
    old = [
        each for each, at in asked.items() if each not in found and abs(wall - at) > GIVEN_UP_AFTER
    ]
    answers = yield from call.ask(
        [call.change(table, place_of_decision(each), DECIDE, ABORTED) for each in old]
    )
    return found | {each: answer or ABORTED for each, answer in zip(old, answers, strict=True)}


def resolved(call: Call, values: Sequence[bytes | None]) -> Steps[list[bytes | None]]:
    """Return stored items as everybody sees them: locked ones as their transactions are decided."""
    locks = {place: lock for place, value in enumerate(values) if (lock := lock_of(value))}
    found = list(values)
    if locks:
        states = yield from decided(call, {lock.decision: lock.at for lock in locks.values()})
        for place, lock in locks.items():
            value = values[place]
            assert value is not None
            found[place] = unlocked(value, is_committed(states.get(lock.decision)))
    return found


def is_committed(state: bytes | None) -> bool:
    """Return whether a decision's record says that it is committed; None: there is no record."""
    return state is not None and state.startswith(COMMITTED)


def unlock(call: Call, table: bytes, place: Place, decision: bytes, at: int) -> Steps[bool]:
    """Take away a lock that a write has met; return False if its transaction is under way."""
    states = yield from decided(call, {decision: at})
    if decision not in states:
        return False
    argument = msgspec.msgpack.encode([decision, is_committed(states[decision])])
    yield from call.try_all([call.change(table, place, UNLOCK_ITEM, argument)])
    return True
