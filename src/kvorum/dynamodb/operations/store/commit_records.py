"""Commit records, which store the outcome of each transaction (``model/dynamodb_locks.py``)."""

from collections.abc import Sequence

import msgspec

from kvorum.base.thresholds import TRANSACTION_TIMEOUT_US
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.cut_feature import TransactionCuts
from kvorum.dynamodb.operations.leader_functions import DECIDE, UNLOCK_ITEM
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.cuts import (
    effective_decision,
    generation_now,
    guard_of,
    resolve_undo,
)
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.model.dynamodb_locks import (
    ABORTED,
    LOCK_SEPARATOR,
    Unlock,
    commit_record_key,
    cut_of,
    is_committed,
    lock_of,
    unlocked,
)


def read_decisions(call: ApiCall, lock_times: dict[bytes, int]) -> Steps[dict[bytes, bytes]]:
    """Return whether each transaction has committed or aborted.

    ``lock_times`` maps transaction ids to the times of their locks. A transaction that is still
    running is omitted from the result. If it has timed out, this function tries to abort it.
    """
    table = yield from call.api.catalog.catalog_table_id(call)
    keys = [commit_record_key(decision) for decision in lock_times]
    values = yield from call.send_all([call.get_request(table, key) for key in keys])
    decisions = {
        transaction: value
        for transaction, value in zip(lock_times, values, strict=True)
        if value is not None
    }
    wall = call.env.wall
    # A lock with a timestamp in the future also counts as timed out. Such a lock was made with a
    # wrong clock, perhaps in the cluster that a backup came from, and could otherwise block the
    # item for years. Aborting its transaction is always safe.
    timed_out = [
        transaction
        for transaction, at in lock_times.items()
        if transaction not in decisions and TRANSACTION_TIMEOUT_US.is_exceeded_by(abs(wall - at))
    ]
    answers = yield from call.send_all(
        [
            call.change_request(table, commit_record_key(transaction), DECIDE, ABORTED)
            for transaction in timed_out
        ]
    )
    decisions |= {
        transaction: answer or ABORTED
        for transaction, answer in zip(timed_out, answers, strict=True)
    }
    for transaction, state in decisions.items():
        decisions[transaction] = yield from effective_decision(call, state)
    return decisions


def resolve_locks(call: ApiCall, values: Sequence[bytes | None]) -> Steps[list[bytes | None]]:
    """Replace each locked value by the new item if committed, and otherwise by the old item.

    A locked value has no expiry time of its own, so the expiry of the chosen item is applied here.
    Undo values are resolved too.
    """
    if not any(value and LOCK_SEPARATOR in value for value in values):
        return list(values)
    items = yield from resolve_undo(call, values)
    locks = {position: lock for position, value in enumerate(items) if (lock := lock_of(value))}
    if locks:
        wall = call.node.peer_clocks.wall
        times = {lock.decision: lock.at for lock in locks.values()}
        # A running transaction times out when one of its old items expires. Otherwise it could
        # commit an update of an item that this read has reported as expired.
        times |= {lock.decision: 0 for lock in locks.values() if 0 < lock.old_expiry <= wall}
        states = yield from read_decisions(call, times)
        for position, lock in locks.items():
            value = items[position]
            assert value is not None
            committed = is_committed(states.get(lock.decision))
            expiry = lock.new_expiry if committed else lock.old_expiry
            items[position] = None if 0 < expiry <= wall else unlocked(value, committed)
    return items


def unlock(call: ApiCall, table: bytes, key: StorageKey, decision: bytes, at: int) -> Steps[bool]:
    """Remove a lock that blocks a write. Return False if the lock's transaction is running."""
    states = yield from read_decisions(call, {decision: at})
    if decision not in states:
        return False
    request = unlock_request(call, table, key, decision, states[decision])
    yield from call.try_send_all([request])
    return True


def unlock_request(
    call: ApiCall, table: bytes, key: StorageKey, decision: bytes, state: bytes
) -> NodeRequest:
    """Build the request that removes a decided transaction's lock from an item.

    ``state`` is the transaction's commit record.
    """
    committed, cut = is_committed(state), cut_of(state)
    request = Unlock(decision, committed)
    if cut or guard_of(call).needs_cuts:
        cuts, generation = call.node.feature(TransactionCuts), generation_now(call)
        request = Unlock(decision, committed, generation, cut, cuts.removable, cuts.skipped)
    return call.change_request(table, key, UNLOCK_ITEM, msgspec.msgpack.encode(request))
