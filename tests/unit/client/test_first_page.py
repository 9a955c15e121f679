"""An iteration begins with a full page, unless its caller asks for a smaller one."""

from collections.abc import Iterator
from itertools import islice

import pytest

import kvorum
from kvorum.testing import Cluster
from kvorum.wire.messages.ranges import RangeQuery
from tests.support.clients import CLIENTS, connected

NAMES = [f"{number:03}" for number in range(300)]
# Each iteration yields the keys or sort keys of a table.
ITERATIONS = {
    "range": lambda table, **options: (one.sort_key for one in table.range("key", **options)),
    "keys": lambda table, **options: table.keys(**options),
    "items": lambda table, **options: (key for key, _ in table.items(**options)),
    "records": lambda table, **options: (one.key for one in table.records(**options)),
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


def write(table, iteration: str, names: list[str]) -> None:
    table.set_many({("key", name) if iteration == "range" else name: "" for name in names})


def filled(client, name: str, iteration: str):
    client.create_table(name, resolution="lww")
    table = client.table(name, values=kvorum.TEXT)
    write(table, iteration, NAMES)
    return table


@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize("iteration", ITERATIONS)
def test_loop_over_a_small_table_does_not_meet_its_own_writes(cluster, iteration, kind):
    with connected(kind, None) as client:
        table = filled(client, f"full-{iteration}-{kind}", iteration)
        names = ITERATIONS[iteration](table)
        first = next(names)
        write(table, iteration, [f"new-{name}" for name in NAMES])
        assert sorted([first, *names]) == NAMES


@pytest.mark.parametrize("iteration", ITERATIONS)
def test_small_first_page_gives_the_same_result_and_fetches_the_rest_later(cluster, iteration):
    table, iterate = (
        filled(cluster.client(), f"small-{iteration}", iteration),
        ITERATIONS[iteration],
    )
    expected = list(iterate(table))
    for size in (1, 299, 10**9):
        assert list(iterate(table, first_page_size=size)) == expected
    names = iterate(table, first_page_size=10)
    assert list(islice(names, 10)) == expected[:10]
    table.delete_many([("key", name) if iteration == "range" else name for name in NAMES])
    assert len(list(names)) < len(NAMES) / 3


@pytest.mark.parametrize(
    ("options", "sizes"),
    [
        ({}, [1000]),
        ({"limit": 200}, [200]),
        ({"first_page_size": 16}, [16, 128, 1000]),
        ({"first_page_size": 16, "limit": 5}, [5]),
        ({"first_page_size": 16, "limit": 200}, [16, 128, 56]),
    ],
)
def test_pages_of_a_range_grow_up_to_its_limit(cluster, monkeypatch, options, sizes):
    client, requested = cluster.client(), []
    table, run = filled(client, "growing", "range"), client.runtime.run

    def note(request):
        assert isinstance(request.query, RangeQuery)
        requested.append(request.query.limit)
        return run(request)

    monkeypatch.setattr(client.runtime, "run", note)
    assert list(ITERATIONS["range"](table, **options)) == NAMES[: options.get("limit")]
    assert requested == sizes


@pytest.mark.parametrize("size", [0, -1, 1.5, "16"])
def test_invalid_first_page_size_is_refused(cluster, size):
    client = cluster.client()
    client.create_table("tags", resolution="set")
    table, tags = client.table("default"), client.sets("tags")
    for iterate in ITERATIONS.values():
        with pytest.raises(kvorum.BadRequest, match="first_page_size"):
            next(iterate(table, first_page_size=size))
    for method in (tags.keys, tags.items):
        with pytest.raises(kvorum.BadRequest, match="first_page_size"):
            next(method(first_page_size=size))
