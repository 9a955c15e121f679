"""SearchVectors on one node. The API model compares many more searches with a reference."""

import json
import sys

import pytest

from kvorum.dynamodb.operations.vectors import search
from tests.simulation.mistakes.dynamodb_api import writes_leave_stale_index_entries
from tests.support.fakes.dynamodb import index, refused, stored_values, suspended, table
from tests.support.fakes.vectors import (
    INDEX,
    NAME,
    VectorTable,
    found,
    item,
    numbers,
    search_request,
    vector_index,
)
from tests.support.mentions import assert_mentions

POINTS = {"a": (1, 0), "b": (0, 1), "c": (-1, 0), "d": (0.6, 0.8)}


@pytest.fixture(params=["with NumPy", "without NumPy"])
def arithmetic(request, monkeypatch):
    if request.param == "without NumPy":
        monkeypatch.setitem(sys.modules, "kvorum.dynamodb.operations.vectors.numpy_scoring", None)


@pytest.mark.parametrize(
    ("distance", "scores"),
    [
        ("COSINE", [0, 0.4, 1, 2]),
        ("EUCLIDEAN", [0, 0.8**0.5, 2**0.5, 2]),
        ("DOT_PRODUCT", [1, 0.6, 0, -1]),
    ],
)
@pytest.mark.usefixtures("arithmetic")
def test_results_are_ordered_by_their_scores(distance, scores):
    docs = VectorTable(vector_index(distance=distance))
    for key, vector in (POINTS | {"without vector": None}).items():
        docs.put(key, vector)
    expected = [(key, pytest.approx(score)) for key, score in zip("adbc", scores, strict=True)]
    assert docs.search((1, 0)) == expected
    assert docs.search((1, 0), 2) == expected[:2]


def test_vector_is_returned_only_on_request():
    projection = {"ProjectionType": "INCLUDE", "NonKeyAttributes": ["title"]}
    docs = VectorTable(vector_index(filters="year", Projection=projection), others="year:N")
    docs.put("a", (0.5, 2), title="A", year=1999, body="text")

    def returned(**members):
        response = docs.client.search_vectors(**search_request((0, 0), **members))
        return response["SearchResults"][0]["Item"]

    assert returned() == item("a", title="A", year=1999)
    assert returned(ProjectionExpression="id, vector") == item("a", (0.5, 2))
    assert_mentions(refused(returned, ProjectionExpression="id, body"), INDEX, "[body]")


@pytest.fixture(scope="module")
def tenants():
    definition = vector_index(key="tenant", filters="kind price")
    docs = VectorTable(definition, others="tenant kind price:N")
    for price, kind in enumerate("xyzxy", 1):
        docs.put(str(price), (price, 0), tenant="t", kind=kind, price=price)
    docs.put("6", (6, 0), tenant="t")
    docs.put("other", (0, 0), tenant="u", kind="x", price=1)
    docs.put("without tenant", (0, 0), kind="x")
    return docs


@pytest.mark.parametrize(
    ("condition", "values", "expected"),
    [
        ("tenant = :t", {}, "123"),
        ("kind = :k AND :t = tenant", {"k": "x"}, "14"),
        ("tenant = :t AND price = :p", {"p": {"N": "2.0"}}, "2"),
        ("tenant = :t AND kind <> :k AND NOT price < :p", {"k": "x", "p": 4}, "56"),
        ("tenant = :t AND (price > :p OR kind IN (:k))", {"k": "z", "p": 4}, "35"),
        ("tenant = :t AND attribute_not_exists(price)", {}, "6"),
    ],
)
def test_condition_applies_before_the_best_are_chosen(tenants, condition, values, expected):
    assert tenants.ids((0, 0), 3, condition, t="t", **values) == list(expected)


@pytest.mark.parametrize(
    ("members", "mentioned"),
    [
        ({"condition": None}, "must be provided"),
        ({"condition": "kind = :t", "t": "x"}, "all HASH attributes"),
        ({"condition": "tenant = :t OR kind = :t", "t": "x"}, "not inside OR"),
        ({"condition": "tenant <> :t", "t": "x"}, "must use ="),
        ({"condition": "tenant = :t AND tenant = :u", "t": "x", "u": "y"}, "only one condition"),
        ({"condition": "tenant = :t AND title = :t", "t": "x"}, "Invalid attribute: title"),
        ({"condition": "tenant = :t AND kind < :t", "t": "x"}, "operator: <"),
        ({"condition": "tenant = :t AND kind.a = :t", "t": "x"}, "nested"),
        ({"condition": "tenant = :t AND kind = price", "t": "x"}, "Multiple attribute names"),
        ({"condition": "tenant = :t AND :t = :t", "t": "x"}, "No attribute names"),
        ({"condition": "tenant = :t AND size(kind) = :n", "t": "x", "n": 1}, "function: size"),
        ({"condition": "tenant = :t", "t": 1}, "(N)"),
        ({"condition": "tenant = :t", "t": ""}, "empty string"),
        ({"condition": "tenant = :t", "t": "x", "unused": 1}, ":unused"),
        ({"count": 0}, "topK"),
        ({"count": 101}, "'101'"),
        ({"index": "missing"}, "missing"),
        ({"vector": (1, 2, 3)}, "dimension 3"),
        *[({"vector": (1, bad)}, "invalid values") for bad in ("nan", "1e39", "1e999", "1_0", "")],
        ({"SearchVector": [{"N": "1"}, {"S": "2"}]}, "invalid values"),
    ],
)
def test_invalid_search_is_refused(tenants, members, mentioned):
    text = refused(tenants.search, **{"vector": (0, 0)} | members)
    assert_mentions(text, "ValidationException", mentioned)


def test_each_kind_of_index_refuses_the_reads_of_the_other():
    docs = VectorTable(vector_index())
    others = table("others", "id", "tag", GlobalSecondaryIndexes=[index("by_tag", "tag")])
    docs.client.create_table(**others)
    key = {"KeyConditionExpression": "id = :i", "ExpressionAttributeValues": {":i": {"S": "a"}}}
    for text in (
        refused(docs.search, vector=(0, 0), index="by_tag", TableName="others"),
        refused(docs.client.scan, TableName=NAME, IndexName=INDEX),
        refused(docs.client.query, TableName=NAME, IndexName=INDEX, **key),
        refused(docs.client.execute_statement, Statement=f'SELECT * FROM "{NAME}"."{INDEX}"'),
    ):
        assert_mentions(text, "ValidationException", "index type")


@pytest.mark.pure
def test_outdated_entries_neither_appear_nor_displace_results(monkeypatch):
    writes_leave_stale_index_entries(monkeypatch)
    docs = VectorTable(vector_index(key="tenant", filters="kind"), others="tenant kind")
    for number in range(24):
        docs.put(f"old{number}", (0, number), tenant="t", kind="x")
    docs.put("kept", (50, 0), tenant="t", kind="x")
    for number in range(0, 24, 4):
        docs.put(f"old{number}", (60 + number, 0), tenant="t", kind="x")
        docs.put(f"old{number + 1}", (0, 1), tenant="u", kind="x")
        docs.put(f"old{number + 2}", (0, 2), tenant="t", kind="y")
        docs.client.delete_item(TableName=NAME, Key=item(f"old{number + 3}"))
    assert len(stored_values(docs.node, NAME, 1)) == 25 + 18
    results = docs.search((0, 0), 2, "tenant = :t AND kind = :k", t="t", k="x")
    assert results == [("kept", 50), ("old0", 60)]


@pytest.mark.pure
def test_item_that_changes_at_any_step_of_a_search_is_found_once():
    docs = VectorTable(vector_index())
    docs.put("far", (9, 0))
    for steps in range(1, 100):
        docs.put("a", (1, 0))
        client, waiting = suspended(docs.node, steps, "SearchVectors", search_request((0, 0), 2))
        is_finished = bool(client.transport.written)
        docs.put("a", (2, 0))
        for call in waiting:
            call.resume()
        results = found(json.loads(docs.node.answer_to(client).body))
        assert results in ([("a", 1), ("far", 9)], [("a", 2), ("far", 9)])
        if is_finished:
            return
    pytest.fail("the search has never finished")


def test_equal_vectors_cost_no_more_item_reads_than_results(monkeypatch):
    docs, reads, result_of = VectorTable(vector_index()), [], search._Search._result_of
    for number in range(40):
        docs.put(str(number), (1, 1))
    monkeypatch.setattr(search._Search, "_result_of", lambda *a: reads.append(1) or result_of(*a))
    first = docs.ids((0, 0), 3)
    assert len(reads) == 3
    assert docs.ids((0, 0), 20)[:3] == first


def test_response_above_the_size_limit_is_refused(monkeypatch):
    monkeypatch.setattr(search, "RESPONSE_BYTES_MAX", 1 << 10)
    docs = VectorTable(vector_index())
    docs.put("a", (0, 0), body="x" * 2000)
    assert_mentions(refused(docs.search, vector=(0, 0)), "ValidationException", "TopK")
    assert docs.ids((0, 0), ProjectionExpression="id") == ["a"]


@pytest.mark.parametrize("component", [1, 0.012345678901234567])
def test_consumed_capacity_counts_four_bytes_for_each_dimension(component):
    docs, vector = VectorTable(vector_index(dimensions=512)), [component] * 512
    options = {"ReturnConsumedCapacity": "INDEXES"}
    put = {"TableName": NAME, "Item": item("a", vector)}
    size = len("ida" + "vector") + 512 * 4
    usage = {INDEX: {"VectorWriteRequestBytes": size}}
    consumed = docs.client.put_item(**put, **options)["ConsumedCapacity"]
    assert (consumed["VectorIndexes"], consumed["CapacityUnits"]) == (usage, 3)
    assert "VectorIndexes" not in docs.client.put_item(**put, **options)["ConsumedCapacity"]
    puts = [{"PutRequest": {"Item": item(key, vector)}} for key in "bc"]
    (consumed,) = docs.client.batch_write_item(RequestItems={NAME: puts}, **options)[
        "ConsumedCapacity"
    ]
    assert consumed["VectorIndexes"] == {INDEX: {"VectorWriteRequestBytes": 2 * size}}
    response = docs.client.search_vectors(**search_request(vector, 1, **options))
    assert response["ConsumedCapacity"]["VectorSearchRequestBytes"] == pytest.approx(3 * 2048, 0.01)
    deleted = docs.client.delete_item(TableName=NAME, Key=item("a"), **options)["ConsumedCapacity"]
    assert (deleted["VectorIndexes"], deleted["CapacityUnits"]) == (usage, 3)


INVALID = {
    "too short": ({"vector": {"L": numbers([1])}}, "Expected: 2, Actual: 1"),
    "no list": ({"vector": {"NS": ["1", "2"]}}, "number list"),
    "no number": ({"vector": {"L": [{"N": "1"}, {"S": "2"}]}}, "vector[1]"),
    "too large": ({"vector": {"L": numbers(["4e38", 1])}}, "vector[0]"),
    "type of key": ({"tenant": {"N": "1"}}, "tenant"),
    "empty key": ({"tenant": {"S": ""}}, "empty string"),
    "type of filter": ({"price": {"S": "1"}}, "price"),
}


@pytest.mark.parametrize(("attributes", "mentioned"), INVALID.values(), ids=INVALID)
def test_every_kind_of_write_refuses_an_invalid_item(tenants, attributes, mentioned):
    ((name, value),), client = attributes.items(), tenants.client
    put = {"TableName": NAME, "Item": item("new", (0, 0), tenant="t") | attributes}
    update = {
        "TableName": NAME,
        "Key": item("1"),
        "UpdateExpression": f"SET {name} = :v",
        "ExpressionAttributeValues": {":v": value},
    }
    statement = {"Statement": f"UPDATE {NAME} SET {name} = ? WHERE id = '1'", "Parameters": [value]}
    batch = {NAME: [{"PutRequest": {"Item": put["Item"]}}]}
    for text in (
        refused(client.put_item, **put),
        refused(client.update_item, **update),
        refused(client.batch_write_item, RequestItems=batch),
        refused(client.execute_statement, **statement),
    ):
        assert_mentions(text, "ValidationException", mentioned)
    for write in ({"Put": put}, {"Update": update}):
        assert "Validation" in refused(client.transact_write_items, TransactItems=[write])
    assert tenants.search((0, 0), 1, "tenant = :t", t="t") == [("1", 1)]


def test_update_of_one_component_replaces_the_entry():
    docs = VectorTable(vector_index())
    docs.put("a", (1, 0))

    def update(expression):
        values = {"ExpressionAttributeValues": {":n": {"N": "2"}}} if ":" in expression else {}
        docs.client.update_item(
            TableName=NAME, Key=item("a"), UpdateExpression=expression, **values
        )

    update("SET vector[0] = vector[0] + :n")
    assert docs.search((0, 0)) == [("a", 3)]
    entries = stored_values(docs.node, NAME, 1)
    assert len(entries) == 1
    update("SET other_attribute = :n")
    assert stored_values(docs.node, NAME, 1) == entries
    assert "Actual: 1" in refused(update, expression="REMOVE vector[1]")
    update("REMOVE vector")
    assert docs.search((0, 0)) == stored_values(docs.node, NAME, 1) == []
