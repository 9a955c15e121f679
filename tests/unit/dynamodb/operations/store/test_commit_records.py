"""A transaction's first decision is final, and its record expires when no lock needs it."""

from types import SimpleNamespace

import pytest

from kvorum.dynamodb.operations.leader_functions import decide, set_expiry
from kvorum.features.atomic.mutations import call
from kvorum.model.dynamodb_locks import ABORTED, COMMITTED
from kvorum.model.records.record import PUT_ID_BYTES, Value, lww_record
from kvorum.model.records.version_vector import DOT_BYTES


@pytest.mark.pure
def test_late_abort_changes_neither_the_decision_nor_its_expiry():
    record, states = b"", []
    for function, argument in [(decide, COMMITTED), (set_expiry, b"5000"), (decide, ABORTED)]:
        put = SimpleNamespace(payload=argument, type_end=0, put_id=bytes(PUT_ID_BYTES))
        encoded, _ = call(function, put, record, bytes(DOT_BYTES), len(states) + 1)
        record = lww_record(encoded)
        states.append((Value(encoded).data, Value(encoded).expiry))
    assert states == [(COMMITTED, 0), (COMMITTED, 5000), (COMMITTED, 5000)]
