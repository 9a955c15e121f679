"""One conformance suite for the blocking and asyncio clients, on real and simulated clusters."""

import asyncio
import pickle
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import count
from time import sleep
from typing import Any

import pytest

import kvorum
from kvorum.client import listing
from tests.support.clients import CLIENTS, SimulatedCluster, connected
from tests.support.processes.cluster import RunningCluster, running_cluster, shared_cluster

_keys = count(1)


@pytest.fixture(scope="module", params=["processes", "simulated"])
def cluster(request: pytest.FixtureRequest) -> Iterator[Any]:
    """Provide a cluster that all tests share. A test that kills a node must restart it."""
    is_real = request.param == "processes"
    with shared_cluster() if is_real else SimulatedCluster(engine="memory") as cluster:
        yield cluster


@pytest.fixture(params=CLIENTS)
def client(request: pytest.FixtureRequest, cluster: RunningCluster) -> Iterator[Any]:
    with connected(request.param, cluster.addresses) as client:
        yield client


@pytest.fixture
def table(client: Any) -> Any:
    return client.table("default")


@pytest.fixture
def key() -> str:
    """Provide a key that no other test uses."""
    return f"key-{next(_keys)}"


@pytest.fixture
def name() -> str:
    """Provide a table name that no other test uses."""
    return f"table-{next(_keys)}"


def test_unwritten_key_has_no_value_and_is_not_marked_deleted(table: Any, key: str) -> None:
    found = table.get(key)
    assert (found.values, found.value, found.deleted, found.siblings) == ((), None, False, ())


def test_get_returns_the_value_and_metadata_of_a_put(table: Any, key: str) -> None:
    stored = table.put(key, b"book", content_type="text/plain")
    assert len(stored.acks) >= 2
    assert len(set(stored.replicas)) == len(stored.acks)
    found = table.get(key)
    assert found.value == b"book"
    assert found.siblings[0].content_type == "text/plain"
    assert found.siblings[0].put_id == stored.put_id
    assert len(found.replicas) >= 2


def test_str_key_equals_its_utf8_bytes(table: Any, key: str) -> None:
    table.put(f"ü{key}", b"book")
    assert table.get(f"ü{key}".encode()).value == b"book"


def test_put_with_the_context_of_the_previous_put_replaces_its_value(table: Any, key: str) -> None:
    context = None
    for number in range(5):
        context = table.put(key, b"%d" % number, context=context).context
    assert table.get(key).values == (b"4",)


def test_only_blind_puts_create_siblings(table: Any, key: str) -> None:
    table.put(key, b"replaced")
    table.put(key, b"one")
    table.put(key, b"two", context=None)
    found = table.get(key)
    assert sorted(found.values) == [b"one", b"two"]
    with pytest.raises(kvorum.SiblingsError) as raised:
        _ = found.value
    assert sorted(raised.value.values) == [b"one", b"two"]
    table.put(key, b"both", context=raised.value.context)
    assert table.get(key).value == b"both"


def test_set_replaces_all_siblings(table: Any, key: str) -> None:
    table.put(key, b"one")
    table.put(key, b"two", context=None)
    stored = table.set(key, b"three", ttl_seconds=timedelta(hours=1))
    found = table.get(key)
    assert (found.values, stored.value) == ((b"three",), b"three")
    assert found.siblings[0].expiry > found.siblings[0].clock
    assert found == table.get(key)


def test_touch_changes_the_expiry_and_keeps_the_value(client: Any, name: str, key: str) -> None:
    client.create_table(name, resolution="lww", ttl_seconds=3600)
    for table in (client.table("default"), client.table(name, values=kvorum.TEXT)):
        assert table.touch(key, 60) is None
        value = "book" if table.name == name else b"book"
        table.set(key, value, ttl_seconds=60)
        before = table.get(key)
        assert table.touch(key, timedelta(hours=2))
        found = table.get(key)
        assert found.value == value
        assert found.expires_at - before.expires_at > timedelta(minutes=118)
        assert table.touch(key, kvorum.FOREVER).acks
        assert table.get(key).expires_at is None
        if table.name == "default":
            with pytest.raises(kvorum.BadRequest, match="FOREVER"):
                table.touch(key)
        else:
            assert table.touch(key).acks
            assert table.get(key).expires_at is not None
        with pytest.raises(TypeError, match="write ttl_seconds="):
            table.touch(key, expire=5)
        table.put(key, value * 2, context=None)
        if table.name == "default":
            with pytest.raises(kvorum.TooManySiblings, match="2 siblings"):
                table.touch(key, 60)


def test_tables_are_listed_with_their_sizes(client: Any, name: str) -> None:
    created = client.create_table(name, durability="none")
    client.table(name).set_many({f"key-{number}": b"book" for number in range(300)}, w=3)
    (listed,) = [table for table in client.tables() if table.name == name]
    assert (listed, created.records) == (created, 0)
    assert listed.records == 300
    assert 300 * len(b"book") < listed.record_bytes < 100_000


def test_bulk_delete_removes_all_valid_keys_and_reports_invalid_ones(table: Any, key: str) -> None:
    keys = [f"{key}-{number}" for number in range(300)]
    table.set_many(dict.fromkeys(keys, b"book"))
    table.put(keys[0], b"pen", context=None)
    assert all(stored.acks for stored in table.delete_many(keys))
    assert not any(table.get_many(keys))
    *_, refused = table.delete_many([*keys, ""], return_exceptions=True)
    assert isinstance(refused, kvorum.BadRequest)
    with pytest.raises(kvorum.BadRequest, match="not the single key"):
        table.delete_many(key)


def test_repeating_a_bulk_set_creates_no_siblings(table: Any, key: str) -> None:
    items = {f"{key}-{number}": b"%d" % number for number in range(300)}
    for _ in range(2):
        table.set_many([*items.items(), (key, b"first"), (key, b"last")])
    assert [found.values for found in table.get_many(items)] == [
        (value,) for value in items.values()
    ]
    assert table.get(key).values == (b"last",)


def test_json_values_are_encoded_and_decoded(client: Any, key: str) -> None:
    prefs = client.table("default", values=kvorum.JSON)
    prefs.put(key, ["book"])
    prefs.put(key, ["pen"], context=None)
    stored = prefs.update(key, lambda carts: sorted(item for cart in carts for item in cart))
    assert stored.value == prefs.get(key).value == ["book", "pen"]
    found = client.table("default").get(key)
    assert (found.value, found.siblings[0].content_type) == (b'["book","pen"]', "application/json")


def test_table_iterators_paginate_automatically(
    client: Any, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "PAGE_KEYS", 100)
    client.create_table(name)
    table = client.table(name)
    pages = {b"page/%03d" % number: b"%d" % number for number in range(250)}
    table.set_many({**pages, b"\xff": b"no text", b"gone": b""})
    table.delete("gone")
    for day in ("mon", "tue"):
        table.set("sensor", b"21", sort_key=day)
    assert sorted(table.keys()) == sorted([*pages, b"\xff", b"sensor"])
    found = {key: found.value for key, found in table.items(prefix="page/")}
    assert found == pages
    texts = client.table(name, values=kvorum.TEXT)
    assert sorted(texts.keys(prefix="page/1")) == [f"page/1{rest:02}" for rest in range(100)]
    assert list(texts.keys(prefix=b"\xff")) == [b"\xff"]
    records = [(key, day, found.value) for key, day, found in texts.records(prefix="s")]
    assert records == [("sensor", "mon", "21"), ("sensor", "tue", "21")]
    assert list(table.items(prefix="sensor")) == []
    with pytest.raises(kvorum.UnknownTable):
        next(client.table(f"no {name}").keys())


def test_range_returns_records_in_sort_key_order(
    client: Any, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "PAGE_ROWS", 7)
    table = client.table("default", values=kvorum.TEXT)
    days = [f"2026-{month:02}-{day:02}" for month in (11, 12) for day in range(1, 13)]
    for day in days:
        table.put(key, f"at {day}", sort_key=day)
    assert [record.sort_key for record in table.range(key)] == days
    last = table.range(key, start="2026-11", end="2026-12", reverse=True, limit=10)
    assert [(row.key, row.sort_key, row.value) for row in last] == [
        (key, day, f"at {day}") for day in days[11:1:-1]
    ]
    assert list(table.range(key, start="2027")) == list(table.range(key, limit=0)) == []
    with pytest.raises(kvorum.BadRequest, match="limit"):
        list(table.range(key, limit=-1))


def test_table_supports_dict_syntax_and_explains_unsupported_uses(
    cluster: RunningCluster, key: str
) -> None:
    with cluster.connect("a") as client:
        table = client.table("default")
        assert key not in table
        table[key] = b"book"
        table[key] = b"pen"
        assert (key in table, table[key]) == (True, b"pen")
        del table[key]
        for missing in (lambda: table[key], lambda: table.__delitem__(key)):
            with pytest.raises(KeyError, match=key):
                missing()
        table.put(key, b"one")
        table.put(key, b"two", context=None)
        with pytest.raises(kvorum.SiblingsError):
            _ = table[key]
        with pytest.raises(TypeError, match=r"Write `found = table\.get"):
            table.get(key, b"none")
        with pytest.raises(TypeError, match=r"table\.keys\(\)"):
            list(table)
        with pytest.raises(TypeError, match=r"call kvorum\.connect\(\) in that process"):
            pickle.dumps(table)
        with pytest.raises(AttributeError, match=r"client\.table\('default'\)\.get\("):
            client.get(key)
        with pytest.raises(AttributeError, match=r"client\.table\('default'\)\.delete_many\("):
            client.delete_many([key])

    async def main() -> None:
        async with kvorum.aconnect(cluster.addresses) as client:
            table: Any = client.table("default")
            await table.set(key, b"book")
            assert await table[key] == b"book"
            with pytest.raises(KeyError, match="none"):
                await table["none"]
            with pytest.raises(TypeError, match=r"await table\.set"):
                table[key] = b"pen"
            with pytest.raises(TypeError, match=r"await table\.delete"):
                del table[key]
            with pytest.raises(TypeError, match=r"await table\.get"):
                _ = key in table

    asyncio.run(main())


def test_two_puts_with_the_same_context_become_siblings(table: Any, key: str) -> None:
    context = table.put(key, b"old").context
    table.put(key, b"one", context=context)
    table.put(key, b"two", context=context)
    assert sorted(table.get(key).values) == [b"one", b"two"]


def test_delete_with_context_removes_only_the_values_it_covers(table: Any, key: str) -> None:
    context = table.put(key, b"one").context
    table.put(key, b"two", context=None)
    table.delete(key, context=context)
    found = table.get(key)
    assert found.values == (b"two",)
    assert sorted(sibling.value is None for sibling in found.siblings) == [False, True]


def test_delete_without_context_removes_all_siblings(table: Any, key: str) -> None:
    table.put(key, b"one")
    table.put(key, b"two", context=None)
    table.delete(key)
    found = table.get(key)
    assert (found.values, found.deleted) == ((), True)
    table.put(key, b"three", context=found.context)
    assert table.get(key).value == b"three"


def test_update_merges_siblings_and_deletes_the_key_if_the_function_returns_delete(
    table: Any, key: str
) -> None:
    table.put(key, b"pen")
    table.put(key, b"book", context=None)
    table.update(key, lambda values: b"+".join(sorted(values)))
    assert table.get(key).value == b"book+pen"
    with pytest.raises(kvorum.BadRequest, match=r"kvorum\.DELETE"):
        table.update(key, lambda values: None)
    assert table.get(key).value == b"book+pen"
    table.update(key, lambda values: kvorum.DELETE)
    assert table.get(key).deleted


def test_update_writes_nothing_if_the_merge_function_fails(table: Any, key: str) -> None:
    def merge(values: tuple[bytes, ...]) -> bytes:
        raise RuntimeError("cannot merge")

    table.put(key, b"old")
    with pytest.raises(RuntimeError, match="cannot merge"):
        table.update(key, merge)
    with pytest.raises(kvorum.BadRequest, match="a value must be bytes"):
        table.update(key, lambda values: "text")
    assert table.get(key).value == b"old"


def test_each_sort_key_identifies_a_separate_record(table: Any, key: str) -> None:
    table.put(key, b"one", sort_key="1")
    table.put(key, b"two", sort_key=b"2")
    assert table.get(key, sort_key="1").value == b"one"
    assert table.get(key, sort_key="2").value == b"two"
    assert table.get(key).values == ()


def test_bulk_put_with_contexts_replaces_all_values(table: Any, key: str) -> None:
    keys = [f"{key}-{number}" for number in range(700)]
    stored = table.put_many((item_key, item_key.encode()) for item_key in keys)
    overwrites = [
        (item_key, b"new", result.context) for item_key, result in zip(keys, stored, strict=True)
    ]
    table.put_many(overwrites)
    assert {found.values for found in table.get_many(keys)} == {(b"new",)}


def test_large_and_empty_values_round_trip(table: Any, key: str) -> None:
    value = bytes(range(256)) * 4096
    context = table.put(key, value).context
    assert table.get(key).value == value
    table.put(key, b"", context=context)
    assert table.get(key).values == (b"",)


# Tables.


def test_tables_can_be_created_and_changed_and_dropped(client: Any, name: str) -> None:
    created = client.create_table(name, r=2, w=2, resolution="siblings", durability="none")
    assert client.create_table(name, r=2, w=2, resolution="siblings", durability="none") == created
    with pytest.raises(kvorum.BadRequest, match="w is 2"):
        client.create_table(name, r=2, w=3, resolution="siblings", durability="none")
    changed = client.set_table(name, w=3, ttl_seconds=60)
    assert (changed.w, changed.ttl_seconds, changed.r) == (3, 60, 2)
    assert [listed.w for listed in client.tables() if listed.name == name] == [3]
    table = client.table(name)
    table.put("alice", b"book")
    client.drop_table(name)
    with pytest.raises(kvorum.UnknownTable):
        table.get("alice")
    assert name not in [listed.name for listed in client.tables()]
    client.create_table(name, durability="none")
    assert table.get("alice").values == ()


def test_new_table_is_immediately_usable_through_other_nodes(
    cluster: RunningCluster, name: str
) -> None:
    with cluster.connect("a") as creator, cluster.connect("c") as other:
        creator.create_table(name, durability="none")
        assert other.table(name).get("alice").values == ()


def test_last_write_wins_table_keeps_only_the_latest_value(client: Any, name: str) -> None:
    client.create_table(name, resolution="lww", durability="none")
    table = client.table(name)
    table.put("alice", b"one")
    table.put("alice", b"two")
    assert table.get("alice").value == b"two"


# Rejected requests.


@pytest.mark.parametrize(
    ("key", "options", "text"),
    [
        ("", {}, "the key is empty"),
        (5, {}, r"a key .*bytes or str.* int\b"),
        ("alice", {"w": 0}, "w=0"),
        ("alice", {"w": 4}, "w=4: must lie between 1 and n=3"),
        ("alice", {"durability": "some"}, "must be none, one, quorum or all"),
        ("alice", {"ttl_seconds": -1}, "ttl_seconds=-1"),
        ("alice", {"context": 5}, "a context must be the .context"),
    ],
)
def test_put_explains_why_its_arguments_are_invalid(
    table: Any, key: Any, options: dict[str, Any], text: str
) -> None:
    with pytest.raises(kvorum.BadRequest, match=text):
        table.put(key, b"book", **options)


def test_get_rejects_a_read_quorum_greater_than_the_replication_factor(table: Any) -> None:
    with pytest.raises(kvorum.BadRequest, match="r=4"):
        table.get("alice", r=4)


def test_oversized_keys_and_values_are_rejected(table: Any, key: str) -> None:
    with pytest.raises(kvorum.TooLarge, match="partition key"):
        table.put("k" * 2049, b"")
    with pytest.raises(kvorum.TooLarge, match="sort key"):
        table.put(key, b"", sort_key="s" * 1025)
    with pytest.raises(kvorum.TooLarge):
        table.put(key, bytes((16 << 20) + 1))
    assert table.get(key).values == ()


def test_put_rejects_malformed_context_and_context_of_another_key(table: Any, key: str) -> None:
    other = table.put(f"{key}-other", b"x").context
    with pytest.raises(kvorum.BadContext, match="another key"):
        table.put(key, b"book", context=other)
    with pytest.raises(kvorum.BadContext, match=r"damaged|truncated|unknown"):
        table.put(key, b"book", context=b"garbage that is long enough to be looked at")
    assert table.get(key).values == ()


def test_put_that_requires_disk_durability_fails_on_in_memory_nodes(table: Any, key: str) -> None:
    with pytest.raises(kvorum.QuorumNotMet):
        table.put(key, b"book", durability="one")
    assert table.get(key).values == ()


def test_using_a_missing_table_raises_an_unknown_table_error(client: Any, name: str) -> None:
    with pytest.raises(kvorum.UnknownTable, match=name):
        client.table(name).get("alice")


# Requests to individual nodes.


def test_inspection_methods_describe_the_cluster(client: Any, key: str) -> None:
    assert [member.name for member in client.topology.members] == ["a", "b", "c"]
    status = client.status("b")
    assert (status.name, status.member, status.n) == ("b", 2, 3)
    assert client.status(3).name == "c"
    assert {name: answer.name for name, answer in client.statuses().items()} == {
        "a": "a",
        "b": "b",
        "c": "c",
    }
    with pytest.raises(kvorum.BadRequest, match="no member 'z'"):
        client.status("z")
    client.table("default").put(key, b"book", w=3)
    explained = client.explain("default", key)
    assert sorted(explained.owners) == [1, 2, 3]
    assert len({replica.record for replica in explained.replicas}) == 1


def test_methods_for_quarantined_records_validate_their_arguments(client: Any) -> None:
    assert client.list_aside("a", limit=1) == []
    nothing = kvorum.AsideCopy(bytes(8), b"k", b"", (), (), b"\1" + bytes(40), bytes(32))
    assert client.discard_aside("a", [nothing]) == 0
    with pytest.raises(kvorum.TooLarge, match=r"256 .*discarded"):
        client.discard_aside("a", [nothing] * 257)
    with pytest.raises(kvorum.BadRequest, match=r"1 and 256.* 257"):
        client.list_aside(2, limit=257)
    with pytest.raises(kvorum.BadRequest, match="no member 'z'"):
        client.list_aside("z")


def test_local_bulk_get_returns_the_records_of_a_single_node(client: Any, key: str) -> None:
    table = client.table("default")
    table.put(key, b"book", w=3)
    table.delete(f"{key}-gone")
    for node in ("a", 2, "c"):
        here, gone, nothing = client.local_get_many(
            "default", [key, f"{key}-gone", f"{key}-never"], node=node
        )
        assert (here.values, here.known, here.damaged) == ((b"book",), True, False)
        assert gone.values == nothing.values == ()
        assert not nothing.known
    with pytest.raises(kvorum.BadRequest, match="no member 'z'"):
        client.local_get_many("default", [key], node="z")
    with pytest.raises(kvorum.TooLarge, match="1001 keys"):
        client.local_get_many("default", [key] * 1001, node="a")
    with pytest.raises(kvorum.UnknownTable):
        client.local_get_many("no such table", [key], node="a")


def test_client_discovers_all_nodes_from_one_address(cluster: RunningCluster, key: str) -> None:
    with cluster.connect("b") as client:
        table = client.table("default")
        table.put_many((f"{key}-{number}", b"x") for number in range(100))
        coordinators = {table.get(f"{key}-{number}").coordinator for number in range(100)}
        assert coordinators == {1, 2, 3}


@pytest.mark.long
def test_bulk_get_of_large_values_stays_within_the_output_limit() -> None:
    # The node's output limit per client is far smaller than the total size of the responses.
    config = {"client_output_bytes_max": 4 << 20}
    with running_cluster(nodes=3, engine="memory", config=config) as cluster:
        for kind in CLIENTS:
            values = {f"{kind}-{n}": n.to_bytes(2) * 1_000_000 for n in range(20)}
            with connected(kind, cluster.addresses) as client:
                table = client.table("default")
                table.put_many(values.items())
                assert [found.value for found in table.get_many(values)] == list(values.values())
        for node in cluster.processes.values():
            assert "client_cut_off" not in node.log_tail()
            assert "bad_frames" not in node.log_tail()


@pytest.mark.long
def test_reads_and_retried_writes_succeed_after_a_node_is_killed(
    cluster: RunningCluster, client: Any, key: str
) -> None:
    keys = [f"{key}-{number}" for number in range(300)]
    table = client.table("default")
    table.put_many([(item_key, b"old") for item_key in keys])
    cluster.kill("b")
    stored = table.put_many([(item_key, b"new") for item_key in keys], retry=True)
    assert len(stored) == len(keys)
    for found in table.get_many(keys):
        assert b"new" in found.values
    cluster.restore_all_nodes()
    assert len({found.coordinator for found in table.get_many(keys)}) >= 2
    assert client.status("b").name == "b"


def test_wait_returns_when_another_client_writes(
    cluster: RunningCluster, table: Any, key: str
) -> None:
    with kvorum.connect(cluster.addresses) as other, ThreadPoolExecutor() as threads:
        nothing = table.wait(key, timeout_seconds=0.1)
        assert not nothing
        wait = getattr(cluster, "sleep", sleep)  # A simulated cluster must sleep in virtual time.
        for value in (b"10 %", b"20 %"):
            writing = threads.submit(_write_later, other.table("default"), key, value, wait)
            found = table.wait(key, nothing, 60)
            assert found.value == value
            writing.result()
            assert table.wait(key).value == value, "there is a value already"
            assert table.wait(key, found, 0.1) == found, "the time is over"
            nothing = found
    with pytest.raises(kvorum.BadRequest, match="the result of a get"):
        table.wait(key, b"10 %")


def _write_later(
    table: kvorum.Table, key: str, value: bytes, wait: Callable[[float], None]
) -> None:
    wait(0.2)
    table.set(key, value)


def test_loop_does_not_meet_the_records_that_it_moves(table: Any, key: str) -> None:
    numbers = [b"%02d" % number for number in range(10)]
    table.set_many({(key, number): number for number in numbers})
    seen = []
    for record in table.range(key, limit=20, first_page_size=2):
        seen.append(record.value)
        table.set(key, record.value, sort_key=b"later " + record.sort_key)
        table.delete(key, sort_key=record.sort_key)
    assert seen == numbers
