"""TransactWriteItems and TransactGetItems, which write or read up to 100 items atomically.

``model/dynamodb_locks.py`` describes the locking protocol of writes. Reads take no locks. They read
all items repeatedly until two consecutive rounds return the same versions.

A transaction first locks its items in parallel, so two transactions can wait for each other. One
that keeps waiting for a key while it holds a later key therefore aborts. It starts again with a new
id, and then locks its items one at a time in key order.

Duplicates of a request with the same client token share one commit record and the put ids of their
locks. A duplicate that finds no decision locks the items, and the leaders recognize the put ids if
another duplicate locked them first. Leaders forget put ids after twice the retry window. The locks
and the commit therefore carry the time at which the request arrived, and leaders reject them if
that time is more than one retry window ago. As a result, a node that was paused cannot apply a
transaction that a retry has applied in the meantime.

The token alone places the commit record, so a transaction needs that partition even if none of its
items is there. Two requests that share only their token must meet somewhere, or the second would
not be refused. Nor can another partition stand in, because the unavailable one may hold a commit.
"""

from typing import Any, Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import (
    CONFLICT,
    RESOURCE_NOT_FOUND,
    EmptyKeyValue,
    Failure,
    invalid,
)
from kvorum.dynamodb.operations.expressions.document_paths import Projection
from kvorum.dynamodb.operations.items.single_item import (
    WriteExpressions,
    check_kinds,
    check_write,
    placeholders_of,
    projection_of,
    read_item,
    write_of,
)
from kvorum.dynamodb.operations.key_reports import report_reads, report_writes
from kvorum.dynamodb.operations.leader_functions import (
    CHECK_ITEM,
    DECIDE,
    SET_EXPIRY,
    decode_item,
    encode,
    encode_in_order,
    split_cut,
)
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.attribute_values import checked_item, size_of
from kvorum.dynamodb.operations.schema.key_encoding import digest
from kvorum.dynamodb.operations.schema.request_types import (
    TransactGetItems,
    TransactWriteItem,
    TransactWriteItems,
)
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.commit_records import resolve_locks, unlock_request
from kvorum.dynamodb.operations.store.consumed_capacity import (
    CapacityTotals,
    consumed_capacity_of,
    read_units,
)
from kvorum.dynamodb.operations.store.cuts import (
    current_cut,
    effective_decision,
    generation_now,
    guard_of,
)
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.dynamodb.operations.store.late_writes import set_write_deadline
from kvorum.dynamodb.operations.store.pending_write import ItemWrite, PendingWrite
from kvorum.dynamodb.operations.store.writes import (
    ContentionWait,
    lock_in_order,
    release_after_response,
    run_writes,
)
from kvorum.features.atomic.description_fences import OUTDATED
from kvorum.model.dynamodb_cuts import CUT_RECORD_KEY, generation_of
from kvorum.model.dynamodb_locks import (
    ABORTED,
    LOCKED,
    TOKEN_LIFETIME_US,
    commit_record,
    commit_record_key,
    cut_of,
    is_committed,
)
from kvorum.model.users import AccessLevel
from kvorum.protocol.replicas.due_index import CONCLUDE

# Transactions consume this many times the capacity of ordinary reads and writes.
CAPACITY_FACTOR: Final = 2
BYTES_MAX: Final = 4 << 20
DUPLICATE_ITEM: Final = "Transaction request cannot include multiple operations on one item"
DELAYED: Final = "The node was stalled for so long that the outcome of the transaction is unknown"
REGION_LOST: Final = "A region was declared lost during the transaction. Try again"
ATTEMPTS_MAX: Final = 1000  # The maximum number of attempts with the same client token.
# The maximum number of read rounds before TransactGetItems reports a conflict with concurrent
# writes.
ROUNDS_MAX: Final = 20
EMPTY_ITEM: Final = msgspec.Raw(b"{}")

# A validated write, its expressions, and whether it is only a ConditionCheck.
Checked = tuple[request_types.Write, WriteExpressions, bool]


# Writes.


def transact_write_items(call: ApiCall) -> Steps[bytes]:
    """Handle TransactWriteItems."""
    request, checked, contents = yield from call.compute(call.body, lambda: _checked(call.body))
    totals = CapacityTotals(
        [entry.table_name for entry, _, _ in checked],
        request.return_consumed_capacity,
        request.return_item_collection_metrics,
    )
    writes = yield from _writes(call, checked, totals.options)
    if call.node.key_observers:
        report_writes(call, writes)
    token = request.client_request_token
    name = digest(token.encode()) if token is not None else call.next_put_id()
    can_identify_retries = token is not None or call.client.invocation_id() != b""
    if not can_identify_retries:
        set_write_deadline(call, False)
    table = yield from call.api.catalog.catalog_table_id(call)
    wait, requested_at = ContentionWait(call), call.env.wall
    keys = [(write.table.id, *write.storage_key) for write in writes]
    for attempt in range(ATTEMPTS_MAX):
        decision = digest(name, b"%d" % attempt)
        generation = generation_now(call)
        state = yield from _read_commit_record(call, table, decision)
        if state == ABORTED:
            # A retry may have aborted the transaction, and told the client that it was canceled.
            set_write_deadline(call, can_identify_retries)
            continue
        if state is not None:
            if state != commit_record(contents, cut_of(state)):
                break
            return (yield from _repeated_answer(call, request, writes))
        pending = [
            PendingWrite(call, write, digest(decision, b"%d" % number), (decision, requested_at))
            for number, write in enumerate(writes)
        ]
        gives_way = False
        try:
            if attempt or call.api.contended.may_deadlock(keys, call.env.now):
                yield from lock_in_order(call, pending, wait, can_identify_retries)
            else:
                gives_way = yield from run_writes(call, pending, wait)
        except Failure:
            yield from _conclude(call, pending, table, decision, False, None, generation)
            raise
        if gives_way:
            call.api.contended.add(keys, call.env.now)
        failures = [
            call.as_in_aws(one.answer, one.write.table.name)
            if isinstance(one.answer, Failure)
            else None
            for one in pending
        ]
        proposal = None if any(failures) else contents
        if (yield from _conclude(call, pending, table, decision, gives_way, proposal, generation)):
            for entry in pending:
                # A write has no response if a retry of the same API call committed the transaction
                # before this attempt did.
                if isinstance(entry.answer, bytes):
                    totals.add(entry.write.table.name, entry.answer)
            return encode(totals.response_members("Write", CAPACITY_FACTOR))
        for failure in failures:
            if failure is not None and failure.status >= 500:
                raise failure
        if not gives_way or wait.is_over:
            raise _cancelled(failures)
    raise Failure(
        "IdempotentParameterMismatchException",
        "The request uses the same client token as a previous, but non-identical request",
    )


def _read_commit_record(call: ApiCall, table: bytes, decision: bytes) -> Steps[bytes | None]:
    (state,) = yield from call.try_send_all([call.get_request(table, commit_record_key(decision))])
    if isinstance(state, Failure):
        text = f"The record of the transaction's ClientRequestToken is unavailable: {state.message}"
        raise Failure(state.name, text)
    return state and (yield from effective_decision(call, state))


def _commit(
    call: ApiCall, table: bytes, decision: bytes, contents: bytes, cut: int, generation: int
) -> Steps[bytes | Failure | None]:
    """Propose a commit, and return the recorded decision or a failure.

    ``cut`` is the latest cut in the transaction's items, which it has locked in ``generation``.
    """
    needs_cut, key = guard_of(call).needs_cuts, commit_record_key(decision)
    lowest = 0
    while True:
        try:
            chosen = max(cut, lowest, (yield from current_cut(call, table))) if needs_cut else 0
        except Failure as failure:
            return failure
        if max(generation_of(chosen), generation_now(call)) > generation:
            return Failure("InternalServerError", REGION_LOST)  # The locks may be lost too.
        proposal = commit_record(contents, chosen)
        commit = call.change_request(table, key, DECIDE, proposal, b"", call.age, chosen)
        (state,) = yield from call.try_send_all([commit])
        if not isinstance(state, Failure) or state.name != OUTDATED:
            return state
        needs_cut, lowest = True, state.fields["Version"]


def _conclude(
    call: ApiCall,
    pending: list[PendingWrite],
    table: bytes,
    decision: bytes,
    gives_way: bool,
    contents: bytes | None,
    generation: int,
) -> Steps[bool]:
    """Commit or abort the transaction, arrange its cleanup, and return whether it committed.

    ``contents`` is the request's fingerprint, or None to abort. The items were locked in
    ``generation``. Raises ``Failure`` with status 500 if the client has to retry.
    """
    storage_key = commit_record_key(decision)
    state: bytes | Failure | None = None
    cut = 0
    for entry in pending:
        if isinstance(entry.answer, bytes):
            item_cut, entry.answer = split_cut(entry.answer)
            cut = max(cut, item_cut)
    if contents is not None:
        state = yield from _commit(call, table, decision, contents, cut, generation)
    commit_failure = state if isinstance(state, Failure) else None
    if not isinstance(state, bytes):
        # It is unknown whether the commit was recorded. Propose an abort to find out: the first
        # recorded decision is final, and the response reports that decision.
        (state,) = yield from call.send_all(
            [call.change_request(table, storage_key, DECIDE, ABORTED)]
        )
    state = yield from effective_decision(call, state or ABORTED)
    if generation_now(call) != generation:
        # A failover may have lost the decision. Later requests remove the locks.
        raise Failure("InternalServerError", REGION_LOST)
    committed = is_committed(state)
    # A retry on another node may have committed the transaction. If this call is older than the
    # lifetime of a client token, the record of that commit may already have expired.
    may_have_expired = not committed and call.age >= TOKEN_LIFETIME_US
    unlocking = _unlock(call, pending, table, decision, state, generation)
    # Readers see a committed item through its lock, but its stream record exists only afterwards.
    # If the stream were disabled or the table deleted before the unlock, that record would be lost.
    if gives_way or (committed and any(entry.write.table.streams for entry in pending)):
        yield from call.unthrottled(unlocking)
    else:
        call.after_response(unlocking)
    if may_have_expired:
        raise Failure("InternalServerError", DELAYED)
    if not committed:
        for entry in pending:
            entry.answer = Failure("TransactionCanceledException", "")
    release_after_response(call, pending)
    if commit_failure is not None and not committed:
        raise commit_failure
    return committed


def _checked(body: bytes) -> tuple[TransactWriteItems, list[Checked], bytes]:
    """Return the request, its validated writes, and a fingerprint of its content.

    The fingerprint distinguishes different requests that use the same client token.
    """
    request = decode(TransactWriteItems, body)
    checked = [_check(transact_item, len(body)) for transact_item in request.transact_items]
    if len(body) > BYTES_MAX:
        _check_payload(sum([_size_of(write) for write, _, _ in checked]))
    return request, checked, _contents(encode_in_order(request.transact_items))


def _contents(items: bytes) -> bytes:
    return b" " + digest(items).hex().encode()


def _check_payload(size: int) -> None:
    """Reject a transaction whose items exceed the limit on their total size."""
    if size > BYTES_MAX:
        raise invalid(f"Transaction payload size cannot exceed 4MB. Payload Size: {size}")


def _size_of(write: request_types.Write) -> int:
    """Return the number of bytes that a write counts toward the transaction's size limit."""
    values = size_of(write.expression_attribute_values or {})
    if isinstance(write, request_types.PutItem):
        return size_of(write.item) + values
    assert isinstance(write, request_types.DeleteItem | request_types.UpdateItem)
    return size_of(write.key) + values


def _check(item: TransactWriteItem, size: int) -> Checked:
    alternatives = [item.condition_check, item.put, item.delete, item.update]
    present = [alternative for alternative in alternatives if alternative is not None]
    if not present:
        raise invalid(
            "Invalid Request: TransactWriteRequest should contain Delete or Put or Update request"
        )
    if len(present) > 1:
        raise invalid("TransactItems can only contain one of Check, Put, Update or Delete")
    write = present[0]
    if item.update is None and write.condition_expression is None:
        # If the write has no expression, a transaction accepts unused placeholders, but still
        # validates them.
        placeholders_of(write.expression_attribute_names, write.expression_attribute_values)
        write = msgspec.structs.replace(
            write, expression_attribute_names=None, expression_attribute_values=None
        )
    return write, check_write(write, size), item.condition_check is not None


def _writes(
    call: ApiCall, checked: list[Checked], options: dict[str, str]
) -> Steps[list[ItemWrite]]:
    """Build the requests for the leaders. Raises ``Failure`` if two writes target one item."""
    writes: list[ItemWrite] = []
    failures: list[Failure | None] = []
    item_keys: set[tuple[bytes, bytes, bytes]] = set()
    for request, expressions, only_checks in checked:
        table = yield from call.api.catalog.find(call, request.table_name, AccessLevel.WRITE)
        with_options = msgspec.structs.replace(request, **options) if options else request
        try:
            write = write_of(table, with_options, expressions)
        except Failure as failure:
            failures.append(_reason(failure))
            continue
        failures.append(None)
        if only_checks:
            write = write._replace(function=CHECK_ITEM)
        if (table.id, *write.storage_key) in item_keys:
            raise invalid(DUPLICATE_ITEM)
        item_keys.add((table.id, *write.storage_key))
        writes.append(write)
    if any(failures):
        raise _cancelled(failures)
    return writes


def _unlock(
    call: ApiCall,
    pending: list[PendingWrite],
    table: bytes,
    decision: bytes,
    state: bytes,
    generation: int,
) -> Steps[None]:
    """Commit or roll back the write to each item, and remove the item's lock.

    If an item is unreachable now, the next write or ``tables/due_cleanup.py`` removes its lock.
    """
    if generation_now(call) != generation:
        return
    answers = yield from call.try_send_all(
        [
            unlock_request(call, entry.write.table.id, entry.write.storage_key, decision, state)
            for entry in pending
        ]
    )
    # The commit record must stay if any lock may remain, for example on an unavailable item.
    failures = [one for one in answers if isinstance(one, Failure)]
    if any(one.name not in (LOCKED, RESOURCE_NOT_FOUND) for one in failures):
        return
    if cut_of(state):
        # The locks remain in the other regions until their removal has been replicated.
        # The rows of all transactions share one partition's queue, so that few reads find them.
        key = call.node.requests.locator.engine_key(table, CUT_RECORD_KEY[0], decision)
        if call.node.store.writable:
            call.node.records.due.add(CONCLUDE, call.env.wall, key, decision)
    else:
        until = encode(call.env.wall + TOKEN_LIFETIME_US)
        request = call.change_request(table, commit_record_key(decision), SET_EXPIRY, until)
        call.after_response(call.try_send_all([request]))


def _reason(failure: Failure) -> Failure:
    """Return the failure if it is a reason to cancel the transaction. Raise any other failure."""
    if isinstance(failure, EmptyKeyValue):
        raise failure  # This error rejects the whole request instead of canceling the transaction.
    return failure


def _cancelled(failures: list[Failure | None]) -> Failure:
    """Return a TransactionCanceledException, given each item's failure (None if it had none)."""
    return cancelled([{"Code": "None"} if one is None else one.summary() for one in failures])


def cancelled(reasons: list[dict[str, Any]]) -> Failure:
    """Return a TransactionCanceledException with one cancellation reason per item."""
    shown = ", ".join([reason["Code"] for reason in reasons])
    return Failure(
        "TransactionCanceledException",
        f"Transaction cancelled, please refer cancellation reasons for specific reasons [{shown}]",
        CancellationReasons=reasons,
    )


def _repeated_answer(
    call: ApiCall, request: TransactWriteItems, writes: list[ItemWrite]
) -> Steps[bytes]:
    """Return the response to a retry of a committed transaction. The retry is charged as a read."""
    capacity_mode = request.return_consumed_capacity
    if capacity_mode in (None, "NONE"):
        return b"{}"
    stored = yield from call.send_all(
        [call.get_request(item_write.table.id, item_write.storage_key) for item_write in writes]
    )
    values = yield from resolve_locks(call, stored)
    units: dict[str, float] = {}
    for write, value in zip(writes, values, strict=True):
        size = 0 if value is None else size_of(decode_item(value))
        name = write.table.name
        units[name] = units.get(name, 0.0) + CAPACITY_FACTOR * read_units(size, True)
    return encode({"ConsumedCapacity": _read_capacity(capacity_mode, units)})


def _read_capacity(
    capacity_mode: str | None, units: dict[str, float]
) -> list[dict[str, Any] | None]:
    return [
        consumed_capacity_of(capacity_mode, name, table_units, kind="Read")
        for name, table_units in units.items()
    ]


# Reads.


def transact_get_items(call: ApiCall) -> Steps[bytes]:
    """Handle TransactGetItems."""
    request = decode(TransactGetItems, call.body)
    projections: list[Projection | None] = []
    requests: list[NodeRequest] = []
    names: list[str] = []
    keys_read: list[tuple[bytes, StorageKey]] = []
    failures: list[Failure | None] = []
    for transact_item in request.transact_items:
        get = transact_item.get
        if get.projection_expression is not None:
            check_kinds(get, ("ProjectionExpression",), ("AttributesToGet",))
        key = checked_item(get.key)
        placeholders = placeholders_of(get.expression_attribute_names, None)
        projections.append(projection_of(get, placeholders))
        if get.projection_expression is not None:
            placeholders.check_all_used()
        table = yield from call.api.catalog.find(call, get.table_name, AccessLevel.READ)
        try:
            storage_key = table.schema.key_of(key)
        except Failure as failure:
            failures.append(_reason(failure))
            continue
        failures.append(None)
        table.check_scalars(placeholders.nested)
        if (table.id, storage_key) in keys_read:
            raise invalid(DUPLICATE_ITEM)
        if call.node.key_observers:
            report_reads(call, table, [key])
        keys_read.append((table.id, storage_key))
        requests.append(call.get_request(table.id, storage_key))
        names.append(table.name)
    if any(failures):
        raise _cancelled(failures)
    values = yield from _snapshot(call, requests)
    capacity_mode = request.return_consumed_capacity
    is_counted = capacity_mode not in (None, "NONE")
    is_large = sum([len(value or b"") for value in values]) > BYTES_MAX
    payload = 0
    responses: list[dict[str, Any]] = []
    units: dict[str, float] = {}
    for name, projection, value in zip(names, projections, values, strict=True):
        item, size = yield from read_item(call, value, projection, is_counted or is_large)
        payload += size
        # Unlike GetItem, a transaction omits an item of which the projection matches nothing.
        responses.append({} if item is None or item == EMPTY_ITEM else {"Item": item})
        units[name] = units.get(name, 0.0) + CAPACITY_FACTOR * read_units(size, True)
    _check_payload(payload)
    response: dict[str, Any] = {"Responses": responses}
    if is_counted:
        response["ConsumedCapacity"] = _read_capacity(capacity_mode, units)
    return encode(response)


def _snapshot(call: ApiCall, requests: list[NodeRequest]) -> Steps[list[bytes | None]]:
    """Read a consistent snapshot of several items."""
    before: Any = None
    for _ in range(ROUNDS_MAX):
        versions, stored = yield from call.send_all_with_contexts(requests)
        values = yield from resolve_locks(call, stored)
        if (versions, values) == before:
            return values
        before = versions, values
    conflict = Failure(CONFLICT, "Transaction is ongoing for the item")
    raise _cancelled([conflict for _ in requests])
