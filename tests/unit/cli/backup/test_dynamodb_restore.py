"""The items that a restore of one DynamoDB table takes from a backup."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from kvorum.backup.formats.data_file import BackupRow, empty_snapshot
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.restoring.state import BackupState
from kvorum.cli.backup.dynamodb_restore import TableRestore
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.tool_operations import _owns_storage_names
from kvorum.model.dynamodb_locks import ABORTED, COMMITTED, Lock, commit_record_key, locked
from kvorum.model.key_hashing import Locator
from kvorum.model.records.record import NO_PUT_ID, lww_record, pack_value

RECORD = TableRecord("carts", "0123456789ab", 0, {"id": "S"}, ["id"])
CATALOG, ITEMS = b"catalog!", b"items..!"


def row(table, key, data, expiry=0):
    value = pack_value(bytes(16), 1, expiry, NO_PUT_ID, data is None, b"", data or b"")
    return BackupRow(Locator(bytes(16)).engine_key(table, key, b""), key, lww_record(value))


def test_restore_resolves_locks_and_leaves_out_deleted_and_expired_items():
    def in_transaction(decision, old):
        return locked(old, Lock(decision, 0, b'{"new":1}\n{"1":"token"}'))

    rows = [
        row(CATALOG, commit_record_key(b"yes")[0], COMMITTED),
        row(CATALOG, commit_record_key(b"no")[0], ABORTED),
        row(ITEMS, b"committed", in_transaction(b"yes", b'{"old":1}')),
        row(ITEMS, b"aborted", in_transaction(b"no", b'{"old":1}')),
        row(ITEMS, b"undecided", in_transaction(b"open", b'{"old":1}')),
        row(ITEMS, b"never created", in_transaction(b"open", None)),
        row(ITEMS, b"deleted", None),
        row(ITEMS, b"expired", b"{}", expiry=1),
    ]
    tables = [
        {"name": "dynamodb", "id": CATALOG.hex(), "resolution": "atomic"},
        {"name": RECORD.stored_in, "id": ITEMS.hex(), "resolution": "atomic"},
    ]
    backup = SimpleNamespace(
        manifest=SimpleNamespace(tables=tables),
        contents=LeafIndex([empty_snapshot(0)]),
        path=None,
        close=lambda: None,
        rows=lambda content: rows,
    )
    with closing(BackupState(backup)) as state:
        restored = list(TableRestore(None, state, lambda count: None)._rows(RECORD))
    assert {item.key: item.values[0].data for item in restored} == {
        b"committed": b'{"new":1}',
        b"aborted": b'{"old":1}',
        b"undecided": b'{"old":1}',
    }


@pytest.mark.parametrize(
    ("name", "table_id", "keeps_id"),
    [("carts", RECORD.id, True), ("carts", "not an id", False), ("x" * 95, RECORD.id, False)],
)
def test_table_keeps_its_id_only_if_no_other_table_can_have_its_storage(name, table_id, keeps_id):
    assert _owns_storage_names(TableRecord(name, table_id, 0, {}, [])) == keeps_id
