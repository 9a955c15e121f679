"""The rules that Raft leaders enforce for the cuts of transactions (``model/dynamodb_cuts.py``).

The lowest cut that a leader accepts in a commit record is the node's fence for the catalog table
(``node_fences.py``). A commit carries its cut in the place of a description's version.
"""

from typing import Final

import msgspec

from kvorum.errors import BAD_CONTEXT, OVERLOADED
from kvorum.features.atomic.description_fences import OUTDATED
from kvorum.features.atomic.dynamodb_storage import undo_in
from kvorum.features.atomic.mutations import FUNCTION_VALUE_TYPE
from kvorum.model.dynamodb_cuts import (
    NO_VISIBLE_CHANGE,
    UNDO_UNCHECKED,
    Undo,
    first_cut,
    stored_form,
)
from kvorum.model.dynamodb_locks import COMMITTED, Unlock
from kvorum.model.records.record import NO_PUT_ID, lww_record, pack_value
from kvorum.model.records.version_vector import DOT_BYTES
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.client_frames import PutRequest

# These leader functions are defined in ``dynamodb/operations/leader_functions.py``.
DECIDE: Final = b"dynamodb.decide"
UNLOCK_ITEM: Final = b"dynamodb.unlock"
CLEAN_UNDO: Final = b"dynamodb.undo"
BEFORE_CLEANUP: Final = lww_record(
    pack_value(bytes(DOT_BYTES), 0, 0, NO_PUT_ID, False, FUNCTION_VALUE_TYPE, NO_VISIBLE_CHANGE)
)


class CutGuard:
    """Refuses the writes that could split a transaction in a failover, or after one."""

    def __init__(self, shared: SharedState) -> None:
        self._ring = shared.ring
        # The highest cut of any commit record that this process has accepted as a leader.
        self.highest_used = 0

    @property
    def generation(self) -> int:
        return len(self._ring.topology.removals)

    @property
    def needs_cuts(self) -> bool:
        """Whether each new transaction must belong to a cut."""
        return bool(self._ring.remote_entries)

    def check(self, put: PutRequest, record: bytes) -> None:
        """Examine a call of a leader function on ``record``. Raises ``NotWritten``."""
        function = put.content_type
        if function == DECIDE:
            self._check_decision(put)
        elif not self._ring.topology.removals or function == CLEAN_UNDO:
            return
        elif function == UNLOCK_ITEM:
            generation = msgspec.msgpack.decode(put.value, type=Unlock).generation
            # A failover may have lost the decision, and a retry may have locked the item again.
            if generation is not None and generation < self.generation:
                raise NotWritten(OVERLOADED, "a region was lost during the transaction; try again")
        elif (undo := undo_in(record)) is not None and undo.generation < self.generation:
            raise NotWritten(BAD_CONTEXT, f'["{UNDO_UNCHECKED}","",{{}}]')

    def after_expiry(self, record: bytes, dot: bytes, index: int) -> bytes:
        """Return the record that replaces an expired one, or ``b""`` if the expiry must wait.

        That is a tombstone, unless the value is an item whose undo values must outlive it.
        """
        undo = undo_in(record)
        if undo is not None and undo.generation < self.generation:
            return b""  # A failover may have reverted the write that has set the expiry time.
        value = undo and stored_form(Undo(undo.generation, undo.values, None, 0))
        content_type = FUNCTION_VALUE_TYPE if value else b""
        return lww_record(
            pack_value(dot, index, 0, NO_PUT_ID, not value, content_type, value or b"")
        )

    def _check_decision(self, put: PutRequest) -> None:
        cut = put.description_version
        if cut or (self.needs_cuts and put.value.startswith(COMMITTED)):
            lowest = first_cut(self.generation)
            if cut < lowest:
                raise NotWritten(BAD_CONTEXT, f'["{OUTDATED}","",{{"Version":{lowest}}}]')
            self.highest_used = max(self.highest_used, cut)
