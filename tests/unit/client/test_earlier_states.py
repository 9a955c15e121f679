"""A range or listing skips the records that its own client creates during the iteration."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from unittest.mock import patch

import pytest

import kvorum
from kvorum.client.earlier_states import EarlierStates
from kvorum.client.listing import KeyWalk
from kvorum.testing import Cluster
from kvorum.wire.messages.ranges import RangeAnswer
from tests.support.clients import CLIENTS, connected

NAMES = [f"{number:03}" for number in range(300)]
SMALL = {"first_page_size": 5}
# Each iteration yields the keys or sort keys of a table.
ITERATIONS = {
    "range": lambda table: (one.sort_key for one in table.range("key", **SMALL)),
    "reverse": lambda table: (one.sort_key for one in table.range("key", reverse=True, **SMALL)),
    "keys": lambda table: table.keys(**SMALL),
    "items": lambda table: (key for key, _ in table.items(**SMALL)),
    "records": lambda table: (one.key for one in table.records(**SMALL)),
}


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def state_reads():
    """The places whose earlier states have been read."""
    places, keep_state = [], EarlierStates.keep_state

    def count(self, read, result):
        places.append(read.place)
        return keep_state(self, read, result)

    with patch.object(EarlierStates, "keep_state", count):
        yield places


def place(iteration, name):
    return ("key", name) if iteration in ("range", "reverse") else (name, "")


def filled(client, iteration="range", resolution="lww"):
    client.create_table("things", resolution=resolution)
    table = client.table("things", values=kvorum.TEXT)
    table.set_many({place(iteration, name): name for name in NAMES})
    return table


def at_most_twice(names):
    return islice(names, 2 * len(NAMES))


@pytest.mark.parametrize("kind", CLIENTS)
@pytest.mark.parametrize("iteration", ITERATIONS)
@pytest.mark.parametrize("resolution", ["siblings", "atomic"])
def test_loop_that_moves_each_record_handles_it_once(cluster, kind, iteration, resolution):
    with connected(kind, None) as client:
        table, seen = filled(client, iteration, resolution), []
        prefix = "+" if iteration == "reverse" else "moved"
        for name in at_most_twice(ITERATIONS[iteration](table)):
            seen.append(name)
            key, sort_key = place(iteration, prefix + name)
            table.set(key, name, sort_key=sort_key)
            table.delete_many([place(iteration, name)])
        assert sorted(seen) == NAMES
        assert sorted(ITERATIONS[iteration](table)) == [prefix + name for name in NAMES]


@pytest.mark.parametrize("iteration", ITERATIONS)
def test_rewriting_or_deleting_the_current_record_needs_no_read(cluster, iteration, state_reads):
    table, seen = filled(cluster.client(), iteration), []
    for name in ITERATIONS[iteration](table):
        seen.append(name)
        key, sort_key = place(iteration, name)
        table.delete(key, sort_key=sort_key)
        table.set(key, "rewritten", sort_key=sort_key)
    assert sorted(seen) == NAMES
    assert state_reads == []


@pytest.mark.parametrize("iteration", ITERATIONS)
def test_records_that_are_overwritten_ahead_are_still_yielded(cluster, iteration):
    table = filled(cluster.client(), iteration)
    names = ITERATIONS[iteration](table)
    first = next(names)
    table.set_many({place(iteration, name): "overwritten" for name in NAMES})
    assert sorted([first, *names]) == NAMES


@pytest.mark.parametrize("iteration", ITERATIONS)
def test_records_that_are_deleted_and_rewritten_ahead_are_still_yielded(cluster, iteration):
    table = filled(cluster.client(), iteration)
    names = ITERATIONS[iteration](table)
    first = next(names)
    table.delete_many([place(iteration, name) for name in NAMES])
    table.set_many({place(iteration, name): "rewritten" for name in NAMES})
    assert sorted([first, *names]) == NAMES


def test_maps_that_are_cleared_and_filled_ahead_are_still_yielded(cluster):
    client = cluster.client()
    client.create_table("carts", resolution="map")
    carts = client.maps("carts")
    for name in NAMES:
        carts[name]["pen"] = 1
    keys = carts.keys(**SMALL)
    first = next(keys)
    for name in NAMES:
        carts[name].clear()
        carts[name].update(book=1)
    assert sorted([first, *keys]) == NAMES


@pytest.mark.parametrize("iteration", ["range", "records"])
@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_record_that_is_overwritten_ahead_has_its_current_value(cluster, iteration, resolution):
    table = filled(cluster.client(), iteration, resolution)
    records = table.range("key", **SMALL) if iteration == "range" else table.records(**SMALL)
    next(records)
    table.set_many({place(iteration, name): "overwritten" for name in NAMES})
    assert [record.value for record in records][-20:] == ["overwritten"] * 20


def test_loop_that_shifts_records_onto_each_other_handles_each_sort_key_once(cluster):
    table, seen = filled(cluster.client()), []
    for record in at_most_twice(table.range("key", **SMALL)):
        seen.append(record.sort_key)
        table.set("key", record.value, sort_key=f"{int(record.sort_key) + 1:03}")
    assert seen == NAMES


def test_skipped_records_do_not_count_toward_the_limit(cluster):
    table, seen = filled(cluster.client()), []
    for record in table.range("key", limit=30, **SMALL):
        seen.append(record.value)
        table.set("key", "new", sort_key=f"{int(record.value) + 7:03}+")
    assert seen == NAMES[:30]


def test_bulk_write_that_consumes_an_iterator_ends(cluster):
    client = cluster.client()
    table = filled(client)
    records = at_most_twice(table.range("key", **SMALL))
    with patch.object(client.runtime.bulk_window.__class__, "size", lambda *_: 2):
        stored = table.set_many((("key", "copy" + one.sort_key), "") for one in records)
    assert len(stored) == len(NAMES)


def test_writes_of_a_thread_pool_count_as_the_loops_own(cluster):
    table, seen = filled(cluster.client()), []
    with ThreadPoolExecutor(1) as pool:
        for record in at_most_twice(table.range("key", **SMALL)):
            seen.append(record.value)
            pool.submit(table.set, "key", "", sort_key="copy" + record.sort_key).result()
    assert seen == NAMES


def test_loop_over_sets_does_not_meet_the_sets_that_it_creates(cluster):
    client = cluster.client()
    client.create_table("tags", resolution="set")
    tags, seen = client.sets("tags"), []
    for name in NAMES:
        tags[name].add(1)
    for key, elements in at_most_twice(tags.items(**SMALL)):
        seen.append(key)
        tags[f"copy{key}"].add(*elements)
    assert sorted(seen) == NAMES


def test_other_clients_writes_are_yielded_and_closed_iterators_cost_nothing(cluster, state_reads):
    table = filled(cluster.client())
    records = table.range("key", **SMALL)
    next(records)
    cluster.client().table("things").set("key", b"theirs", sort_key="last")
    table.set("other key", "", sort_key="last")
    assert [record.value for record in records][-1] == "theirs"
    for _ in table.range("key", **SMALL):
        break
    table.set("key", "ours", sort_key="last")
    assert state_reads == []


def test_tasks_keep_the_order_of_their_writes_while_a_state_is_read(cluster):
    filled(cluster.client())

    async def main():
        async with kvorum.aconnect() as client:
            table, seen = client.table("things", values=kvorum.TEXT), []
            async for record in table.range("key", **SMALL):
                seen.append(record.value)
                rewritten, deleted = "rewritten" + record.sort_key, "deleted" + record.sort_key
                await asyncio.gather(
                    table.set("key", "first", sort_key=rewritten),
                    table.set("key", "first", sort_key=deleted),
                    table.set_many({("key", rewritten): "second"}),
                    table.delete("key", sort_key=deleted),
                )
            assert seen == NAMES
            written = [record.value async for record in table.range("key", start="a")]
            assert written == ["second"] * len(NAMES)
            assert not client.runtime.waiting_writes

    asyncio.run(main())


def test_write_succeeds_if_the_state_cannot_be_read_and_the_iterator_fails_there(state_reads):
    with Cluster(3) as cluster, cluster.client() as client:
        table = filled(client)
        records = table.range("key", **SMALL)
        next(records)
        cluster.kill("bc")
        for name in ("new", "newer"):
            assert table.put("key", "", sort_key=name, w=1).acks
        assert state_reads == [(b"key", b"new")]
        cluster.start("bc")
        assert [record.value for record in islice(records, 44)] == NAMES[1:45]
        with pytest.raises(kvorum.QuorumNotMet):
            list(records)


def test_key_is_read_further_after_a_page_without_rows():
    walk = KeyWalk("default", b"", kvorum.TEXT)
    first = walk._read_of((b"key", b""))
    further = walk._next_read(first, RangeAnswer(1, [], b"resume"))
    assert (further.query.partition_key, further.query.start) == (b"key", b"resume")
    assert walk._next_read(further, RangeAnswer(1, [], None)) is None
