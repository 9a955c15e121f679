"""Limited users and the shared tables on a secure node, with real clients and the admin port."""

import asyncio
import ssl
from base64 import b64encode
from contextlib import closing
from http.client import HTTPSConnection

import pytest

import kvorum
from kvorum.cli.cluster.certificates import make_file
from kvorum.client.net.credentials import format_connection_url, read_ca
from kvorum.model.tables import CONSUMERS, DEAD_LETTERS, LEASES
from kvorum.triggers.api import run_trigger
from tests.support.processes.cluster import running_cluster

VALUES = {("k", f"{number:03}"): b"v" for number in range(300)}


@pytest.fixture
def cluster(tmp_path):
    make_file(file := str(tmp_path / "cluster.pem"))
    with running_cluster(1, partitions=4, secure=file, admin=True) as running:
        yield running


def add_user(cluster, **limits):
    """Return the key and the connection URL of a user with the rights of a trigger on orders."""
    rights = dict.fromkeys(("orders", CONSUMERS, LEASES, DEAD_LETTERS), "write")
    with cluster.connect() as admin:
        key = admin.change_user("shop", "add", rights=rights, limits=limits).key
    ca = b"".join(read_ca(cluster.secure))
    return key, format_connection_url(cluster.addresses[0], ca, "shop.1", key)


@pytest.mark.long
@pytest.mark.parametrize("resolution", ["atomic", "lww"])
def test_bulk_calls_and_a_trigger_finish_under_a_limit_on_work(cluster, resolution):
    _, url = add_user(cluster, work=250)

    async def read():
        async with kvorum.aconnect(url) as client:
            return await client.table("orders").get_many(VALUES)

    with cluster.connect() as admin, kvorum.connect(url) as client:
        admin.create_table("orders", resolution=resolution)
        orders, delivered = client.table("orders"), []
        orders.set_many(VALUES)
        assert [len(list(orders.range("k"))) for _ in range(2)] == [len(VALUES)] * 2
        assert [found.value for found in asyncio.run(read())] == list(VALUES.values())
        run_trigger(orders, "copy", delivered.append, until_idle=True)
        assert len({change.sort_key for change in delivered}) == len(VALUES)


def browse(cluster, key, target):
    """Return the status and the body of a response of the admin port to the user shop."""
    context = ssl.create_default_context(cadata=b"".join(read_ca(cluster.secure)))
    headers = {"Authorization": b"Basic " + b64encode(f"shop.1:{key}".encode())}
    with closing(HTTPSConnection(str(cluster.processes["a"].admin), context=context)) as http:
        http.request("GET", target, headers=headers)
        response = http.getresponse()
        return response.status, response.read()


@pytest.mark.long
def test_admin_port_shows_a_user_only_its_own_records_in_a_shared_table(cluster):
    key, _ = add_user(cluster)
    with cluster.connect() as admin:
        admin.create_table(DEAD_LETTERS)
        admin.table(DEAD_LETTERS).set_many({"orders/mail": b"v", "salaries/mail": b"v"})
    status, body = browse(cluster, key, f"/api/keys?table={DEAD_LETTERS}")
    assert (status, b"orders/mail" in body, b"salaries" in body) == (200, True, False)
    assert browse(cluster, key, f"/api/key?table={DEAD_LETTERS}&key=salaries/mail")[0] == 403


@pytest.mark.long
@pytest.mark.parametrize("limit", [{"bytes": 1000}, {"work": 5}])
def test_records_that_a_user_reads_on_the_admin_port_count_against_its_limit(cluster, limit):
    key, _ = add_user(cluster, **limit)
    with cluster.connect() as admin:
        admin.create_table("orders")
        admin.table("orders").set("k", bytes(250_000))  # Reading this uses up more than 10 s.
    assert [browse(cluster, key, "/api/key?table=orders&key=k")[0] for _ in range(2)] == [200, 429]
