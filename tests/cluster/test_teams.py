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


@pytest.mark.long
def test_admin_port_shows_a_shared_table_only_to_a_reader_of_all_tables(cluster):
    key, _ = add_user(cluster)
    context = ssl.create_default_context(cadata=b"".join(read_ca(cluster.secure)))
    headers = {"Authorization": b"Basic " + b64encode(f"shop.1:{key}".encode())}

    def status():
        with closing(HTTPSConnection(str(cluster.processes["a"].admin), context=context)) as http:
            http.request("GET", f"/api/keys?table={DEAD_LETTERS}", headers=headers)
            return http.getresponse().status

    with cluster.connect() as admin:
        admin.create_table(DEAD_LETTERS, resolution="atomic")
        assert status() == 403
        admin.change_user("shop", "set", rights={"*": "read"})
        assert status() == 200
