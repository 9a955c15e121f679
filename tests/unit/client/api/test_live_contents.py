"""Every operation of a ``Set`` or ``Map`` object reads the current contents, and only once."""

from collections import OrderedDict
from unittest.mock import patch

import pytest

from kvorum.testing import Cluster

TAGS = {"new", "vip", "late"}
CART = {"book": 2, "pen": 1, "lamp": 3}
SET_OPERATIONS = [
    "'late' in it",
    "len(it)",
    "bool(it)",
    "set(it)",
    "it == TAGS",
    "TAGS != it",
    "it <= TAGS",
    "it < TAGS | {1}",
    "it >= TAGS",
    "it > {'late', 'vip'}",
    "it & {'late', 1, 2}",
    "{'late', 1, 2} & it",
    "it | {1}",
    "{1} | it",
    "it - {'vip', 1}",
    "{'late', 1, 2} - it",
    "it ^ {'late', 1}",
    "{'late', 1} ^ it",
    "it.isdisjoint([1, 2, 'late'])",
]
MAP_OPERATIONS = [
    "it['lamp']",
    "it.get('book')",
    "'lamp' in it",
    "len(it)",
    "set(it)",
    "dict(it)",
    "{**it}",
    "dict(**it)",
    "OrderedDict(it) == CART",
    "dict(it.items())",
    "set(it.keys())",
    "sum(it.values())",
    "3 in it.values()",
    "it == CART",
    "it.keys() & {'book', 1, 2}",
    "{'book', 1, 2} & it.keys()",
    "{'book', 1, 2} - it.keys()",
    "{'book', 'pen'} <= it.keys()",
    "{'book', 'pen'} < it.keys()",
    "CART.items() <= it.items()",
    "it.keys().isdisjoint('abc')",
]


@pytest.fixture
def client():
    with Cluster(nodes=1) as cluster, cluster.client() as client:
        client.create_table("tags", resolution="set")
        client.create_table("carts", resolution="map")
        client.sets("tags")["alice"].add("new", "vip")
        client.maps("carts")["alice"].update(book=1, pen=1)
        yield client


def evaluate(operation, it):
    return eval(operation, globals(), {"it": it})


def assert_reads_once(client, operation, it, expected):
    with patch.object(client.runtime, "run", wraps=client.runtime.run) as run:
        assert evaluate(operation, it) == evaluate(operation, expected), operation
    assert run.call_count == 1, operation


def test_set_operations_see_later_changes_with_one_read(client):
    tags = client.sets("tags")["alice"]
    assert set(tags) == {"new", "vip"}
    client.sets("tags")["alice"].add("late")
    for operation in SET_OPERATIONS:
        assert_reads_once(client, operation, tags, TAGS)


def test_map_operations_see_later_changes_with_one_read(client):
    cart = client.maps("carts")["alice"]
    assert OrderedDict(cart) == {"book": 1, "pen": 1}
    client.maps("carts")["alice"].update(CART)
    for operation in MAP_OPERATIONS:
        assert_reads_once(client, operation, cart, CART)


@pytest.mark.parametrize("before", ["dict(it)", "list(it.keys())", "next(iter(it.keys()))"])
def test_lookup_after_an_iteration_reads_again(client, before):
    cart = client.maps("carts")["alice"]
    for quantity, name in enumerate(["book", "pen"], 5):
        evaluate(before, cart)
        client.maps("carts")["alice"][name] = quantity
        assert cart[name] == quantity


def test_views_of_a_map_are_live(client):
    cart = client.maps("carts")["alice"]
    names, values, items = cart.keys(), cart.values(), cart.items()
    client.maps("carts")["alice"].update(CART)
    assert (set(names), sum(values), dict(items)) == (CART.keys(), 6, CART)


def test_loop_over_the_items_of_a_map_survives_a_removal(client):
    cart, seen = client.maps("carts")["alice"], {}
    for name, quantity in cart.items():
        seen[name] = quantity
        client.maps("carts")["alice"].clear()
    assert seen == {"book": 1, "pen": 1}


def test_in_place_symmetric_difference_toggles_elements(client):
    tags = client.sets("tags")["alice"]
    tags ^= {"vip", "late"}
    assert tags.read() == {"new", "late"}
