"""Which logged records a restore point has, and how it completes DynamoDB transactions."""

from contextlib import closing, suppress
from itertools import product
from types import SimpleNamespace

import pytest

from kvorum.backup.continuous.log_file import Batch
from kvorum.backup.continuous.overlay import merge_logged
from kvorum.backup.continuous.replay import LockedItem, replay
from kvorum.backup.formats.data_file import BackupRow, empty_snapshot
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.restoring.state import BackupState
from kvorum.model.dynamodb_locks import (
    ABORTED,
    COMMITTED,
    TOKEN_LIFETIME_US,
    Lock,
    commit_record_key,
    locked,
)
from kvorum.model.key_hashing import engine_key
from kvorum.model.merkle import leaf_of
from kvorum.model.records.merge import dot_set_of, merge, update
from kvorum.model.records.reapable import reap_note
from kvorum.model.records.record import HEAD_BYTES, NO_PUT_ID, Value, lww_record, pack_value
from tests.support.records import dot
from tests.support.records import value as encoded_value

CATALOG, ITEMS, OTHERS = b"catalog!", b"items..!", b"others.!"
TABLES = [
    {"name": name, "id": table_id.hex(), "resolution": "atomic"}
    for table_id, name in [
        (CATALOG, "dynamodb"),
        (ITEMS, "dynamodb.items.0123456789ab"),
        (OTHERS, "dynamodb.others.0123456789ab"),
    ]
]
START, POINT = 2, 5


def item(key, version, data, table=ITEMS, expiry=0):
    value = pack_value(bytes(16), version, expiry, NO_PUT_ID, data is None, b"", data or b"")
    return BackupRow(engine_key(bytes(16), table, key, b""), key, lww_record(value))


def lock(key, version=2, name=b"t", old=b"old", table=ITEMS, at=0):
    """Return an item that the transaction ``name`` will set to that name."""
    return item(key, version, locked(old, Lock(name, at, name)), table)


def decided(name=b"t", state=COMMITTED, version=1, expiry=0):
    return item(commit_record_key(name)[0], version, state, CATALOG, expiry)


def restored(base=(), earlier=(), cut=(), following=(), batches=()):
    """Return the values of the items a, b and c, which are "old" in the base by default."""
    rows = [item(key, 1, b"old") for key in (b"a", b"b", b"c")] + [*base]
    leaves = {leaf_of(row.engine_key): row for row in rows}
    backup = SimpleNamespace(
        path=None,
        manifest=SimpleNamespace(tables=TABLES),
        contents=LeafIndex(map(empty_snapshot, leaves)),
        rows=lambda snapshot: iter([leaves[snapshot.leaf]]),
        close=lambda: None,
    )
    logged = enumerate([earlier, cut, following], POINT - 1)
    batches = [*batches, *[Batch(point - 1, point, [*rows], []) for point, rows in logged]]
    with closing(BackupState(backup)) as state:
        replay(state._overlay, batches, START, POINT, TABLES, {ITEMS})
        values = {key: Value(record[HEAD_BYTES:]).data for _, key, record in state.rows({ITEMS})}
    # A replay for one key has the same result, unless it asks for the whole tables.
    for key, value in values.items():
        with closing(BackupState(backup)) as state, suppress(LockedItem):
            wanted = item(key, 1, b"").engine_key
            replay(state._overlay, batches, START, POINT, TABLES, {ITEMS}, {wanted})
            [record] = [row.record for row in state.rows({ITEMS}) if row.engine_key == wanted]
            assert Value(record[HEAD_BYTES:]).data == value
    return b" ".join(values[key] or b"deleted" for key in sorted(values)).decode()


def test_commit_record_in_the_cut_brings_the_locks_of_the_next_point_but_nothing_later():
    following = [lock(b"b"), item(b"b", 4, b"later"), item(b"c", 2, b"later")]
    assert restored(cut=[lock(b"a"), decided()], following=following) == "t t old"


@pytest.mark.parametrize("place", ["base", "earlier", "cut", "following"])
@pytest.mark.parametrize("table", [ITEMS, OTHERS])
def test_unlocked_item_of_any_table_brings_its_transaction(place, table):
    rows = {"cut": [item(b"a", 3, b"t", table)], "following": [lock(b"b"), decided()]}
    rows.setdefault(place, []).append(lock(b"a", table=table))
    assert restored(**rows) == ("t t old" if table == ITEMS else "old t old")


def test_completing_a_transaction_exposes_an_earlier_one():
    first = [lock(b"b", 2, b"s"), lock(b"c", 2, b"s"), decided(b"s")]
    following = [*first, lock(b"b", 4, old=b"s")]
    assert restored(cut=[lock(b"a"), decided()], following=following) == "t t s"


def test_transaction_that_commits_after_the_cut_is_left_out_even_if_a_lock_was_repeated():
    cut = [lock(b"a"), lock(b"a", version=3)]
    assert restored(cut=cut, following=[lock(b"b"), decided()]) == "old old old"


def test_aborted_transaction_is_left_out():
    cut = [lock(b"a"), item(b"a", 3, b"old"), lock(b"b"), decided(state=ABORTED)]
    assert restored(cut=cut, following=[lock(b"c", 3, old=b"later")]) == "old old old"


def test_commit_record_that_has_expired_since_the_point_still_counts():
    cut = [lock(b"a"), item(b"b", 3, b"t"), decided(expiry=TOKEN_LIFETIME_US)]
    assert restored(cut=cut) == "t t old"


@pytest.mark.parametrize("place", ["cut", "following"])
def test_reused_client_token_is_not_committed_by_its_expired_commit_record(place):
    at = TOKEN_LIFETIME_US + 1
    rows = {"cut": [lock(b"a", at=at)], "following": [lock(b"b", at=at)]}
    rows[place].append(decided(version=9))
    result = restored(base=[decided(expiry=TOKEN_LIFETIME_US)], **rows)
    assert result == ("t t old" if place == "cut" else "old old old")


def test_batch_from_before_the_starting_point_contributes_only_its_reap_notes():
    batch = Batch(START - 1, START + 1, [item(b"a", 2, b"stale")], [item(b"b", 2, None)])
    assert restored(batches=[batch]) == "old deleted old"


def test_fast_merge_equals_merge_for_overwrites_siblings_and_reap_notes():
    records = [update(None, None, encoded_value(dot(1, 1), b"first"))]
    for actor, counter in [(1, 2), (2, 1), (1, 4)]:
        new = encoded_value(dot(actor, counter), b"later")
        records += [update(old, seen, new) for old in records for seen in (None, dot_set_of(old))]
    records += [reap_note(record, []) for record in records]
    for old, new in product(records, records):
        assert merge_logged(old, new) == merge(old, new)
