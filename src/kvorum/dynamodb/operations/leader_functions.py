"""Functions that a Raft leader runs to change an item or a table description atomically.

Every node registers these functions, even if its DynamoDB port is closed. The functions are
deterministic: the same value and argument give the same result, so that a retried call gets the
same response as the first attempt.

An item can contain 100,000 values, and processing them would stall the leader's event loop. The
leader rejects such work with ``LONG_WORK``. The node that received the API call then runs the
function in a thread, and the leader stores the outcome if the value has not changed in the
meantime. Otherwise the leader returns the current value, and the node tries again.
"""

from base64 import b64decode
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeVar

import msgspec
from xxhash import xxh3_128_digest

from kvorum.dynamodb.operations.errors import Failure, condition_failed, invalid
from kvorum.dynamodb.operations.expressions import legacy_parameters
from kvorum.dynamodb.operations.expressions.conditions import Condition, parse_condition
from kvorum.dynamodb.operations.expressions.placeholders import Placeholders
from kvorum.dynamodb.operations.expressions.updates import ItemUpdate, parse_update
from kvorum.dynamodb.operations.schema.attribute_values import Item, size_of
from kvorum.dynamodb.operations.schema.incremental_json import decode_item as decode_json
from kvorum.dynamodb.operations.schema.request_types import DeleteItem, PutItem, UpdateItem, Write
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.consumed_capacity import (
    consumed_capacity_of,
    vector_bytes,
    write_units,
)
from kvorum.dynamodb.operations.store.index_maintenance import (
    EXPIRY_GRACE_SECONDS,
    ITEM_END,
    Tokens,
    check_keys,
    check_total_size,
    claim,
    expiry_of,
    expiry_of_entry,
    reconcile_claims,
    release,
)
from kvorum.dynamodb.operations.store.index_types import (
    ENTRIES_MISSING,
    EntriesMissing,
    IndexedWrite,
    IndexEntry,
    IndexKeys,
)
from kvorum.dynamodb.operations.store.vector_entries import charged_size, check_vector
from kvorum.dynamodb.operations.store.work_estimate import is_long_work
from kvorum.errors import BAD_CONTEXT, CONFLICT
from kvorum.features.atomic.cut_guard import CLEAN_UNDO
from kvorum.features.atomic.key_turns import Unprepared
from kvorum.features.atomic.mutations import FUNCTIONS, KEEP_EXPIRY, Changed, Function
from kvorum.model.dynamodb_cuts import (
    UNDO_PREFIX,
    CutRecord,
    Undo,
    UndoValue,
    after_failovers,
    stored_form,
    undo_of,
    with_undo_value,
    without_undo,
)
from kvorum.model.dynamodb_locks import (
    LOCKED,
    Lock,
    LockRequest,
    Unlock,
    conflict_fields,
    lock_of,
    locked,
    unlocked,
)
from kvorum.protocol.replicas.version_writer import NotWritten

REPLACE_ITEM: Final = b"dynamodb.replace"
PUT_ITEM: Final = b"dynamodb.put"
DELETE_ITEM: Final = b"dynamodb.delete"
UPDATE_ITEM: Final = b"dynamodb.update"
CHANGE_TABLE: Final = b"dynamodb.table"
TOUCH_ITEM: Final = b"dynamodb.touch"
WRITE_INDEXED: Final = b"dynamodb.indexed"
CLAIM_ENTRY: Final = b"dynamodb.claim"
RELEASE_ENTRY: Final = b"dynamodb.release"
CHECK_ITEM: Final = b"dynamodb.check"
LOCK_ITEM: Final = b"dynamodb.lock"
UNLOCK_ITEM: Final = b"dynamodb.unlock"
IF_UNCHANGED: Final = b"dynamodb.unchanged"
STORE_OUTCOME: Final = b"dynamodb.outcome"
DECIDE: Final = b"dynamodb.decide"
SET_EXPIRY: Final = b"dynamodb.forget"
TABLE_CHANGED: Final = "ResourceInUseException"
UNSUPPORTED_KEY: Final = (
    "The update expression attempted to update the secondary index key to unsupported type"
)
# An update that has only these clauses does not create a missing item.
REMOVING_CLAUSES: Final = ("REMOVE", "DELETE")
ITEM_CHANGED: Final = "ItemChanged"  # An internal failure that is never sent to clients.
LONG_WORK: Final = "LongWork"
NOT_YOUR_TURN: Final = "NotYourTurn"  # See ``features/atomic/key_turns.py``.
# The size of the largest item for which a node predicts the results of queued updates.
PREDICTED_BYTES_MAX: Final = 64 << 10
# An argument for ``store_outcome`` that matches no stored value. The leader responds to it with the
# item's current value.
NO_OUTCOME: Final = msgspec.msgpack.encode([b"", None, None])
# The functions that the leader may refuse to run (with ``LONG_WORK``), because they could block its
# event loop on a large item.
_POTENTIALLY_SLOW: Final = (
    PUT_ITEM, DELETE_ITEM, UPDATE_ITEM, CHECK_ITEM, WRITE_INDEXED, LOCK_ITEM, IF_UNCHANGED,
)  # fmt: skip

encode: Final = msgspec.json.Encoder().encode
# Encodes equal documents identically regardless of key order, because some SDKs shuffle the keys.
encode_in_order: Final = msgspec.json.Encoder(order="deterministic").encode
_WAIT: Final = encode([NOT_YOUR_TURN, "", {}]).decode()
_decode_indexed: Final = msgspec.msgpack.Decoder(IndexedWrite).decode
_decode_unlock: Final = msgspec.msgpack.Decoder(Unlock).decode
_decode_tokens: Final = msgspec.json.Decoder(Tokens).decode
decode_entry: Final = msgspec.json.Decoder(IndexEntry).decode
_functions: Final[dict[bytes, Function]] = {}
LeaderFunctionT = TypeVar("LeaderFunctionT", bound=Callable[..., Changed])


def json_of(value: bytes) -> bytes:
    """Return the JSON of the item in a stored value."""
    return value.partition(ITEM_END)[0]


def decode_item(value: bytes) -> Item:
    """Return the item in a stored value."""
    return decode_json(json_of(value))


def item_digest(value: bytes) -> bytes:
    """Return a digest of the item in a stored value. Empty bytes stand for a missing item."""
    return xxh3_128_digest(json_of(value))


def tokens_of(value: bytes) -> Tokens:
    """Return the tokens that link an item to its index entries, stored after the item's JSON."""
    tokens = value.partition(ITEM_END)[2]
    return _decode_tokens(tokens) if tokens else {}


def register_functions() -> None:
    """Make this module's functions available to the nodes in this process."""
    FUNCTIONS.update(_functions)
    FUNCTIONS.update({name: _rejecting_long_work(_functions[name]) for name in _POTENTIALLY_SLOW})
    FUNCTIONS.update({name: _reporting_cut(FUNCTIONS[name]) for name in (LOCK_ITEM, STORE_OUTCOME)})


def _rejecting_long_work(function: Function) -> Function:
    def called(value: bytes | None, argument: bytes) -> Changed:
        if is_long_work(without_undo(value) or b"", argument):
            raise _refusal(Failure(LONG_WORK, ""))
        return function(value, argument)

    return called


def _reporting_cut(function: Function) -> Function:
    """Make a function that locks an item put the item's latest cut before its response."""

    def called(value: bytes | None, argument: bytes) -> Changed:
        changed = function(value, argument)
        undo = undo_of(changed.value)
        if undo is None or lock_of(undo.current) is None:
            return changed
        answer = b"%b%d %b" % (UNDO_PREFIX, undo.values[-1].cut, changed.answer)
        return Changed(changed.value, answer, changed.expiry)

    return called


def split_cut(answer: bytes) -> tuple[int, bytes]:
    """Split the response to a lock into the item's latest cut, or 0, and the write's response."""
    if not answer.startswith(UNDO_PREFIX):
        return 0, answer
    cut, _, rest = answer[len(UNDO_PREFIX) :].partition(b" ")
    return int(cut), rest


def outcome_of(name: bytes, argument: bytes, binary: str | None) -> bytes:
    """Run a function that the Raft leader would normally run, on a Base64-encoded item.

    The result is encoded as an argument for ``store_outcome``.
    """
    value = None if binary is None else b64decode(binary)
    changed, refusal = None, None
    try:
        changed = _functions[name](value, argument)
    except NotWritten as refused:
        refusal = refused.code, refused.text
    return msgspec.msgpack.encode([xxh3_128_digest(value or b""), changed, refusal])


def leader_function(
    name: bytes, accepts_locked: bool = False, accepts_undo: bool = False
) -> Callable[[LeaderFunctionT], LeaderFunctionT]:
    """Return a decorator that registers a leader function under ``name``.

    A ``Failure`` that the function raises reaches the client. Unless ``accepts_locked`` is set, a
    locked item is rejected with ``LOCKED`` before the function runs. Unless ``accepts_undo`` is
    set, the function sees only the current item, and the item's undo values stay as they are.
    """

    def register(function: LeaderFunctionT) -> LeaderFunctionT:
        def called(value: bytes | None, argument: bytes) -> Changed:
            try:
                lock = None if accepts_locked else lock_of(value)
                if lock is not None:
                    raise Failure(LOCKED, "", **conflict_fields(lock))
                undo = None if accepts_undo else undo_of(value)
                if undo is None:
                    return function(value, argument)
                return _keeping_undo(undo, function(undo.current, argument))
            except Failure as failure:
                raise _refusal(failure) from None

        _functions[name] = called
        return function

    return register


def _keeping_undo(undo: Undo, changed: Changed) -> Changed:
    stored = stored_form(Undo(undo.generation, undo.values, changed.value, changed.expiry))
    return Changed(stored, changed.answer, changed.expiry)


def _refusal(failure: Failure) -> NotWritten:
    details: list[Any] = [failure.name, failure.message, failure.fields]
    # These errors are temporary. The calling node removes the cause, for example by resolving a
    # lock, and then sends the same put again.
    code = BAD_CONTEXT if failure.name in (ENTRIES_MISSING, LOCKED, LONG_WORK) else CONFLICT
    return NotWritten(code, encode(details).decode())


# Parsing of writes, shared by the node that validates a write and the leader that applies it.


def condition_of(write: Write, placeholders: Placeholders) -> Condition | None:
    """Parse the condition of a write, if it has one. Raises ``Failure`` if it is invalid."""
    if write.condition_expression is not None:
        return parse_condition(write.condition_expression, placeholders)
    if write.expected is not None or write.conditional_operator is not None:
        expected = msgspec.to_builtins(write.expected or {})
        return legacy_parameters.expected_condition(expected, write.conditional_operator)
    return None


def update_of(update: UpdateItem, placeholders: Placeholders) -> ItemUpdate | None:
    """Parse the update actions of an UpdateItem, if any. Raises ``Failure`` if they are invalid."""
    if update.update_expression is not None:
        return parse_update(update.update_expression, placeholders)
    if update.attribute_updates is not None:
        return legacy_parameters.attribute_updates(msgspec.to_builtins(update.attribute_updates))
    return None


class _WriteEvaluation:
    """A write request together with the current item, as the leader evaluates it."""

    __slots__ = ("indexes", "old", "placeholders", "write")

    def __init__(self, write: Write, value: bytes | None, indexes: Sequence[IndexKeys]) -> None:
        self.write = write
        self.indexes = indexes
        self.old = None if value is None else decode_item(value)
        self.placeholders = Placeholders(
            write.expression_attribute_names, write.expression_attribute_values
        )

    def check(self) -> None:
        """Raise ``Failure`` unless the item meets the condition of the write."""
        condition = condition_of(self.write, self.placeholders)
        if condition is None:
            return
        if not condition.holds(self.old or {}):
            returns_old_item = self.write.return_values_on_condition_check_failure == "ALL_OLD"
            raise condition_failed(self.old if returns_old_item else None)

    def response(self, new: Item | None, attributes: Item | None) -> bytes:
        """Build the body of the response to the write."""
        answer: dict[str, Any] = {}
        if attributes:
            answer["Attributes"] = attributes
        wanted = self.write.return_consumed_capacity
        if wanted is not None:
            size = max(charged_size(self.old, self.indexes), charged_size(new, self.indexes))
            units = {
                index.name: (index.is_global, self._units_in(index, new))
                for index in self.indexes
                if index.vector is None
            }
            changed = {name: usage for name, usage in units.items() if usage[1]}
            vectors = self._vector_usage(new)
            capacity = consumed_capacity_of(
                wanted, self.write.table_name, write_units(size), changed, vectors=vectors
            )
            if capacity is not None:
                answer["ConsumedCapacity"] = capacity
        if self.write.return_item_collection_metrics == "SIZE":
            answer |= self._metrics()
        return encode(answer)

    def _metrics(self) -> dict[str, Any]:
        """Return the ItemCollectionMetrics of the response, if the table has local indexes.

        The size of an item collection is not tracked, so the estimate ranges from zero to the size
        of the table.
        """
        for index in self.indexes:
            if not index.is_global:
                write = self.write
                assert isinstance(write, PutItem | DeleteItem | UpdateItem)
                item = write.item if isinstance(write, PutItem) else write.key
                name = index.schema.names[0]
                size = [0.0, float(index.gigabytes)]
                metrics = {"ItemCollectionKey": {name: item[name]}, "SizeEstimateRangeGB": size}
                return {"ItemCollectionMetrics": metrics}
        return {}

    def _vector_usage(self, new: Item | None) -> dict[str, float]:
        """Return the bytes that this write consumes in each vector index that it changes."""
        usage: dict[str, float] = {}
        for index in [index for index in self.indexes if index.vector is not None]:
            before, after = index.project(self.old), index.project(new)
            if before != after:
                size = max(charged_size(before, [index]), charged_size(after, [index]))
                usage[index.name] = vector_bytes(size)
        return usage

    def _units_in(self, index: IndexKeys, new: Item | None) -> float:
        """Return the write capacity units that this write consumes in an index."""
        before, after = index.project(self.old), index.project(new)
        if before == after:
            return 0.0
        units = [
            write_units(size_of(projected))
            for projected in (before, after)
            if projected is not None
        ]
        if before and after and all(before[name] == after[name] for name in index.schema.names):
            return max(units)
        # If the item's index key changes, the write is charged for deleting the old index entry and
        # for putting the new one.
        return sum(units)


@leader_function(REPLACE_ITEM)
def replace_item(
    value: bytes | None, argument: bytes, indexes: Sequence[IndexKeys] = ()
) -> Changed:
    """Replace the stored value unconditionally."""
    return Changed(argument, b"{}")


@leader_function(PUT_ITEM)
def put_item(value: bytes | None, argument: bytes, indexes: Sequence[IndexKeys] = ()) -> Changed:
    """Apply a PutItem request."""
    put = decode(PutItem, argument)
    change = _WriteEvaluation(put, value, indexes)
    change.check()
    attributes = change.old if put.return_values == "ALL_OLD" else None
    return Changed(encode(put.item), change.response(put.item, attributes))


@leader_function(DELETE_ITEM)
def delete_item(value: bytes | None, argument: bytes, indexes: Sequence[IndexKeys] = ()) -> Changed:
    """Apply a DeleteItem request."""
    delete = decode(DeleteItem, argument)
    change = _WriteEvaluation(delete, value, indexes)
    change.check()
    attributes = change.old if delete.return_values == "ALL_OLD" else None
    return Changed(None, change.response(None, attributes))


@leader_function(UPDATE_ITEM)
def update_item(value: bytes | None, argument: bytes, indexes: Sequence[IndexKeys] = ()) -> Changed:
    """Apply an UpdateItem request."""
    _, new, answer = _updated(value, argument, indexes)
    return Changed(None if new is None else encode(new), answer)


def _updated(
    value: bytes | None, argument: bytes, indexes: Sequence[IndexKeys]
) -> tuple[Item | None, Item | None, bytes]:
    """Return the item before and after an UpdateItem request, and the response."""
    request = decode(UpdateItem, argument)
    change = _WriteEvaluation(request, value, indexes)
    change.check()
    old = change.old
    update = update_of(request, change.placeholders)
    if update is None or not update.changes:
        new = old or request.key
    elif old is None and all(action.clause in REMOVING_CLAUSES for action in update.changes):
        return None, None, change.response(None, None)
    else:
        new = update.apply(old or request.key, len(value or b"") + len(argument))
    attributes: Item | None = None
    match request.return_values:
        case "ALL_OLD":
            attributes = old
        case "ALL_NEW":
            attributes = new
        case "UPDATED_OLD" if old is not None and update is not None:
            attributes = update.old_parts(old)
        case "UPDATED_NEW" if update is not None:
            attributes = update.new_parts(new)
    return old, new, change.response(new, attributes)


@leader_function(TOUCH_ITEM)
def touch_item(value: bytes | None, argument: bytes, indexes: Sequence[IndexKeys] = ()) -> Changed:
    """Rewrite an item unchanged.

    The background pass over existing items (the backfill) uses this function to give an item its
    index entries and its expiry time.
    """
    return Changed(value, b"{}")


@leader_function(CHECK_ITEM)
def check_item(value: bytes | None, argument: bytes, indexes: Sequence[IndexKeys] = ()) -> Changed:
    """Check the condition of a write without changing the item."""
    change = _WriteEvaluation(decode(DeleteItem, argument), value, indexes)
    change.check()
    return Changed(value, change.response(change.old, None))


_ITEM_FUNCTIONS: Final = {
    REPLACE_ITEM: replace_item, PUT_ITEM: put_item, DELETE_ITEM: delete_item,
    UPDATE_ITEM: update_item, TOUCH_ITEM: touch_item, CHECK_ITEM: check_item,
}  # fmt: skip


@leader_function(WRITE_INDEXED)
def write_indexed(value: bytes | None, argument: bytes) -> Changed:
    """Write an item of a table that has indexes or a time to live.

    The response also lists the index entries that the item no longer needs, so that the caller can
    release them.
    """
    write = _decode_indexed(argument)
    old, tokens = json_of(value or b""), tokens_of(value or b"")
    if write.function == UPDATE_ITEM:
        # Decoding both items again would cost more than the update itself.
        old_item, item, answer = _updated(old or None, write.argument, write.indexes)
        new = None if item is None else encode(item)
    else:
        new, answer, _ = _ITEM_FUNCTIONS[write.function](old or None, write.argument, write.indexes)
        item = decode_json(new) if new else None
        old_item = item if new == old else decode_json(old) if tokens else None
    if item is not None and write.function != TOUCH_ITEM:
        for index in [] if write.allows_unindexed else write.indexes:
            if write.function == UPDATE_ITEM and index.schema.has_other_types(item):
                # The update has computed an index key of the wrong type. Constant values in the
                # request were already validated.
                raise invalid(UNSUPPORTED_KEY)
            check_keys(index.name, index.schema, item, write.function == UPDATE_ITEM)
            # Only an item with a valid vector has a token for the index.
            is_checked = index.number in tokens and index.has_same_vector(old_item, item)
            if index.vector is not None and not is_checked:
                check_vector(index.name, index.vector, item)
        check_total_size(write.indexes, item, len(new or b""), write.function == UPDATE_ITEM)
    try:
        new_tokens, released = reconcile_claims(write, old_item, tokens, item)
    except EntriesMissing as missing:
        if not write.takes_turns:
            raise
        if write.wants_item and len(old) <= PREDICTED_BYTES_MAX:
            missing.fields["Item"] = old.decode()
        refusal = _refusal(missing)
        raise Unprepared(refusal.code, refusal.text, _WAIT) from None
    if new is not None and new_tokens:
        new += ITEM_END + encode(new_tokens)
    if released:
        answer += ITEM_END + encode(released)
    return Changed(new, answer, expiry_of(item, write.expiry, write.at))


@leader_function(IF_UNCHANGED)
def write_if_unchanged(value: bytes | None, argument: bytes) -> Changed:
    """Apply a write only if the item has the expected digest."""
    expected_digest, function, write = msgspec.msgpack.decode(argument)
    if item_digest(value or b"") != expected_digest:
        raise Failure(ITEM_CHANGED, "")
    return _functions[function](value, write)


@leader_function(LOCK_ITEM, accepts_locked=True)
def lock_item(value: bytes | None, argument: bytes) -> Changed:
    """Lock an item for a transaction, and store the result of the write in the lock."""
    request = msgspec.msgpack.decode(argument, type=LockRequest)
    existing = lock_of(value)
    if existing is not None and existing.decision == request.decision:
        return Changed(value, existing.answer)
    if existing is not None:
        raise Failure(LOCKED, "", **conflict_fields(existing))
    old_expiry = 0
    if request.function == WRITE_INDEXED:
        write = _decode_indexed(request.argument)
        if value is not None:
            # The old item is not being written, so it gets no new grace period.
            at = write.at - EXPIRY_GRACE_SECONDS
            old_expiry = expiry_of(decode_item(value), write.expiry, at)
        new, answer, new_expiry = write_indexed(value, request.argument)
    else:
        new, answer, new_expiry = _ITEM_FUNCTIONS[request.function](value, request.argument)
    lock = Lock(request.decision, request.at, new, answer, new_expiry, old_expiry)
    return Changed(locked(value, lock), answer)


@leader_function(UNLOCK_ITEM, accepts_locked=True, accepts_undo=True)
def unlock_item(value: bytes | None, argument: bytes) -> Changed:
    """Remove a lock, keeping the new item on commit or the old item on abort.

    Return the response that was computed for the transaction's write when the item was locked.
    """
    request = _decode_unlock(argument)
    lock = lock_of(value)
    if value is None or lock is None or lock.decision != request.decision:
        raise Failure(LOCKED, "")  # Another request has already removed the lock.
    expiry = lock.new_expiry if request.is_committed else lock.old_expiry
    changed = Changed(unlocked(value, request.is_committed), lock.answer, expiry)
    undo = undo_of(value)
    if request.cut and changed.value != (old := unlocked(value, False)):
        added = UndoValue(request.cut, old, lock.old_expiry)
        undo = with_undo_value(undo, added, request.removable, request.skipped)
    return changed if undo is None else _keeping_undo(undo, changed)


@leader_function(CLEAN_UNDO, accepts_locked=True, accepts_undo=True)
def clean_undo(value: bytes | None, argument: bytes) -> Changed:
    """Revert an item if a failover requires that, and drop its removable undo values."""
    cut, reverted, removable = msgspec.msgpack.decode(argument)
    undo = undo_of(value)
    if undo is None:
        raise Failure(ITEM_CHANGED, "")  # Another request has already removed them.
    undo = after_failovers(undo, CutRecord(cut, "", 0, reverted=reverted))
    undo.values = [one for one in undo.values if one.cut > removable]
    return Changed(stored_form(undo), b"", undo.expiry)


@leader_function(STORE_OUTCOME, accepts_locked=True)
def store_outcome(value: bytes | None, argument: bytes) -> Changed:
    """Store a result that ``outcome_of`` computed, unless the item has changed since."""
    expected_digest, changed, refusal = msgspec.msgpack.decode(argument)
    if not expected_digest or expected_digest != xxh3_128_digest(value or b""):
        raise Failure(LONG_WORK, "", Value=value)
    if refusal is not None:
        raise NotWritten(*refusal)
    return Changed(*changed)


@leader_function(DECIDE)
def decide(value: bytes | None, argument: bytes) -> Changed:
    """Record a transaction's decision if it has none yet, and return the recorded decision."""
    # A late proposal can arrive after the transaction has given its record an expiry time.
    return Changed(value or argument, value or argument, KEEP_EXPIRY)


@leader_function(SET_EXPIRY)
def set_expiry(value: bytes | None, argument: bytes) -> Changed:
    """Set the expiry time of a value, for example of a commit record that is no longer needed."""
    return Changed(value, b"", msgspec.json.decode(argument))


@leader_function(CLAIM_ENTRY)
def claim_entry(value: bytes | None, argument: bytes) -> Changed:
    """Reserve (claim) an index entry for a write, creating the entry if necessary."""
    key, token, at, *content = msgspec.json.decode(argument)
    entry = claim(decode_entry(value) if value else None, key, token, at, "".join(content))
    return Changed(encode(entry), expiry=expiry_of_entry(entry))


@leader_function(RELEASE_ENTRY)
def release_entry(value: bytes | None, argument: bytes) -> Changed:
    """Remove reservations (claims) from an index entry, and delete the entry if none remain."""
    remaining = release(decode_entry(value) if value else None, msgspec.json.decode(argument))
    return (
        Changed(None)
        if remaining is None
        else Changed(encode(remaining), expiry=expiry_of_entry(remaining))
    )


@leader_function(CHANGE_TABLE)
def change_table(value: bytes | None, argument: bytes) -> Changed:
    """Replace a table description if it still equals the expected one (compare-and-set)."""
    expected, replacement = msgspec.msgpack.decode(argument)
    if value != expected:
        raise Failure(TABLE_CHANGED, "The table was changed by a concurrent request. Try again")
    return Changed(replacement)
