"""Background work repairs and removes the entries of vector indexes, as it does for other ones."""

import pytest
from msgspec.structs import replace

from kvorum.base.durations import INDEX_CONFIRM_AFTER
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.leader_functions import RELEASE_ENTRY, encode, tokens_of
from kvorum.dynamodb.operations.store import catalog
from kvorum.dynamodb.operations.store.index_maintenance import digest_of, entry_key_in
from tests.simulation.mistakes.dynamodb_api import writes_leave_stale_index_entries
from tests.support.fakes.dynamodb import stored_values
from tests.support.fakes.emulator import EmulatorNode
from tests.support.fakes.vectors import NAME, VectorTable, item, vector_index

SECOND = 1_000_000


@pytest.fixture
def docs():
    """The emulator's node also runs the work that is due."""
    return VectorTable(vector_index(filters="kind"), others="kind", node=EmulatorNode())


def entries_after(docs, duration_us):
    docs.node.pass_time(duration_us)
    docs.node.run_for(0.3)
    return stored_values(docs.node, NAME, 1)


def test_entry_is_removed_when_its_item_expires(docs):
    expiry = {"Enabled": True, "AttributeName": "ends"}
    docs.client.update_time_to_live(TableName=NAME, TimeToLiveSpecification=expiry)
    docs.put("a", (1, 0), kind="x", ends=docs.node.one.node.env.wall // SECOND + 10)
    docs.put("b", (2, 0))
    assert docs.ids((0, 0)) == ["a", "b"]
    docs.node.pass_time(20 * SECOND)
    assert docs.ids((0, 0)) == ["b"]
    assert len(entries_after(docs, 10 * SECOND)) == 1


@pytest.mark.pure
def test_abandoned_entry_is_removed_and_the_current_one_stays(docs, monkeypatch):
    with monkeypatch.context() as patch:
        writes_leave_stale_index_entries(patch)
        docs.put("a", (1, 0), kind="x")
        docs.put("a", (2, 0), kind="x")
    assert len(entries_after(docs, 0)) == 2
    assert len(entries_after(docs, INDEX_CONFIRM_AFTER.us + 120 * SECOND)) == 1
    assert docs.search((0, 0)) == [("a", 2)]


@pytest.mark.pure
def test_entry_that_a_failover_has_lost_is_restored_with_its_content(docs, monkeypatch):
    docs.put("a", (3, 4), kind="x")
    state = docs.node.api.state
    (index,), (stored,) = state.catalog.cached(NAME).indexes, stored_values(docs.node, NAME)
    key = entry_key_in(index.keys, item("a", (3, 4), kind="x"), digest_of((b"a", b"")))

    def lose_entry(call):
        tokens = encode([tokens_of(stored)[index.number]])
        yield from call.send_all([call.change_request(index.id, key, RELEASE_ENTRY, tokens)])
        return b""

    ApiCall(state, lose_entry).begin()
    assert entries_after(docs, 0) == docs.search((0, 0)) == []
    after_failover = replace(state.catalog.lineage, removals=1, primary="other")
    monkeypatch.setattr(catalog, "lineage_of", lambda *_: after_failover)
    state.catalog.forget(NAME)
    assert docs.search((0, 0), 1, "kind = :k", k="x") == [("a", 5)]
