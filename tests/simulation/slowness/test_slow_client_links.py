"""Tests on virtual time that a client's data crosses a slow link once."""

import pytest

import kvorum
from kvorum.client.core.transfers import Transfers
from kvorum.client.core.upload_meter import UploadMeter
from kvorum.client.ops.requests import make_get, make_put
from kvorum.simulator.runtime.bottleneck import Bottleneck
from kvorum.testing import Cluster
from tests.support.slow_links import CLIENTS, SlowLink, WastedBandwidth, random_values


@pytest.fixture
def cluster():
    with Cluster() as running:
        yield running


def new_table(cluster, resolution="lww", **options):
    client = cluster.client(**options)
    client.create_table("t", resolution=resolution)
    return client.table("t")


@pytest.mark.parametrize(
    ("mbit", "count", "size"), [(20, 200, 50_000), (2, 150, 5_000), (1, 4, 700_000)]
)
def test_bulk_write_is_sent_once(cluster, mbit, count, size):
    table, values = new_table(cluster), random_values(count, size)
    link = SlowLink(cluster, mbit)
    table.set_many(values)
    link.check(values)


@pytest.mark.parametrize(("mbit", "size"), [(1, 20_000), (1, 900_000), (2, 300_000), (50, 900_000)])
@pytest.mark.parametrize("resolution", ["lww", "atomic"])
def test_large_write_is_sent_once(cluster, mbit, size, resolution):
    table, values = new_table(cluster, resolution), random_values(4, size)
    link = SlowLink(cluster, mbit)
    for key, value in values.items():
        table.set(key, value)
    link.check(values)


@pytest.mark.parametrize("frozen", "abc")
def test_large_write_that_leaves_a_frozen_node_does_not_replace_a_later_write(cluster, frozen):
    table = new_table(cluster)
    table.set_many(random_values(20, 1))
    SlowLink(cluster, 20)
    cluster.pause(frozen, at_once=True)
    table.set("key", bytes(50_000))
    cluster.client("b" if frozen == "a" else "a").table("t").set("key", b"later")
    cluster.start(frozen)
    assert table.get("key", r=3).value == b"later"


@pytest.mark.parametrize(
    ("mbit", "size"), [(1, 700_000), (2, 50_000), (20, 900_000), (1000, 900_000)]
)
@pytest.mark.parametrize("is_bulk", [False, True])
def test_large_value_is_received_once(cluster, mbit, size, is_bulk):
    table, values = new_table(cluster), random_values(4, size)
    table.set_many(random_values(100, 1) | values)
    link = SlowLink(cluster, mbit)
    found = table.get_many(list(values)) if is_bulk else [table.get(key) for key in values]
    assert [one.value for one in found] == list(values.values())
    link.check(values)


def test_long_upload_may_use_its_whole_timeout(cluster):
    table, values = new_table(cluster, "siblings", timeout_seconds=15), random_values(1, 700_000)
    link = SlowLink(cluster, 0.5)
    table.set(*next(iter(values.items())))
    link.check(values)


def test_single_request_ends_at_its_timeout_although_it_advances(cluster):
    table = new_table(cluster, timeout_seconds=2)
    table.set("key", bytes(700_000))
    SlowLink(cluster, 1)
    began = cluster.now
    with pytest.raises(kvorum.NoNodeReachable, match="timeout_seconds"):
        table.get("key")
    assert cluster.now - began == pytest.approx(2_000_000, rel=0.01)


def test_bulk_call_times_out_when_its_transfer_stops(cluster):
    table, world = new_table(cluster, timeout_seconds=2), cluster._world
    SlowLink(cluster, 2)
    began = cluster.now
    for machine in world.machines.values():
        world.schedule.after(3_000_000, machine.pause)
    with pytest.raises(kvorum.OutcomeUnknown):
        table.set_many(random_values(40, 50_000))
    assert 3_000_000 < cluster.now - began < 8_000_000


def run_at_once(cluster, puts):
    runtime = cluster.client().runtime
    call = runtime.new_call()
    runtime.submit(puts, call)
    runtime.wait(call, puts)


def test_writes_that_exceed_the_link_are_refused_without_being_sent(cluster):
    new_table(cluster)
    link = SlowLink(cluster, 2)
    puts = [make_put("t", *item) for item in random_values(100, 50_000).items()]
    run_at_once(cluster, puts)
    assert {type(put.error) for put in puts if put.error} == {kvorum.Overloaded}
    written = {put.partition_key: put.value for put in puts if not put.error}
    assert len(written) >= 35
    link.check(written)


def test_small_write_does_not_overtake_a_write_of_its_key_that_waits_for_the_link(cluster):
    table, values = new_table(cluster), random_values(8, 300_000)
    SlowLink(cluster, 5)
    items = [*values.items(), *[(key, b"later") for key in values]]
    run_at_once(cluster, [make_put("t", *item) for item in items])
    assert {table.get(key).value for key in values} == {b"later"}


@pytest.mark.parametrize("frozen", "abc")
@pytest.mark.parametrize("is_write", [False, True])
def test_small_request_leaves_a_frozen_node_promptly_after_a_slow_transfer(
    cluster, frozen, is_write
):
    table = new_table(cluster)
    table.set_many(random_values(20, 1))  # This opens the connections to all nodes.
    SlowLink(cluster, 20)
    table.set("key", bytes(900_000))
    table.get("key")
    table.set("key", b"small")
    cluster.pause(frozen, at_once=True)
    request = make_put("t", "key", b"small") if is_write else make_get("t", "key", b"", None, None)
    table._runtime.run(request)
    assert request.sent_at - request.submitted_at <= 120_000


@pytest.mark.parametrize("is_write", [False, True])
def test_small_requests_avoid_the_only_node_with_a_slow_upload(cluster, is_write):
    table, values = new_table(cluster), random_values(20, 200_000)
    table.set_many(values)  # The client measures a fast link, so it will send all values at once.
    world, runtime = cluster._world, table._runtime
    world.network.route_through(Bottleneck(world.schedule, 2_000_000), CLIENTS, [1])
    uploads, call = [make_put("t", *item) for item in values.items()], runtime.new_call()
    runtime.submit(uploads, call)
    cluster.sleep(0.2)
    began = cluster.now
    for key in map(str, range(20)):
        runtime.run(make_put("t", key, b"x") if is_write else make_get("t", key, b"", None, None))
    assert cluster.now - began < 200_000
    assert not all(put.done for put in uploads)
    runtime.wait(call, uploads)
    assert not any(put.error for put in uploads)


def test_check_catches_a_client_that_ignores_progress(cluster, monkeypatch):
    monkeypatch.setattr(Transfers, "explained_until", lambda *arguments: 0)
    with pytest.raises(WastedBandwidth):
        test_large_value_is_received_once(cluster, 20, 900_000, False)


def test_check_catches_a_deadline_that_ignores_the_upload(cluster, monkeypatch):
    monkeypatch.setattr(UploadMeter, "allowed_us", lambda *arguments: 0)
    with pytest.raises(WastedBandwidth):
        test_large_write_is_sent_once(cluster, 2, 300_000, "lww")
