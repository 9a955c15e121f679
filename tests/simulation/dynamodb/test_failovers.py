"""After a failover, each transaction is whole or absent, and the reported lag covers the loss."""

import pytest

from kvorum.backup.continuous.transactions import resolved_item
from kvorum.dynamodb.operations.cut_rounds import CutRounds
from kvorum.features.atomic.takeover import Takeover
from kvorum.model.dynamodb_cuts import CUT_RECORD_KEY, undo_of
from kvorum.model.dynamodb_locks import COMMIT_RECORD_PREFIX, TOKEN_LIFETIME_US
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.protocol.anti_entropy.sessions import AntiEntropy
from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.workloads.dynamodb_sdk import definitions, key_schema
from tests.costs.two_regions import LOADS, ratios
from tests.simulation.mistakes.failovers import CHECKERS, OUTAGE_CHECKERS, repairs_no_index_entries
from tests.support.failover_plans import draw_failovers, draw_failovers_after_an_outage
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches
from tests.support.two_regions import TABLE, TwoRegions

# Where the search for a seed that exposes a mistake begins, to save time.
FIRST_SEEDS = {
    "keeps_whatever_has_arrived": 2,
    "completes_cuts_without_waiting_for_the_other_region": 2,
    "removes_the_undo_values_of_a_cut_that_is_not_complete": 9,
    "reports_a_lag_that_leaves_out_reverted_transactions": 3,
    "confirms_the_retry_of_a_reverted_transaction": 6,
    "waits_for_every_node_of_the_primary_region": 15,
    "streams_the_reversal_of_an_item": 7,
}


def stored_value(stored: bytes) -> Value:
    return Value(record_of(stored)[HEAD_BYTES:])


def records_with_key(cluster: TwoRegions, member: int, prefix: bytes) -> list[bytes]:
    rows = cluster.world.process(member).store.scan(SPACE_RECORDS, SPACE_HINTS, 1 << 30)
    return [stored for _, stored in rows if partition_key_of(stored).startswith(prefix)]


def stop_cuts(monkeypatch) -> None:
    """Let records replicate, but no cut become complete."""
    monkeypatch.setattr(CutRounds, "_has_writes", lambda *_: False)


def test_transfers_stay_whole_across_failovers() -> None:
    assert_seeds_pass(draw_failovers, 8)


@pytest.mark.pure
@pytest.mark.parametrize("mistake", CHECKERS, ids=lambda mistake: mistake.__name__)
def test_checker_catches_mistake(mistake, monkeypatch) -> None:
    mistake(monkeypatch)
    name = mistake.__name__
    assert_checker_catches(name, draw_failovers, CHECKERS[mistake], FIRST_SEEDS.get(name, 1))


@pytest.mark.long
def test_transfers_stay_whole_after_an_outage_of_one_of_three_regions() -> None:
    assert_seeds_pass(draw_failovers_after_an_outage, 4)


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize("mistake", OUTAGE_CHECKERS, ids=lambda mistake: mistake.__name__)
def test_checker_catches_mistake_with_three_regions(mistake, monkeypatch) -> None:
    mistake(monkeypatch)
    name = f"{mistake.__name__}-outage"
    assert_checker_catches(name, draw_failovers_after_an_outage, OUTAGE_CHECKERS[mistake])


@pytest.mark.long
@pytest.mark.parametrize(("down", "expected"), [(3, "119"), (2, "before")], ids=["asia", "us"])
def test_failover_keeps_what_its_own_region_has_while_a_third_is_down(down, expected) -> None:
    cluster, most = TwoRegions(3, ("eu", "us", "asia")).start(), 0
    cluster.transact(a="before", b="before")
    cluster.sleep(5)
    cluster.world.machines[down].kill()
    for number in range(120):
        cluster.transact(a=str(number), b=str(number))
        cluster.sleep(0.1)
        for stored in cluster.with_undo_values(1):
            most = max(most, len(undo_of(stored_value(stored).data).values))
    assert most <= 7
    cluster.sleep(4)
    cluster.world.machines[1].kill()
    cluster.world.machines[down].start()
    cluster.sleep(3)
    cluster.fail_over()
    assert cluster.items() == {"a": expected, "b": expected}
    cluster.sleep(10)
    assert not cluster.with_undo_values(2) + cluster.with_undo_values(3)


def test_failover_keeps_complete_cuts_and_reverts_later_writes(monkeypatch) -> None:
    cluster = TwoRegions().start()
    cluster.transact(a="1", b="1", c="1")
    cluster.sleep(5)
    assert not cluster.with_undo_values(1) + cluster.with_undo_values(2)
    stop_cuts(monkeypatch)
    cluster.transact(a="2", b=None, d="2")
    for key in "ace":
        cluster.call("PutItem", TableName=TABLE, Item={"id": {"S": key}, "v": {"S": "3"}})
    assert cluster.items() == {"a": "3", "c": "3", "d": "2", "e": "3"}
    cluster.sleep(1)
    cluster.fail_over()
    expected = {"a": "1", "b": "1", "c": "3", "e": "3"}
    assert cluster.items() == expected
    # A backup from this moment has the reverted items, and must restore the same state.
    cut_records = [*map(record_of, records_with_key(cluster, 2, CUT_RECORD_KEY[0]))]
    restored = [
        Value(resolved_item(record_of(stored), lambda _: cut_records)[HEAD_BYTES:]).data
        for stored in cluster.with_undo_values(2)
    ]
    assert sorted(restored) == [b"", *[b'{"id":{"S":"%c"},"v":{"S":"1"}}' % key for key in b"ab"]]
    monkeypatch.undo()
    cluster.sleep(5)
    assert not cluster.with_undo_values(2)
    assert cluster.items() == expected


@pytest.mark.parametrize("repairs", [True, False], ids=["as built", "without the repair"])
def test_reverted_item_gets_back_the_index_entry_that_it_had_released(repairs, monkeypatch) -> None:
    if not repairs:
        repairs_no_index_entries(monkeypatch)
    index = {"KeySchema": key_schema("v"), "Projection": {"ProjectionType": "ALL"}}
    cluster = TwoRegions().start(
        AttributeDefinitions=definitions({"id": "S", "v": "S"}),
        GlobalSecondaryIndexes=[{"IndexName": "by-v", **index}],
    )
    cluster.transact(a="1", b="1")
    cluster.sleep(5)
    stop_cuts(monkeypatch)
    cluster.transact(a="2", b=None, c="2")
    cluster.sleep(1)
    cluster.fail_over()
    found = cluster.call("Scan", TableName=TABLE, IndexName="by-v")["Items"]
    indexed = {item["id"]["S"]: item["v"]["S"] for item in found}
    assert (indexed == {"a": "1", "b": "1"}) == repairs


def test_hot_item_keeps_few_undo_values_while_the_other_region_is_down() -> None:
    cluster, most = TwoRegions().start(), 0
    for number in range(80):
        if number == 40:
            cluster.world.machines[2].kill()
        cluster.transact(a=str(number), b=str(number))
        cluster.sleep(0.1)
        counts = [
            len(undo_of(stored_value(one).data).values) for one in cluster.with_undo_values(1)
        ]
        most = max(most, *counts)
    assert 2 <= most <= 4


def test_undo_value_outlives_the_expiry_of_its_item(monkeypatch) -> None:
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    cluster = TwoRegions().start(StreamSpecification=stream)
    ttl = {"Enabled": True, "AttributeName": "until"}
    cluster.call("UpdateTimeToLive", TableName=TABLE, TimeToLiveSpecification=ttl)
    cluster.transact(a="1", b="1")
    cluster.sleep(5)
    stop_cuts(monkeypatch)
    until = cluster.world.process(1).env.wall // SECOND + 6
    expiring = {"id": {"S": "a"}, "v": {"S": "2"}, "until": {"N": str(until)}}
    items = [expiring, {"id": {"S": "b"}, "v": {"S": "2"}}]
    puts = [{"Put": {"TableName": TABLE, "Item": item}} for item in items]
    cluster.call("TransactWriteItems", TransactItems=puts)
    cluster.sleep(9)
    assert cluster.items() == {"b": "2"}
    arn = cluster.call("DescribeTable", TableName=TABLE)["Table"]["LatestStreamArn"]
    (shard,) = cluster.call("DescribeStream", StreamArn=arn)["StreamDescription"]["Shards"]
    start = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
    iterator = cluster.call("GetShardIterator", **start)["ShardIterator"]
    *earlier, last = cluster.call("GetRecords", ShardIterator=iterator)["Records"]
    assert (len(earlier), last["eventName"], last["userIdentity"]["Type"]) == (
        4,
        "REMOVE",
        "Service",
    )
    cluster.fail_over()
    assert cluster.items() == {"a": "1", "b": "1"}


def test_transaction_on_an_item_that_is_computed_in_a_thread_is_reverted(monkeypatch) -> None:
    cluster = TwoRegions().start()
    large = {"id": {"S": "a"}, "v": {"S": "1"}, "many": {"L": [{"N": "1"}] * 30_000}}
    cluster.call("PutItem", TableName=TABLE, Item=large)
    stop_cuts(monkeypatch)
    for value in "23":
        update = {
            "TableName": TABLE,
            "Key": {"id": {"S": "a"}},
            "UpdateExpression": "SET v = :v",
            "ExpressionAttributeValues": {":v": {"S": value}},
        }
        cluster.call("TransactWriteItems", TransactItems=[{"Update": update}])
        assert cluster.items() == {"a": value}
    cluster.sleep(1)
    cluster.fail_over()
    assert cluster.items() == {"a": "1"}


def test_commit_record_gets_its_expiry_only_when_the_other_region_has_the_unlocks() -> None:
    cluster = TwoRegions().start()
    cluster.world.machines[2].kill()
    cluster.transact(a="1", b="1")

    def expiry() -> int:
        (stored,) = records_with_key(cluster, 1, COMMIT_RECORD_PREFIX)
        return stored_value(stored).expiry

    cluster.sleep(10)
    assert expiry() == 0
    returned_at = cluster.world.process(1).env.wall
    cluster.world.machines[2].start()
    cluster.sleep(10)
    assert expiry() > returned_at + TOKEN_LIFETIME_US


@pytest.mark.pure
@pytest.mark.parametrize("compares", [True, False], ids=["as built", "without the comparison"])
def test_first_leader_after_a_failover_has_the_records_of_the_other_owners(compares, monkeypatch):
    if not compares:
        monkeypatch.setattr(Takeover, "begin", lambda _: None)
    cluster, expected = TwoRegions(6).start(), dict.fromkeys("abcdefgh", "1")
    # Each record reaches one owner in us, and anti-entropy needs a second to spread it.
    with monkeypatch.context() as patch:
        patch.setattr(ReplicaHandler, "on_cross_region_put", ReplicaHandler.on_put)
        patch.setattr(AntiEntropy, "_on_digest", lambda *_: None)
        for key in expected:
            cluster.call("PutItem", TableName=TABLE, Item={"id": {"S": key}, "v": {"S": "1"}})
        cluster.sleep(1)
        cluster.fail_over()
        cluster.world.schedule.after(SECOND, patch.undo)
        gets = [{"Get": {"TableName": TABLE, "Key": {"id": {"S": key}}}} for key in expected]
        responses = cluster.call("TransactGetItems", TransactItems=gets)["Responses"]
    assert all(responses) == compares


def test_cluster_with_one_region_has_no_cuts(monkeypatch) -> None:
    monkeypatch.delattr(CutRounds, "__init__")
    cluster = TwoRegions(3, regions=()).start()
    cluster.transact(a="1", b="1")
    cluster.sleep(0.1)
    assert not cluster.with_undo_values(1)
    assert not records_with_key(cluster, 1, CUT_RECORD_KEY[0])
    cluster.sleep(3)


@pytest.mark.long
def test_transaction_in_two_regions_costs_at_most_half_as_much_again() -> None:
    assert max(ratios(LOADS[0])) <= 1.5
