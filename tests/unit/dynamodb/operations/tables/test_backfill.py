"""Tests for background work on tables: index backfill, TTL changes and index repair."""

import json
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from kvorum.base.durations import CLAIM_ABANDONED_AFTER, DESCRIPTION_CACHE
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.leader_functions import (
    DELETE_ITEM,
    REPLACE_ITEM,
    decode_entry,
    encode,
)
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store import catalog
from kvorum.dynamodb.operations.store.catalog import DESCRIPTIONS_KEY, TableRecord
from kvorum.dynamodb.operations.store.index_maintenance import digest_of, index_entry_key
from kvorum.dynamodb.operations.store.lineage import Lineage, lineage_of, may_have_lost_writes
from kvorum.dynamodb.operations.tables import backfill
from kvorum.features.rebalancing.transitions import RECOVERY_EPOCH_JUMP
from kvorum.model.cluster.topology import HomeChange
from kvorum.model.users import AccessLevel
from kvorum.wire.messages import TableSet
from tests.support.fakes.dynamodb import (
    DynamoNode,
    defined,
    index,
    refused,
    stored_values,
    suspended,
    table,
)

ITEMS = 40
ENOUGH_SECONDS = 60  # Long enough for a backfill that advances by one slice per second.
TTL = {"Enabled": True, "AttributeName": "until"}


def item(number: int, group: str = "a") -> dict[str, Any]:
    return {"id": {"S": str(number)}, "g": {"S": group}}


def node_with_items(indexed: bool) -> DynamoNode:
    node = DynamoNode()
    client = node.boto3()
    options = {"GlobalSecondaryIndexes": [index("by-g", "g")]} if indexed else {}
    client.create_table(**table("items", "id", "g" if indexed else "", **options))
    until = {"until": {"N": str(node.one.env.wall // 1_000_000 + 1000)}}
    for number in range(ITEMS):
        client.put_item(TableName="items", Item=item(number) | until)
    return node


@pytest.fixture
def large(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat every table as large, so that it is backfilled in the background in many steps."""
    for name, value in (
        ("SMALL_TABLE_ITEMS", -1),
        ("LARGE_TABLE_ITEMS", 0),
        ("STEP_DURATION_US", 0),
    ):
        monkeypatch.setattr(backfill, name, value)


def add_index(node: DynamoNode) -> None:
    node.boto3().update_table(
        TableName="items",
        AttributeDefinitions=defined("id g"),
        GlobalSecondaryIndexUpdates=[{"Create": index("by-g", "g")}],
    )


def index_status(node: DynamoNode) -> str:
    (description,) = node.boto3().describe_table(TableName="items")["Table"][
        "GlobalSecondaryIndexes"
    ]
    return str(description["IndexStatus"])


def ttl_status(node: DynamoNode) -> str:
    description = node.boto3().describe_time_to_live(TableName="items")["TimeToLiveDescription"]
    return str(description["TimeToLiveStatus"])


def ids(node: DynamoNode, **options: str) -> list[int]:
    items = node.boto3().scan(TableName="items", **options)["Items"]
    return sorted(int(scanned["id"]["S"]) for scanned in items)


def replace_node(node: DynamoNode) -> None:
    """Replace the API with a new instance that has no in-memory state, as a restart does."""
    node.api.closing = True
    node.open_port()
    node.api.maintenance.start()


def run_internal_call(node: DynamoNode, steps: Callable[[ApiCall], Steps[Any]]) -> Any:
    """Run ``steps`` as an internal API call, to read or corrupt the API's stored data."""
    results = []

    def operation(call: ApiCall) -> Steps[bytes]:
        results.append((yield from steps(call)))
        return b""

    ApiCall(node.api.state, operation).begin()
    node.run_for(0.02)
    return results[0]


def description(node: DynamoNode) -> TableRecord:
    stored, _ = run_internal_call(
        node, lambda call: node.api.state.catalog.read(call, "items", AccessLevel.READ)
    )
    return msgspec.json.decode(stored, type=TableRecord)


def store_description(node: DynamoNode, **changes: Any) -> None:
    value = encode(msgspec.structs.replace(description(node), **changes))
    table_id = node.one.node.registry.by_name("dynamodb").id  # type: ignore[union-attr]
    storage_key = DESCRIPTIONS_KEY, b"items"
    run_internal_call(
        node,
        lambda call: call.send_all(
            [call.change_request(table_id, storage_key, REPLACE_ITEM, value)]
        ),
    )
    node.api.state.catalog.forget("items")


def lose_writes(node: DynamoNode, entries: list[int], items: list[int]) -> None:
    """Simulate lost writes: remove only the index entries of ``entries``, and only the items of
    ``items``.
    """

    def steps(call: ApiCall) -> Steps[None]:
        opened = yield from node.api.state.catalog.find(call, "items", AccessLevel.WRITE)
        (by_group,) = opened.indexes
        delete = encode({"TableName": "items", "Key": {"id": {"S": "any"}}})
        for number in entries + items:
            table_id, storage_key = opened.id, opened.schema.key_of({"id": item(number)["id"]})
            if number in entries:
                table_id = by_group.id
                storage_key = index_entry_key(by_group.schema, item(number), digest_of(storage_key))
            yield from call.send_all(
                [call.change_request(table_id, storage_key, DELETE_ITEM, delete)]
            )

    run_internal_call(node, steps)


def restore(node: DynamoNode) -> None:
    """Make the table look as if it came from the backup of another cluster."""
    store_description(node, lineage=Lineage("another catalog", 0, "/0/0"))


@pytest.mark.usefixtures("large")
class TestLargeTable:
    def test_index_backfill_finishes_without_any_client_requests(self) -> None:
        node = node_with_items(indexed=False)
        node.api.maintenance.start()
        add_index(node)
        assert index_status(node) == "CREATING"
        assert "backfilling" in refused(node.boto3().scan, TableName="items", IndexName="by-g")
        node.run_in_background(ENOUGH_SECONDS)
        assert len(stored_values(node, "items", index_number=1)) == ITEMS
        assert index_status(node) == "ACTIVE"
        assert ids(node, IndexName="by-g") == [*range(ITEMS)]

    def test_ttl_setting_is_applied_to_and_removed_from_all_items(self) -> None:
        node = node_with_items(indexed=False)
        client = node.boto3()
        node.api.maintenance.start()
        late = {"until": {"N": str(node.one.env.wall // 1_000_000 + 5000)}}
        client.put_item(TableName="items", Item=item(99) | late)
        client.update_time_to_live(TableName="items", TimeToLiveSpecification=TTL)
        assert ttl_status(node) == "ENABLING"
        node.run_in_background(ENOUGH_SECONDS)
        assert ttl_status(node) == "ENABLED"
        node.pass_time(3_600_000_000)
        assert ids(node) == [99]
        off = TTL | {"Enabled": False}
        client.update_time_to_live(TableName="items", TimeToLiveSpecification=off)
        assert ttl_status(node) == "DISABLING"
        node.run_in_background(ENOUGH_SECONDS)
        assert ttl_status(node) == "DISABLED"
        node.pass_time(3_600_000_000)
        assert ids(node) == [99]

    def test_another_node_resumes_an_index_backfill_from_its_saved_position(self) -> None:
        node = node_with_items(indexed=False)
        node.api.maintenance.start()
        add_index(node)
        node.run_in_background(3)
        reached = description(node).indexes[0].filled_to
        assert reached, "the backfill has begun and not finished"
        replace_node(node)
        node.run_in_background(1)
        assert (description(node).indexes[0].filled_to or "z") > reached
        node.run_in_background(ENOUGH_SECONDS)
        assert ids(node, IndexName="by-g") == [*range(ITEMS)]

    @pytest.mark.parametrize("operation", ["UpdateTable", "DeleteTable"])
    def test_saving_backfill_progress_does_not_fail_a_concurrent_request(
        self, operation: str
    ) -> None:
        node = node_with_items(indexed=False)
        node.api.maintenance.start()
        add_index(node)
        node.pass_time(10_000_000)
        body = {"TableName": "items", "TableClass": "STANDARD"}
        client, waiting = suspended(node, 1, operation, body)
        before = description(node)
        node.run_in_background(2)
        assert description(node) != before
        waiting.pop()._run_next_step()
        assert node.answer_to(client).status == 200

    def test_index_cannot_be_read_until_it_is_repaired(self) -> None:
        node = node_with_items(indexed=True)
        lose_writes(node, entries=[3, 17], items=[5])
        assert len(ids(node, IndexName="by-g")) == ITEMS - 3
        restore(node)
        statement = {"Statement": 'SELECT * FROM "items"."by-g"'}
        for operation, body in (
            ("Scan", {"TableName": "items", "IndexName": "by-g"}),
            ("ExecuteStatement", statement),
        ):
            response = node.call(operation, json.dumps(body).encode())
            assert response.status == 503
            assert "after a restore or a failover" in response.json()["message"]
        assert index_status(node) == "CREATING"
        replace_node(node)
        node.run_in_background(ENOUGH_SECONDS)
        assert ids(node, IndexName="by-g") == ids(node) == [*range(5), *range(6, ITEMS)]

    def test_table_of_an_earlier_release_stays_readable(self) -> None:
        node = node_with_items(indexed=True)
        store_description(node, lineage=None)
        assert ids(node, IndexName="by-g") == [*range(ITEMS)]
        replace_node(node)
        node.run_in_background(1)
        assert description(node).lineage == node.api.state.catalog.lineage
        assert not description(node).has_pending_work


def test_small_table_has_time_to_live_enabled_at_once() -> None:
    node = node_with_items(indexed=False)
    past = {"until": {"N": str(node.one.env.wall // 1_000_000 - 100)}}
    node.boto3().put_item(TableName="items", Item=item(99) | past)
    node.boto3().update_time_to_live(TableName="items", TimeToLiveSpecification=TTL)
    assert ttl_status(node) == "ENABLED"
    assert ids(node) == [*range(ITEMS)]


def test_status_is_reported_while_a_lock_holds_up_the_backfill() -> None:
    node = node_with_items(indexed=False)
    puts = [{"Put": {"TableName": "items", "Item": item(1, "b")}}]
    suspended(node, 2, "TransactWriteItems", {"TransactItems": puts})
    add_index(node)
    assert index_status(node) == "CREATING"


def test_first_index_read_after_a_restore_waits_for_the_index_repair() -> None:
    node = node_with_items(indexed=True)
    lose_writes(node, entries=[3, 17], items=[])
    restore(node)
    assert ids(node, IndexName="by-g") == [*range(ITEMS)]


def test_first_index_read_after_a_failover_waits_for_the_index_repair(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = node_with_items(indexed=True)
    lose_writes(node, entries=[3, 17], items=[])
    monkeypatch.setattr(
        catalog,
        "lineage_of",
        lambda topology, settings: lineage_of(
            msgspec.structs.replace(topology, removals=("",)), settings
        ),
    )
    node.pass_time(DESCRIPTION_CACHE.us)
    assert ids(node, IndexName="by-g") == [*range(ITEMS)]


def test_index_is_repaired_after_restoring_a_backup_from_an_earlier_release() -> None:
    node = node_with_items(indexed=True)
    lose_writes(node, entries=[3], items=[])
    store_description(node, lineage=None, created=description(node).created - 60)
    assert ids(node, IndexName="by-g") == [*range(ITEMS)]


def test_only_topology_changes_that_can_lose_writes_require_index_repair() -> None:
    node = node_with_items(indexed=False)
    settings = node.one.node.registry.by_name("dynamodb")
    assert settings is not None

    def lineage(**changes: Any) -> Lineage:
        return lineage_of(msgspec.structs.replace(node.one.topology, **changes), settings)

    moved = HomeChange(7)
    assert may_have_lost_writes(lineage(), lineage(removals=("",)))
    assert not may_have_lost_writes(lineage(), lineage(removals=("us",)))
    assert not may_have_lost_writes(lineage(), lineage(home_change=moved))
    assert not may_have_lost_writes(lineage(), lineage(epoch=5000))
    assert may_have_lost_writes(lineage(), lineage(epoch=RECOVERY_EPOCH_JUMP + 2))
    # The primary region may have moved to "us" and been lost there.
    assert may_have_lost_writes(lineage(), lineage(home_change=moved, removals=("us",)))


def test_cleanup_removes_orphaned_index_entries_but_not_those_of_running_writes() -> None:
    node = node_with_items(indexed=True)
    lose_writes(node, entries=[], items=[5, 6])
    # The item's index entry now also has a stale claim.
    node.boto3().put_item(TableName="items", Item=item(6))
    restore(node)
    node.api.maintenance.start()
    node.run_in_background(2)
    lose_writes(node, entries=[7], items=[])  # As if anti-entropy had brought item 7 only now.
    node.pass_time(CLAIM_ABANDONED_AFTER.us - 3_000_000)
    put = {"TableName": "items", "Item": item(99)}
    client, waiting = suspended(
        node, 3, "PutItem", put, Amz_Sdk_Invocation_Id="one", Amz_Sdk_Request="attempt=1"
    )
    assert any(b'"99"' in entry for entry in stored_values(node, "items", index_number=1))
    assert 99 not in ids(node)
    node.run_in_background(20)
    assert not description(node).has_pending_work
    waiting.pop()._run_next_step()
    assert node.answer_to(client).status == 200
    entries = [decode_entry(value) for value in stored_values(node, "items", index_number=1)]
    assert [len(entry.claims) for entry in entries] == [1] * ITEMS
    assert ids(node, IndexName="by-g") == ids(node) == [*range(5), *range(6, ITEMS), 99]


@pytest.mark.parametrize(("steps", "group"), [(4, "a"), (5, "b")], ids=["undecided", "committed"])
def test_index_repair_resolves_locks_restored_from_a_backup(steps: int, group: str) -> None:
    node = node_with_items(indexed=True)
    puts = [{"Put": {"TableName": "items", "Item": item(number, "b")}} for number in (1, 2)]
    suspended(node, steps, "TransactWriteItems", {"TransactItems": puts})
    assert any(b"\0" in value for value in stored_values(node, "items"))
    lose_writes(node, entries=[1], items=[])
    restore(node)
    node.pass_time(30_000_000)
    replace_node(node)
    node.run_in_background(2)
    assert not any(b"\0" in value for value in stored_values(node, "items"))
    indexed = node.boto3().scan(TableName="items", IndexName="by-g")["Items"]
    assert len(indexed) == ITEMS
    assert [
        indexed_item["g"]["S"] for indexed_item in indexed if indexed_item["id"]["S"] in ("1", "2")
    ] == [group] * 2


def test_internal_table_is_not_recreated_empty_during_a_restore() -> None:
    node = node_with_items(indexed=True)
    name = description(node).stored_in
    rename = TableSet(0, name, new_name=f"{name}.restoring-0123456789abcdef")
    run_internal_call(node, lambda call: call.send_control(rename))
    restore(node)
    replace_node(node)
    node.run_in_background(2)
    assert node.call("Scan", b'{"TableName": "items"}').status == 503
    assert node.one.node.registry.by_name(name) is None


def test_loser_of_a_table_creation_race_is_told_that_the_table_exists() -> None:
    node = node_with_items(indexed=False)
    responses = node.call_twice("CreateTable", json.dumps(table("raced", "id")).encode())
    (loser,) = [response.json() for response in responses if response.status != 200]
    assert loser["message"] == "Table already exists: raced"
