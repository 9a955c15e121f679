"""Simultaneous changes of a table's settings take effect one after another."""

from functools import partial

import pytest

from kvorum.testing import Cluster
from tests.support.simultaneous_calls import call_together

WORKERS = 20


@pytest.fixture(
    params=[
        pytest.param((), id="one region"),
        pytest.param(("eu", "us"), id="two regions", marks=pytest.mark.long),
    ]
)
def clients(request):
    """One client for each node, in one region or in two."""
    with Cluster(regions=request.param) as cluster:
        clients = [cluster.client(node) for node in ("abcdef" if request.param else "abc")]
        for client in clients:
            client.ping()
        yield clients


def options_on_each_node(clients):
    return [client.create_table("t", resolution="lww").options for client in clients]


def test_simultaneous_changes_of_different_settings_all_take_effect(clients):
    clients[0].create_table("t", resolution="lww")
    for number in range(1, 6):
        wanted = {"ttl_seconds": number, "max_siblings": number, "max_record_bytes": 2000 + number}
        call_together(
            [
                partial(client.set_table, "t", **{name: value})
                for client, (name, value) in zip(
                    [*clients[:2], clients[-1]], wanted.items(), strict=True
                )
            ]
        )
        assert all(wanted.items() <= options.items() for options in options_on_each_node(clients))


@pytest.mark.long
def test_starting_workers_do_not_undo_an_operators_change(clients):
    def start(client):
        client.create_table("t", resolution="lww")
        client.set_table("t", ttl_seconds=300)
        client.table("t").set("key", b"value")
        assert client.table("t").get("key").expires_at is not None

    workers = [partial(start, clients[number % len(clients)]) for number in range(WORKERS)]
    call_together(workers)
    for number, operator in enumerate(clients[:3], start=1):
        call_together([*workers, partial(operator.set_table, "t", max_siblings=number)])
        for options in options_on_each_node(clients):
            assert (options["ttl_seconds"], options["max_siblings"]) == (300, number)


def test_simultaneous_changes_of_one_setting_all_succeed_and_one_value_remains(clients):
    clients[0].create_table("t", resolution="lww")
    values = range(1, WORKERS + 1)
    tables = call_together(
        [partial(clients[n % len(clients)].set_table, "t", ttl_seconds=n) for n in values]
    )
    assert [table.ttl_seconds for table in tables] == list(values)
    (remaining,) = {options["ttl_seconds"] for options in options_on_each_node(clients)}
    assert remaining in values
