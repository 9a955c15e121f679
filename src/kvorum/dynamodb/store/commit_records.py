"""Commit records, which tell a request that finds a lock how its transaction ended
(``locks.py``).
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.dynamodb.api_call import Call, Steps
from kvorum.dynamodb.leader_functions import DECIDE, UNLOCK_ITEM
from kvorum.dynamodb.store.index_maintenance import Place
from kvorum.dynamodb.store.locks import ABORTED, COMMITTED, lock_of, unlocked

# Other requests abort a transaction that is still undecided after this time. The value allows for
# clock skew.
GIVEN_UP_AFTER: Final = 20_000_000


def place_of_decision(decision: bytes) -> Place:
    """Return the key of a transaction's commit record in the catalog table."""
    return b"transaction " + decision, b""


def decided(call: Call, asked: dict[bytes, int]) -> Steps[dict[bytes, bytes]]:
    """Return the decisions of transactions, given a map from transaction ids to lock times.

    An undecided transaction is omitted from the result, unless it has timed out. In that case this
    function tries to abort it.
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
    """Resolve the locks in stored values, giving the new item if committed and the old one
    otherwise.
    """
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
    """Return whether a commit record says "committed". ``state`` is None if there is no record."""
    return state is not None and state.startswith(COMMITTED)


def unlock(call: Call, table: bytes, place: Place, decision: bytes, at: int) -> Steps[bool]:
    """Remove a lock that blocks a write. Return False if its transaction is still running."""
    states = yield from decided(call, {decision: at})
    if decision not in states:
        return False
    argument = msgspec.msgpack.encode([decision, is_committed(states[decision])])
    yield from call.try_all([call.change(table, place, UNLOCK_ITEM, argument)])
    return True
