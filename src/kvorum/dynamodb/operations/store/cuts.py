"""Reads and changes the cut record, and applies it to items (``model/dynamodb_cuts.py``)."""

from collections.abc import Sequence

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import CHANGE_TABLE, TABLE_CHANGED
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.features.atomic.cut_guard import CLEAN_UNDO, CutGuard
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.dynamodb_cuts import (
    CUT_RECORD_KEY,
    CutRecord,
    after_failovers,
    first_cut,
    generation_of,
    record_under,
    undo_of,
)
from kvorum.model.dynamodb_locks import ABORTED, cut_of


def guard_of(call: ApiCall) -> CutGuard:
    return call.node.feature(AtomicTables).requests.cuts


def generation_now(call: ApiCall) -> int:
    return len(call.node.ring.topology.removals)


def read_cut_record(call: ApiCall, creates: bool) -> Steps[CutRecord | None]:
    """Read the cut record, and first store in it a failover or a new primary region.

    The first node that does so after a failover thereby decides which cuts are reverted.
    """
    table = yield from call.api.catalog.catalog_table_id(call)
    while True:
        (value,) = yield from call.send_all([call.get_request(table, CUT_RECORD_KEY)])
        stored = None if value is None else msgspec.json.decode(value, type=CutRecord)
        if stored is None and not creates:
            return None
        record = record_under(call.node.ring.topology, stored)
        if record is stored or (yield from replace_cut_record(call, stored, record)):
            call.api.cut_record = record
            return record


def replace_cut_record(call: ApiCall, old: CutRecord | None, new: CutRecord) -> Steps[bool]:
    """Store a cut record. Return False if the stored one is not ``old``. Raises ``Failure``."""
    table = yield from call.api.catalog.catalog_table_id(call)
    values = [None if old is None else msgspec.json.encode(old), msgspec.json.encode(new)]
    swap = call.change_request(table, CUT_RECORD_KEY, CHANGE_TABLE, msgspec.msgpack.encode(values))
    try:
        yield from call.send_all([swap])
    except Failure as failure:
        if failure.name != TABLE_CHANGED:
            raise
        return False
    return True


def failovers(call: ApiCall) -> Steps[CutRecord]:
    """Return a cut record that lists all failovers. Its other fields may be outdated."""
    record = call.api.cut_record
    while record is None or generation_of(record.cut) < generation_now(call):
        record = yield from read_cut_record(call, True)
    return record


def current_cut(call: ApiCall, catalog_id: bytes) -> Steps[int]:
    """Return the latest cut that this node knows. Usually, that needs no request."""
    fences = call.node.feature(AtomicTables).requests.fences.of_node
    cut = fences.versions.get(catalog_id, 0)
    if cut < first_cut(generation_now(call)):
        return (yield from failovers(call)).cut
    return cut


def effective_decision(call: ApiCall, state: bytes) -> Steps[bytes]:
    """Return a commit record, or ``ABORTED`` if a failover has reverted its transaction."""
    cut = cut_of(state)
    if cut and generation_of(cut) < generation_now(call):
        return ABORTED if (yield from failovers(call)).is_reverted(cut) else state
    return state


def resolve_undo(call: ApiCall, values: Sequence[bytes | None]) -> Steps[list[bytes | None]]:
    """Return stored values without their undo values, reverted if a failover requires that.

    The results can still have locks.
    """
    resolved = list(values)
    for position, value in enumerate(values):
        if (undo := undo_of(value)) is not None:
            if undo.generation < generation_now(call):
                undo = after_failovers(undo, (yield from failovers(call)))
            has_expired = 0 < undo.expiry <= call.node.peer_clocks.wall
            resolved[position] = None if has_expired else undo.current
    return resolved


def cleanup_requests(
    call: ApiCall, items: Sequence[tuple[bytes, StorageKey]], removable: int
) -> Steps[list[NodeRequest]]:
    """Build requests that revert items if necessary, and drop their undo values up to a cut.

    Each item is given by the id of its table and its key.
    """
    # Without a lost region, nothing was reverted, so the cut record need not be available.
    record = (yield from failovers(call)) if generation_now(call) else CutRecord(0, "", 0)
    if generation_of(removable) > generation_of(record.cut):
        removable = 0  # This node has yet to learn of a failover.
    argument = msgspec.msgpack.encode([record.cut, record.reverted, removable])
    return [call.change_request(table, key, CLEAN_UNDO, argument) for table, key in items]
