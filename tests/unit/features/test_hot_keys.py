"""``kvorum top`` on simulated clusters. The expected counts follow from the calls of each test."""

import json
from collections import Counter
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.cli.cluster import top as top_command
from kvorum.client.ops.control_requests import ControlRequest, make_top_request
from kvorum.errors import BadRequest
from kvorum.features.hot_keys.feature import MEASUREMENTS_MAX
from kvorum.features.hot_keys.frequent_keys import FrequentKeys
from kvorum.simulator.runtime.dynamodb import SimulatedApiRuntime
from kvorum.status.hot_keys import Measurement, top_document
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery
from kvorum.wire.messages.hot_keys import TopAnswer, TopQuery
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.mentions import assert_mentions
from tests.support.older_nodes import withdraw_support


@pytest.fixture
def cluster():
    with Cluster(4) as running:
        yield running


def start(cluster, seconds=2, client=None):
    """Start a measurement, and return a function that waits for its report."""
    client = client or cluster.client()
    measurement = Measurement(client.topology, seconds, 100)
    call = client.runtime.new_call()
    client.runtime.submit(measurement.requests, call)
    cluster.sleep(0.05)

    def finish():
        client.runtime.wait(call, measurement.requests)
        return measurement.report(client.topology)

    return finish


def keys_of(report):
    return {(key.table, key.label): (key.reads, key.writes) for key in report.keys}


def tables_of(report):
    return {table.table: (table.reads, table.writes) for table in report.tables}


def observers(cluster):
    return [len(machine.process.node.key_observers) for machine in cluster._machines("abcd")]


@given(
    st.lists(st.lists(st.integers(0, 2) | st.integers(0, 30), min_size=20), min_size=1, max_size=3),
    st.integers(2, 8),
    st.integers(1, 8),
)
def test_true_counts_are_within_the_reported_bounds(streams, capacity, limit):
    answers = {}
    for node, stream in enumerate(streams):
        counter = FrequentKeys(capacity)
        for number in stream:
            counter.add("t", b"%d" % number, is_write=False)
        kept, evicted_max = counter.busiest(1000)
        assert len(kept) <= capacity
        assert evicted_max <= 2 * len(stream) / capacity
        answers[str(node)] = TopAnswer(0, [], *counter.busiest(limit))
    report = top_document(answers, {}, 1, limit)
    true = Counter(str(number) for stream in streams for number in stream)
    for key in report.keys:
        assert key.reads <= true.pop(key.label) <= key.reads + key.error
    assert max(true.values(), default=0) <= report.unlisted_max


@pytest.mark.parametrize("forwarded", [False, True])
@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_each_request_is_counted_once(cluster, resolution, forwarded):
    client = SimulatedClient(cluster, cluster.address("a"), only_given=forwarded)
    client.create_table("t", resolution=resolution)
    table, keys = client.table("t"), [str(number) for number in range(12)]
    table.set_many(dict.fromkeys(keys, b"old"))
    finish = start(cluster)
    table.set_many(dict.fromkeys(keys, b"new"))
    table.get_many(keys)
    for key in keys:
        stored = table.set(key, b"value", sort_key="x")
        table.get(key, sort_key="x", after=stored.context)
        assert len(list(table.range(key))) == 2
        table.delete(key, stored.context, sort_key="x")
    report = finish()
    assert keys_of(report) == {("t", key): (3, 3) for key in keys}
    assert (tables_of(report), report.requests, report.missing) == ({"t": (36, 36)}, 72, {})


def test_crdt_updates_are_writes_and_listings_count_only_for_their_table(cluster):
    client = cluster.client()
    client.create_table("views", resolution="counter")
    client.create_table("tags", resolution="set")
    finish = start(cluster)
    client.counters("views")["page"].add(5)
    client.sets("tags")["page"].add("new")
    list(client.table("default").keys())
    report = finish()
    assert keys_of(report) == {("views", "page"): (0, 1), ("tags", "page"): (0, 1)}
    assert tables_of(report)["default"][0] > 0


def test_write_is_not_counted_again_in_another_region():
    with Cluster(regions=("eu", "us")) as cluster:
        client = cluster.client("d")
        client.create_table("t", resolution="atomic")
        finish = start(cluster, 5)
        for table in ("default", "t"):
            client.table(table).set("k", b"v")
        assert keys_of(finish()) == {("default", "k"): (0, 1), ("t", "k"): (0, 1)}


@pytest.mark.parametrize(
    ("kind", "value", "label"),
    [("S", "zoë", "zoë"), ("N", "-1.50", "-1.5"), ("B", "/wA=", r"\xff\x00")],
)
def test_dynamodb_item_is_counted_once_under_its_readable_key(cluster, kind, value, label):
    for machine in cluster._machines("abcd"):
        SimulatedApiRuntime(machine.process).start()
    client = cluster.client()

    def call(operation, **body):
        query = DynamoQuery(0, operation, json.dumps(body).encode())
        answer = client.runtime.run(ControlRequest(query, DynamoAnswer, target=1))
        assert answer.status == 200, answer

    def schema(*names):
        return [{"AttributeName": name, "KeyType": "HASH"} for name in names]

    table, key = {"TableName": "carts"}, {"id": {kind: value}}
    item = key | {"shop": {"S": "x"}, "aisle": {"N": "7"}}
    index = {"IndexName": "place", "Projection": {"ProjectionType": "ALL"}}
    call(
        "CreateTable",
        **table,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=schema("id"),
        AttributeDefinitions=[
            {"AttributeName": name, "AttributeType": next(iter(item[name]))} for name in item
        ],
        GlobalSecondaryIndexes=[index | {"KeySchema": schema("shop", "aisle")}],
    )
    finish = start(cluster, 5)
    call("PutItem", **table, Item=item)
    call("UpdateItem", **table, Key=key, UpdateExpression="REMOVE shop")
    call("DeleteItem", **table, Key=key)
    call("TransactWriteItems", TransactItems=[{"Put": table | {"Item": item}}])
    call("BatchWriteItem", RequestItems={"carts": [{"PutRequest": {"Item": item}}]})
    call("LoadItems", **table, Items=[item])
    call("GetItem", **table, Key=key)
    call("BatchGetItem", RequestItems={"carts": {"Keys": [key]}})
    call("TransactGetItems", TransactItems=[{"Get": table | {"Key": key}}])
    call("ExecuteStatement", Statement="SELECT * FROM carts WHERE id = ?", Parameters=[key["id"]])
    call("Scan", **table)
    call(
        "Query",
        **table,
        IndexName="place",
        KeyConditionExpression="shop = :s AND aisle = :a",
        ExpressionAttributeValues={":s": item["shop"], ":a": item["aisle"]},
    )
    report = finish()
    assert tables_of(report) == {"dynamodb.carts": (5, 6), "dynamodb.carts/place": (1, 0)}
    assert keys_of(report) == {
        ("dynamodb.carts", label): (4, 6),
        ("dynamodb.carts/place", '["x","7"]'): (1, 0),
    }


def test_overlapping_measurements_are_independent_and_may_outlast_the_client_timeout(cluster):
    table = cluster.client().table("default")
    long = start(cluster, 25)
    table.get("k")
    short = start(cluster, 1)
    table.get("k")
    assert short().requests == 1
    cluster.sleep(20)
    table.get("k")
    assert (long().requests, observers(cluster)) == (3, [0] * 4)


def test_counting_stops_when_the_client_disconnects(cluster):
    client = cluster.client()
    start(cluster, 300, client)
    assert observers(cluster) == [1] * 4
    client.close()
    cluster.sleep(2)
    assert observers(cluster) == [0] * 4


def test_number_and_duration_of_measurements_are_limited(cluster):
    with pytest.raises(BadRequest):
        cluster.client().runtime.run(make_top_request(1, 301, 10))
    *admitted, refused = [start(cluster, 10) for _ in range(MEASUREMENTS_MAX + 1)]
    assert_mentions(refused().missing["a"], str(MEASUREMENTS_MAX))
    assert not any(finish().missing for finish in admitted)


def test_error_in_counting_fails_only_the_measurement(cluster, monkeypatch):
    monkeypatch.setattr("kvorum.protocol.internal_errors.contain", lambda *_: "a bug")
    monkeypatch.setattr(FrequentKeys, "add", lambda *_: 1 / 0)
    finish = start(cluster)
    cluster.client().table("default").set("k", b"v")
    assert len(finish().missing) == 1


def test_dead_frozen_and_older_nodes_are_named(cluster):
    client = cluster.client()
    client.statuses()
    withdraw_support(client, TopQuery)
    assert_mentions(start(cluster, client=client)().missing["b"], "upgrade")
    finish = start(cluster)
    cluster.kill("b", at_once=True)
    cluster.pause("c", at_once=True)
    report = finish()
    assert (report.reported, list(report.missing)) == (["a", "d"], ["b", "c"])


def test_command_prints_keys_as_text_and_warns_of_missing_nodes(cluster, monkeypatch):
    labels = {
        b"\x1b[2J\t\n": r"\x1b[2J\t\n",
        b"\xff": r"\xff",
        rb"\xff": r"\\xff",
        b" [red]<b> ": r"\x20[red]<b>\x20",
        "é\u202e\x9b".encode(): r"é\u202e\x9b",
        "é".encode() * 500 + b"1": "é" * 127 + "...",
        "é".encode() * 500 + b"2": "é" * 127 + "...",
    }
    cluster.kill("d")
    finish = start(cluster)
    cluster.client().table("default").get_many(list(labels))
    connect_commands_to(cluster, monkeypatch)
    monkeypatch.setattr(top_command, "_measure", lambda *_: finish())
    code, out, err = kvorum("top", "--seconds", "2")
    rows = [line.split("\t") for line in out.split("\n\n")[1].splitlines()[1:]]
    expected = [["default", label, "14.3%", "0.5", "0.0", "0.0"] for label in labels.values()]
    assert (code, sorted(rows)) == (0, sorted(expected))
    assert_mentions(err, "3 of 4 nodes", "node d")


def test_live_command_reports_until_interrupted(cluster, monkeypatch):
    connect_commands_to(cluster, monkeypatch)
    monkeypatch.setattr(top_command, "sleep", Mock(side_effect=[None, KeyboardInterrupt]))
    code, out, _ = kvorum("top", "--json")
    assert (code, [json.loads(line)["requests"] for line in out.splitlines()]) == (0, [0, 0])


@pytest.mark.long
def test_restored_records_are_counted_once(cluster, monkeypatch, tmp_path):
    connect_commands_to(cluster, monkeypatch)
    cluster.client().table("default").set_many({str(number): b"v" for number in range(200)})
    assert kvorum("backup", str(tmp_path)).code == 0
    finish = start(cluster, 10)
    assert kvorum("restore", str(tmp_path), "--table", "default", "--as", "copy").code == 0
    assert sum(table.writes for table in finish().tables) == 200


def test_command_fails_if_no_node_reports(cluster, monkeypatch):
    connect_commands_to(cluster, monkeypatch)
    assert json.loads(kvorum("top", "--seconds", "1", "--json").out)["reported"] == list("abcd")
    monkeypatch.setattr("kvorum.features.hot_keys.feature.MEASUREMENTS_MAX", 0)
    assert kvorum("top", "--seconds", "1")[:2] == (1, "")
