"""A call that needs more than one second's worth of a rate limit is slowed down, not refused."""

import pytest

import kvorum
from kvorum.protocol.tables.rate_limiter import RateLimiter
from kvorum.testing import Cluster


@pytest.fixture
def client():
    with Cluster() as cluster:
        yield cluster.client()


def limited(client, resolution="lww", **limits):
    client.create_table("limited", resolution=resolution, limits=limits)
    return client.table("limited")


@pytest.mark.parametrize("resolution", ["siblings", "atomic"])
def test_bulk_calls_finish_at_the_pace_of_the_limit(client, resolution):
    table, began = limited(client, resolution, requests=20), client.runtime.now()
    values = {str(number): b"%d" % number for number in range(300)}
    table.set_many([("7", b"replaced"), *values.items()])
    assert [found.value for found in table.get_many(values)] == list(values.values())
    assert 5 < (client.runtime.now() - began) / 1_000_000 < 35


def test_range_and_keys_wait_for_the_debt_of_the_previous_page(client):
    table = limited(client)
    table.set_many({("k", str(number)): bytes(400_000) for number in range(8)})
    client.set_table("limited", limits={"bytes": 500_000})
    for _ in range(2):
        assert len(list(table.range("k"))) == 8
    client.set_table("limited", limits={"bytes": 0, "requests": 1})
    assert [list(table.keys()) for _ in range(5)] == [[b"k"]] * 5


def test_update_finishes_although_its_read_uses_up_the_limit(client):
    table = limited(client, "atomic", requests=1)
    assert table.update("k", lambda _: b"new").value == b"new"


def test_throttled_put_is_not_resent_over_a_later_put_of_its_key(client, monkeypatch):
    table = limited(client, requests=1000)
    refusals = iter([kvorum.Throttled("over the limit", 1)])
    monkeypatch.setattr(RateLimiter, "count", lambda *_: next(refusals, None))
    blind = [("k", b"first", None), ("k", b"second", None)]
    first, _ = table.put_many(blind, return_exceptions=True)
    assert isinstance(first, kvorum.Throttled)
    assert table.get("k").value == b"second"


def test_bulk_call_gives_up_soon_if_nothing_gets_through(client, monkeypatch):
    table, began = limited(client, requests=1), client.runtime.now()
    monkeypatch.setattr(RateLimiter, "count", lambda *_: kvorum.Throttled("over the limit", 1))
    results = table.get_many(map(str, range(500)), return_exceptions=True)
    assert [type(result) for result in results] == [kvorum.Throttled] * 500
    assert client.runtime.now() - began < 2_000_000


def test_follower_reads_at_the_pace_of_the_limit_with_few_refusals(client):
    table = limited(client)
    table.set_many({str(number): b"v" for number in range(250)})
    client.set_table("limited", limits={"requests": 5})
    assert len(list(table.follow("copy", timeout_seconds=5))) == 250
    assert sum(status.counters["throttled"] for status in client.statuses().values()) < 1000
