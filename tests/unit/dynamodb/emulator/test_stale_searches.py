"""Strict mode delays vector indexes, as it does global indexes."""

import pytest

from kvorum.dynamodb.emulator.strict.stale_reads import SETTLE_US
from tests.support.fakes.dynamodb import refused, table
from tests.support.fakes.emulator import EmulatorNode
from tests.support.fakes.vectors import INDEX, NAME, item, search_request, vector_index
from tests.support.mentions import assert_mentions
from tests.unit.dynamodb.emulator.test_trials import at, cause, end, start


def create(node, **options):
    node.db.create_table(**table(NAME, "id", **options))


def put(node, key, position, **attributes):
    vector = None if position is None else (position, 0)
    node.db.put_item(TableName=NAME, Item=item(key, vector, **attributes))


def nearest(node, count=2):
    results = node.db.search_vectors(**search_request((0, 0), count))["SearchResults"]
    return [(one["Item"]["id"]["S"], one["Score"]) for one in results]


@pytest.fixture
def node():
    node = EmulatorNode()
    create(node, VectorIndexes=[vector_index(distance="EUCLIDEAN")])
    for position, key in enumerate("abc", 2):
        put(node, key, position)
    return node


OLD = [("a", 2), ("b", 3)]


@pytest.mark.parametrize(
    ("write", "new"),
    [
        (lambda node: put(node, "d", 1), [("d", 1), ("a", 2)]),
        (lambda node: [put(node, f"d{n}", n / 16) for n in range(9)], [("d0", 0), ("d1", 1 / 16)]),
        (lambda node: put(node, "c", 1), [("c", 1), ("a", 2)]),
        (lambda node: put(node, "a", 9), [("b", 3), ("c", 4)]),
        (lambda node: put(node, "a", None), [("b", 3), ("c", 4)]),
        (lambda node: node.db.delete_item(TableName=NAME, Key=item("b")), [("a", 2), ("c", 4)]),
    ],
    ids=["insert", "many inserts", "move closer", "move away", "remove vector", "delete"],
)
def test_first_search_after_a_write_returns_the_old_results(node, write, new):
    write(node.strict("stale-indexes"))
    assert [nearest(node), nearest(node)] == [OLD, new]
    (explanation,) = node.explanations()
    assert_mentions(explanation["text"], "SearchVectors", INDEX, "vector indexes")


def test_search_that_a_write_does_not_change_is_not_blamed_and_leaves_the_index_stale(node):
    put(node.strict("stale-indexes"), "d", 9)
    assert (nearest(node), node.explained()) == (OLD, set())
    assert [len(nearest(node, 9)) for _ in range(2)] == [3, 4]


def test_write_is_visible_after_some_time_and_without_the_behavior(node):
    put(node.strict("stale-indexes"), "d", 1)
    with node.headers(without="stale-indexes"):
        assert nearest(node, 1) == [("d", 1)]
    node.pass_time(2 * SETTLE_US)
    assert nearest(node, 1) == [("d", 1)]


def test_trial_tells_a_search_for_the_own_write_from_one_in_a_later_call(node):
    start(node, everywhere=["stale-indexes"])
    with at(node, "w"):
        put(node, "d", 1)
    with at(node, "later", call="2"):
        assert nearest(node, 1) == [("d", 1)]
    with at(node, "own"):
        assert nearest(node) == OLD
    assert end(node) == ([cause("own", "stale-indexes")], [cause("later", "stale-indexes", True)])


def test_new_table_and_new_index_refuse_searches_until_they_are_described():
    node = EmulatorNode().strict("new-tables")
    create(node, VectorIndexes=[vector_index()])
    assert_mentions(refused(lambda: nearest(node)), "ResourceNotFoundException")
    node.db.describe_table(TableName=NAME)
    node.db.update_table(TableName=NAME, VectorIndexUpdates=[{"Delete": {"IndexName": INDEX}}])
    node.db.update_table(TableName=NAME, VectorIndexUpdates=[{"Create": vector_index()}])
    assert_mentions(refused(lambda: nearest(node)), "backfilling vector index", INDEX)
    node.db.describe_table(TableName=NAME)
    assert nearest(node) == []
