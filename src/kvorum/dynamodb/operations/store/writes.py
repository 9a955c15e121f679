"""Sends item writes to their leaders, until each is applied or refused.

A leader may first ask for index entries (``index_maintenance.py``), or report that the item is
locked by a transaction or that it is another update's turn. The write then waits and is sent again.
So is a write that the leader refuses because its description of the table is outdated.
"""

from functools import partial
from typing import Final

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import CONFLICT, RESOURCE_NOT_FOUND, THROTTLED, Failure
from kvorum.dynamodb.operations.leader_functions import (
    ITEM_CHANGED,
    LONG_WORK,
    NO_OUTCOME,
    NOT_YOUR_TURN,
    PUT_ITEM,
    REPLACE_ITEM,
    STORE_OUTCOME,
    TOUCH_ITEM,
    UPDATE_ITEM,
    outcome_of,
    tokens_of,
)
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.commit_records import read_decisions, unlock_request
from kvorum.dynamodb.operations.store.cuts import cleanup_requests
from kvorum.dynamodb.operations.store.index_types import ENTRIES_MISSING
from kvorum.dynamodb.operations.store.item_queue import ItemQueue
from kvorum.dynamodb.operations.store.late_writes import outwait_writes_in_doubt, set_write_deadline
from kvorum.dynamodb.operations.store.pending_write import ItemWrite, PendingWrite
from kvorum.features.atomic.description_fences import OUTDATED
from kvorum.model.dynamodb_cuts import UNDO_UNCHECKED, without_undo
from kvorum.model.dynamodb_locks import LOCKED, lock_of

# A write without competition may need this many rounds, so it gets them however long they take.
ROUNDS_MIN: Final = 4
# Maximum number of attempts at a write that is computed in a thread. The computation must be
# repeated whenever another node changes the item before the result is stored.
LONG_ROUNDS_MAX: Final = 40
# How long a write first waits for a lock or for its turn. Each further pause is this much longer.
PAUSE_SECONDS: Final = 0.003
PAUSE_SECONDS_MAX: Final = 0.03
PAUSES_MAX: Final = 100
# A transaction suspects a deadlock if the same other one has blocked it in this many rounds.
DEADLOCK_ROUNDS: Final = 3
# After this many puts in a row have created new items, puts claim theirs at once.
INSERTS_IN_A_ROW: Final = 3
_TEMPORARY: Final = (ENTRIES_MISSING, LOCKED, NOT_YOUR_TURN)


class ContentionWait:
    """The time for which the writes of one call may wait for other writes.

    It is half of the request timeout, which leaves the other half for the writes themselves.
    """

    __slots__ = ("_call", "_deadline", "_last_deadline", "_pauses")

    def __init__(self, call: ApiCall) -> None:
        self._call = call
        self._deadline = call.env.now + call.node.config.request_timeout_ms * 1000 // 2
        self._last_deadline = 2 * self._deadline - call.env.now
        self._pauses = 0

    @property
    def is_over(self) -> bool:
        return self._call.env.now >= self._deadline or self._pauses >= PAUSES_MAX

    def on_progress(self) -> None:
        """Shorten the pauses and allow the whole request timeout, because the call has got a lock.

        In a long queue, every transaction gets its first lock late. If it then gave up at the next
        one, none would commit.
        """
        self._pauses, self._deadline = 0, self._last_deadline

    def pause(self) -> Steps[None]:
        self._pauses += 1
        self._call.api.call_limit.forget(self._call)  # Contention must not throttle other items.
        yield from self._call.pause(min(PAUSE_SECONDS * self._pauses, PAUSE_SECONDS_MAX))


def write_all(call: ApiCall, writes: list[ItemWrite]) -> Steps[list[bytes | Failure]]:
    """Run independent writes, and return the response or the failure of each."""
    pending = [
        # Rewriting an item unchanged (a touch) is safe to repeat, so it gets a random put id. An id
        # derived from the call would be wrong, because a retry of the call may touch different
        # items.
        PendingWrite(
            call, write, call.new_put_id() if write.function == TOUCH_ITEM else call.next_put_id()
        )
        for write in writes
    ]
    yield from run_writes(call, pending, ContentionWait(call))
    for one in pending:
        one.allow_for_doubt()
    release_after_response(call, pending)
    return [write.answer or b"{}" for write in pending]


def write_one(call: ApiCall, write: ItemWrite) -> Steps[bytes]:
    """Run one write and return its response. Raises ``Failure`` if it fails."""
    can_identify_retries = call.client.identifies_retries()
    if call.is_batch or not can_identify_retries:
        set_write_deadline(call, can_identify_retries)
    pending = PendingWrite(call, write, call.next_put_id())
    try:
        if write.function == UPDATE_ITEM and write.table.indexes:
            yield from _run_in_queue(call, pending, ContentionWait(call))
        else:
            yield from run_writes(call, [pending], ContentionWait(call))
    except Failure as failure:
        pending.answer = failure
    pending.allow_for_doubt()
    if pending.write.table.indexes:
        release_after_response(call, [pending])
    answer = pending.answer
    if isinstance(answer, Failure):
        if not call.is_batch:
            yield from outwait_writes_in_doubt(call, [answer])
        raise answer
    return answer or b"{}"


def _run_in_queue(call: ApiCall, pending: PendingWrite, wait: ContentionWait) -> Steps[None]:
    """Run an update. If it cannot be applied at once, later updates of the item queue behind it."""
    call.outlive_connection()
    queues = call.api.item_queues
    key = pending.write.table.id, pending.write.storage_key
    while True:
        if key not in queues:
            yield from _send(call, [pending])
            if _is_finished(pending):
                return
        if key not in queues:
            queues[key] = ItemQueue()
            break
        if pending.error == ENTRIES_MISSING:
            # This update has the turn, for which the first update of the queue is waiting.
            yield from run_writes(call, [pending], wait)
            return
        call.api.call_limit.forget(call)
        is_first = yield from queues[key].wait(pending)
        if _is_finished(pending):
            return
        if wait.is_over:
            _give_up([pending])
        else:
            pending.answer = None
        if is_first:
            break
        if wait.is_over:
            return
    queue = queues[key]
    pending.wants_item = pending.error != ENTRIES_MISSING
    try:
        yield from run_writes(call, [pending], wait, queue)
    finally:
        if not pending.claimed and pending.error != THROTTLED:
            queue.remove_all()  # Updates that need no index entries can run in parallel.
        if not queue.advance():
            del queues[key]


def run_writes(
    call: ApiCall, writes: list[PendingWrite], wait: ContentionWait, queue: ItemQueue | None = None
) -> Steps[bool]:
    """Run writes until each has its final answer. ``queue`` has the updates behind a single write.

    Return whether the writes are the locks of a transaction that must give way to avoid a deadlock.
    """
    if any(pending.lock is not None or pending.write.table.indexes for pending in writes):
        call.outlive_connection()
        yield from _claim(call, _expected_claims(writes))
    yield from _send(call, [pending for pending in writes if pending.answer is None])
    rounds, is_last_round = 1, False
    rounds_blocked: dict[bytes, int] = {}
    while waiting := [pending for pending in writes if not _is_finished(pending)]:
        running = yield from _remove_decided_locks(call, waiting)
        gives_way = _may_be_deadlocked(writes, running, rounds_blocked)
        if gives_way or (rounds >= ROUNDS_MIN and wait.is_over):
            # A write that has the turn uses it, because other writes would wait for it to expire.
            if is_last_round or all(pending.error != ENTRIES_MISSING for pending in waiting):
                _give_up(waiting)
                return gives_way
            is_last_round = wait.is_over
        claims: dict[PendingWrite, list[NodeRequest]] = {}
        followers: dict[PendingWrite, list[NodeRequest]] = {}
        for pending in waiting:
            answer = pending.answer
            if isinstance(answer, Failure) and answer.name == ENTRIES_MISSING:
                claims[pending] = pending.claim_missing(answer)
                if queue is not None and "Item" in answer.fields:
                    item = answer.fields["Item"].encode()
                    followers = yield from queue.claims_after(pending, item)
        if claims:
            yield from _claim(call, claims | followers)
        elif running or any(pending.error == NOT_YOUR_TURN for pending in waiting):
            yield from wait.pause()
        yield from _send(call, [one for one in [*waiting, *followers] if not _is_finished(one)])
        for pending in followers:
            if queue is not None and _is_finished(pending):
                queue.remove(pending)
        rounds += 1
    return False


def lock_in_order(
    call: ApiCall, locks: list[PendingWrite], wait: ContentionWait, can_identify_retries: bool
) -> Steps[None]:
    """Take a transaction's locks one at a time in key order, so that it need not give way."""
    remaining = sorted(locks, key=_lock_order, reverse=True)
    while remaining and not wait.is_over:
        pending = remaining.pop()
        yield from run_writes(call, [pending], wait)
        answer = pending.answer
        # After a failed condition, the other items are still needed for the cancellation reasons.
        if isinstance(answer, Failure) and (answer.name == CONFLICT or answer.status >= 500):
            return
        wait.on_progress()
        if call.write_lifetime and can_identify_retries:
            # Many locks can take longer than one deadline, and would do so in every retry.
            set_write_deadline(call, True)
    # Without time to wait, there can be no lasting deadlock either.
    yield from run_writes(call, remaining, wait)


def _lock_order(pending: PendingWrite) -> tuple[bytes, bytes, bytes]:
    partition_key, sort_key = pending.write.storage_key
    return pending.write.table.id, partition_key, sort_key


def _is_finished(pending: PendingWrite) -> bool:
    return pending.answer is not None and pending.error not in _TEMPORARY


def _give_up(writes: list[PendingWrite]) -> None:
    for pending in writes:
        if pending.error == LOCKED or pending.lock is not None:
            pending.answer = Failure(CONFLICT, "Transaction is ongoing for the item")
        else:
            pending.answer = _too_contended()


def _too_contended() -> Failure:
    return Failure(
        THROTTLED, "The item is being changed too often by concurrent requests. Try again"
    )


def _send(call: ApiCall, writes: list[PendingWrite]) -> Steps[None]:
    while writes:
        answers = yield from call.try_send_all([pending.frame for pending in writes])
        is_outdated = is_unchecked = False
        for pending, answer in zip(writes, answers, strict=True):
            pending.note_doubt(answer)
            if isinstance(answer, Failure) and answer.name == LONG_WORK:
                answer = yield from call.run_exclusively(_run_long_write(call, pending))
            pending.answer = answer or b""
            is_outdated = is_outdated or pending.error == OUTDATED
            is_unchecked = is_unchecked or pending.error == UNDO_UNCHECKED
        if not is_outdated and not is_unchecked:
            return
        checked = yield from _check_undo_values(call, writes)
        if is_outdated:
            renewed = yield from _renew_descriptions(call, writes)
            checked += renewed
        writes = checked


def _check_undo_values(call: ApiCall, writes: list[PendingWrite]) -> Steps[list[PendingWrite]]:
    """Revert the items that a failover has affected. Return the writes that can be sent again."""
    refused = [pending for pending in writes if pending.error == UNDO_UNCHECKED]
    if not refused:
        return []
    items = [(pending.write.table.id, pending.write.storage_key) for pending in refused]
    results: list[bytes | Failure | None]
    try:
        requests = yield from cleanup_requests(call, items, 0)
        results = yield from call.try_send_all(requests)
    except Failure as failure:
        results = [failure for _ in refused]
    for pending, result in zip(refused, results, strict=True):
        has_failed = isinstance(result, Failure) and result.name != ITEM_CHANGED
        pending.answer = result if has_failed else None
    return [pending for pending in refused if pending.answer is None]


def _renew_descriptions(call: ApiCall, writes: list[PendingWrite]) -> Steps[list[PendingWrite]]:
    """Give outdated writes a newer description, and return those that can be sent again."""
    # The newer description may add an index. Finish even if the client disconnects, so that no
    # index entries are left behind.
    call.outlive_connection()
    renewed: list[PendingWrite] = []
    failures: dict[bytes, Failure] = {}  # By table id.
    for pending in writes:
        answer, table = pending.answer, pending.write.table
        if not isinstance(answer, Failure) or answer.name != OUTDATED:
            continue
        if table.id not in failures:
            try:
                newer = yield from call.api.catalog.renew(call, table, answer.fields["Version"])
                pending.use_description(newer)
                renewed.append(pending)
            except Failure as failure:
                failures[table.id] = failure
        pending.answer = failures.get(table.id)
    return renewed


def _run_long_write(call: ApiCall, pending: PendingWrite) -> Steps[bytes | Failure | None]:
    """Compute a write in a thread, because it is too slow for the leader's event loop.

    Return the response or the failure. The caller runs one such write at a time, because concurrent
    writes to one item would keep invalidating each other's results.
    """
    outcome = NO_OUTCOME
    for _ in range(LONG_ROUNDS_MAX):
        (answer,) = yield from call.try_send_all([pending.request(STORE_OUTCOME, outcome)])
        pending.note_doubt(answer)
        if not isinstance(answer, Failure) or answer.name != LONG_WORK:
            return answer
        work = partial(outcome_of, *pending.last_sent, answer.fields["Value"])
        outcome = yield from call.in_thread(work)
    return _too_contended()


# Locks.


def _remove_decided_locks(call: ApiCall, writes: list[PendingWrite]) -> Steps[dict[bytes, int]]:
    """Remove the locks that block writes. Return the running transactions and their times."""
    blocked: dict[PendingWrite, bytes] = {}
    times: dict[bytes, int] = {}
    for pending in writes:
        answer = pending.answer
        if isinstance(answer, Failure) and answer.name == LOCKED:
            decision = blocked[pending] = bytes.fromhex(answer.fields["Decision"])
            times[decision] = answer.fields["At"]
    if not blocked:
        return {}
    states = yield from read_decisions(call, times)
    requests = [
        unlock_request(call, one.write.table.id, one.write.storage_key, by, states[by])
        for one, by in blocked.items()
        if by in states
    ]
    yield from call.try_send_all(requests)
    return {decision: at for decision, at in times.items() if decision not in states}


def _may_be_deadlocked(
    writes: list[PendingWrite], running: dict[bytes, int], rounds_blocked: dict[bytes, int]
) -> bool:
    """Return whether another transaction keeps blocking this one, and may be waiting for it.

    In every cycle of waiting transactions, one holds a later key than the one that it waits for.
    """
    if writes[0].lock is None or not running:
        return False
    for decision in running:
        rounds_blocked[decision] = rounds_blocked.get(decision, 0) + 1
    held = [_lock_order(pending) for pending in writes if isinstance(pending.answer, bytes)]
    wanted = [_lock_order(pending) for pending in writes if pending.error == LOCKED]
    is_out_of_order = bool(held) and sorted(held)[-1] > sorted(wanted)[0]
    return is_out_of_order and any(rounds_blocked[one] >= DEADLOCK_ROUNDS for one in running)


# Claims.


def _expected_claims(writes: list[PendingWrite]) -> dict[PendingWrite, list[NodeRequest]]:
    claims = {}
    for pending in writes:
        write = pending.write
        indexes = write.new_in
        if _is_put(write) and write.table.inserts_in_a_row >= INSERTS_IN_A_ROW:
            indexes = tuple(write.table.indexes)
        if indexes:
            claims[pending] = pending.claim_expected(indexes, None, write.item)
    return claims


def _is_put(write: ItemWrite) -> bool:
    return write.function in (PUT_ITEM, REPLACE_ITEM)


def _send_in_batch(call: ApiCall, claims: list[NodeRequest]) -> Steps[list[bytes | Failure | None]]:
    """Send claims together with those of concurrent calls, and return their results."""
    batches = call.api.claim_batches
    batch = batches.try_start()
    if not batch:
        batch = yield from call.wait_for(batches.wait)
    try:
        return (yield from call.try_send_all(claims))
    finally:
        batches.finish(batch)


def _claim(call: ApiCall, claims: dict[PendingWrite, list[NodeRequest]]) -> Steps[None]:
    """Send claims, and fail each write that has not got all of its own."""
    owners = [pending for pending, requests in claims.items() for _ in requests]
    if not owners:
        return
    all_claims = [one for each in claims.values() for one in each]
    # An update holds its item's turn, and a transaction its locks, for which others may be waiting.
    if len(claims) == 1 and owners[0].lock is None and _is_put(owners[0].write):
        answers = yield from _send_in_batch(call, all_claims)
    else:
        answers = yield from call.try_send_all(all_claims)
    for pending, answer in zip(owners, answers, strict=True):
        # "Not found" means that the index was just deleted and needs no entries.
        if isinstance(answer, Failure) and answer.name != RESOURCE_NOT_FOUND:
            pending.answer = answer


def release_after_response(call: ApiCall, writes: list[PendingWrite]) -> None:
    """Release the claims that finished writes have made obsolete, once the client has its response.

    Readers ignore an entry that does not match its item, so the client need not wait for this.
    """
    requests: list[NodeRequest] = []
    for pending in writes:
        table = pending.write.table
        if table.indexes:
            releases = pending.take_releases()
            requests += releases
            if _is_put(pending.write):
                is_insert = bool(pending.claimed) and not releases
                table.inserts_in_a_row = table.inserts_in_a_row + 1 if is_insert else 0
    if requests:
        call.after_response(call.try_send_all(requests))
    if call.is_retry and any(pending.claimed for pending in writes):
        call.after_response(_release_duplicates(call, [one for one in writes if one.claimed]))


def _release_duplicates(call: ApiCall, writes: list[PendingWrite]) -> Steps[None]:
    """Release a retry's claims if the leader has applied an earlier attempt, which had its own."""
    values = yield from call.try_send_all(
        [call.get_request(one.write.table.id, one.write.storage_key) for one in writes]
    )
    requests: list[NodeRequest] = []
    for pending, value in zip(writes, values, strict=True):
        if not isinstance(value, Failure) and lock_of(value) is None:
            tokens = tokens_of(without_undo(value) or b"")
            unused = [entry for entry in pending.claimed if tokens.get(entry[0]) != pending.token]
            requests += [pending.release(entry, pending.token) for entry in unused]
    yield from call.try_send_all(requests)
