"""``items`` and ``records`` read pages of records, and fall back to gets where they must."""

import asyncio
from collections import Counter
from collections.abc import Iterator

import pytest

import kvorum
from kvorum.base.thresholds import RECORD_PAGE_BYTES
from kvorum.cli.data.export import _json_lines, record_line
from kvorum.client import record_listing
from kvorum.client.record_listing import HELD_PAGES_MAX, PARALLEL_PAGES, RecordWalk
from kvorum.client.telemetry.operation_names import operation_name
from kvorum.features.listing import record_pages
from kvorum.testing import Cluster
from kvorum.wire.messages.record_pages import RecordPageQuery
from tests.support.older_nodes import withdraw_support

VALUES = {b"key-%d" % number: b"value-%d" % number for number in range(200)}


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RECORD_PAGE_BYTES, "value", 2000)
    monkeypatch.setattr(record_pages, "ROWS_MAX", 4)
    monkeypatch.setattr("kvorum.client.listing.PAGE_KEYS", 25)


@pytest.fixture
def rounds(monkeypatch: pytest.MonkeyPatch) -> list[Counter[str]]:
    """The number of requests of each kind in each round of the test's listings."""
    counted: list[Counter[str]] = []
    next_requests = RecordWalk.next_requests

    def count(walk, routes):
        batch = next_requests(walk, routes)
        assert len(walk._planner._held) <= HELD_PAGES_MAX
        counted.append(Counter(map(operation_name, batch)))
        return batch

    monkeypatch.setattr(RecordWalk, "next_requests", count)
    return counted


def total(rounds: list[Counter[str]]) -> Counter[str]:
    return sum(rounds, Counter())


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        cluster.client().table("default").put_many(VALUES, w=3)
        yield cluster


def values_of(items) -> dict[bytes, bytes]:
    pairs = [(key, found.value) for key, found in items]
    assert len(pairs) == len(dict(pairs))
    return dict(pairs)


def test_listing_reads_pages_from_all_nodes_in_parallel_and_in_key_order(cluster, rounds):
    table = cluster.client().table("default")
    items = list(table.items())
    assert values_of(items) == VALUES
    assert [key for key, _ in items] == list(table.keys())
    assert set(total(rounds)) == {"record_page"}
    assert max(each["record_page"] for each in rounds) == PARALLEL_PAGES
    assert len({found.coordinator for _, found in items}) == 3


def test_export_requests_the_next_pages_before_it_writes_the_previous_ones(cluster):
    client = cluster.client()
    lines = _json_lines(client, "default", b"")
    first = next(lines)
    assert not client.runtime.session().is_idle()
    cluster.sleep(60)  # The output is blocked for longer than the client's timeout.
    assert [first, *lines] == list(map(record_line, client.table("default").records()))


def test_asyncio_client_reads_pages(cluster, rounds):
    async def read():
        async with kvorum.aconnect() as client:
            return [item async for item in client.table("default").items(prefix="key-1")]

    expected = {key: value for key, value in VALUES.items() if key.startswith(b"key-1")}
    assert values_of(asyncio.run(read())) == expected
    assert set(total(rounds)) == {"record_page"}


@pytest.mark.parametrize("kind", ["siblings", "lww", "atomic", "set", "map", "counter"])
def test_page_returns_what_a_get_returns(cluster, rounds, kind):
    client = cluster.client()
    client.create_table(kind, resolution=kind)
    table = client.table(kind)
    for key in ("plain", ("sorted", "1"), "deleted"):
        name, sort_key = key if isinstance(key, tuple) else (key, "")
        for number in (1, 2):
            if kind == "set":
                client.sets(kind)[key].add(str(number))
            elif kind == "map":
                client.maps(kind)[key].update({str(number): number})
            elif kind == "counter":
                client.counters(kind)[key].add(number)
            else:
                table.put(
                    name, b"%d" % number, context=None, sort_key=sort_key, content_type="text/plain"
                )
    # A single element must not be mistaken for a plain value.
    if kind == "set":
        client.sets(kind)["z"].add("1")
    elif kind == "map":
        client.maps(kind)["z"].update(a=1)
    table.delete("deleted")
    expected = [(b"plain", b""), (b"sorted", b"1")] + [(b"z", b"")] * (kind in ("set", "map"))
    if kind in ("siblings", "lww", "atomic"):
        table.put("expired", b"", ttl_seconds=1)
        table.put("expiring", b"", ttl_seconds=1000)
        table.put("bare", b"\xff", sort_key="1")
        expected[:0] = [(b"bare", b"1"), (b"expiring", b"")]
    cluster.sleep(3)
    records = sorted(table.records(), key=lambda record: record.key)
    assert set(total(rounds)) == {"record_page"}
    assert [record[:2] for record in records] == expected
    for key, sort_key, found in records:
        got = table.get(key, sort_key=sort_key)
        for name in ("siblings", "context", "resolution", "known", "may_miss_acknowledged"):
            assert getattr(found, name) == getattr(got, name)
    assert b"sorted" not in dict(table.items())
    assert list(_json_lines(client, kind, b"")) == list(map(record_line, table.records()))


@pytest.mark.parametrize("options", [{"r": 4}, {"r": 0}, {"sloppy": "yes"}])
def test_invalid_read_option_is_refused(cluster, options):
    with pytest.raises((kvorum.BadRequest, TypeError)):
        list(cluster.client().table("default").items(**options))


def test_client_lists_keys_if_no_node_serves_record_pages(cluster, rounds):
    client = cluster.client()
    table = client.table("default")
    table.get_many(VALUES)  # Connect to all nodes.
    items = table.items()
    first = next(items)
    withdraw_support(client, RecordPageQuery)
    rounds.clear()
    assert values_of([first, *items]) == VALUES
    assert set(total(rounds)) == {"keys", "get"}


def test_listing_continues_after_a_failed_page_without_gaps_or_repeats(
    cluster, rounds, monkeypatch
):
    deliver, pages = record_pages.RecordPages._deliver, iter(range(1000))

    def decline_some(feature, page):
        (deliver if next(pages) % 4 else record_pages.RecordPages._decline)(feature, page)

    monkeypatch.setattr(record_pages.RecordPages, "_deliver", decline_some)
    table = cluster.client().table("default")
    assert [key for key, _ in table.items()] == list(table.keys())
    assert 0 < total(rounds)["get"] < len(VALUES)


def test_large_values_are_read_with_few_gets_at_a_time(cluster, rounds, monkeypatch):
    monkeypatch.setattr(record_listing, "READ_FIRST_COUNT", 2)
    monkeypatch.setattr(record_listing, "READ_BYTES", 250_000)
    client = cluster.client()
    client.create_table("large")
    values = {b"%d" % number: bytes(100_000 if number % 2 else 1) for number in range(16)}
    client.table("large").put_many(values, w=3)
    assert values_of(client.table("large").items()) == values
    assert total(rounds)["get"] == 8
    assert max(each["get"] for each in rounds) == 2


def test_listing_fails_if_the_table_is_dropped_and_recreated(cluster):
    client = cluster.client()
    client.create_table("short-lived")
    client.table("short-lived").put_many(list(VALUES.items())[:50])
    items = client.table("short-lived").items()
    next(items)
    client.drop_table("short-lived")
    client.create_table("short-lived")
    with pytest.raises(kvorum.UnknownTable):
        list(items)


@pytest.mark.parametrize("limits", [{"requests": 1}, {"bytes": 1000}])
@pytest.mark.parametrize("has_pages", [True, False])
def test_listing_waits_for_a_rate_limit(cluster, monkeypatch, limits, has_pages):
    monkeypatch.setattr(record_listing, "_may_request_pages", lambda routes: has_pages)
    client, name = cluster.client(), f"limited-{next(iter(limits))}-{has_pages}"
    values = dict(list(VALUES.items())[: 60 if has_pages else 25])
    client.create_table(name)
    client.table(name).put_many(values, w=3)
    client.set_table(name, limits=limits)

    def throttled() -> int:
        return sum(client.status(node).counters["throttled"] for node in "abc")

    before = throttled()
    assert values_of(client.table(name).items()) == values
    assert throttled() > before


def test_listing_raises_throttled_if_waiting_does_not_help(cluster, monkeypatch):
    client = cluster.client()
    throttled = kvorum.Throttled("over the limit", 1)
    monkeypatch.setattr(
        "kvorum.protocol.tables.rate_limiter.RateLimiter.count", lambda *_: throttled
    )
    client.create_table("exhausted", limits={"requests": 1})
    with pytest.raises(kvorum.Throttled):
        list(client.table("exhausted").items())
