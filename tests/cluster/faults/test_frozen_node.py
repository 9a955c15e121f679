"""Writes that were abandoned in the sockets of a frozen node do not replace later writes."""

import os
import socket
import subprocess
import sys
import time
from contextlib import closing
from http.client import HTTPConnection
from random import Random

import pytest

from tests.support.processes.cluster import ON_DISK, shared_cluster

KEYS = int(os.environ.get("KVORUM_IMPORTED_KEYS", "3000"))


@pytest.fixture(scope="module")
def nodes():
    with shared_cluster(ON_DISK, http=True) as cluster:
        with cluster.connect(timeout_seconds=60) as client:
            for resolution in ("siblings", "lww"):
                client.create_table(resolution, resolution=resolution)
        yield cluster


@pytest.mark.parametrize("table", ["siblings", "lww"])
def test_import_keeps_the_last_row_of_each_key_while_nodes_freeze(nodes, table, tmp_path):
    file, random, keys = tmp_path / "rows.csv", Random(1), [f"k{n}" for n in range(KEYS)]
    file.write_text("key,value\n" + "".join(f"{key},{row}\n" for row in "123" for key in keys))
    command = [sys.executable, "-m", "kvorum", "import", str(file), "--table", table]
    with subprocess.Popen([*command, "--nodes", ",".join(nodes.addresses)]) as importer:
        while importer.poll() is None:
            time.sleep(random.uniform(0.2, 0.6))
            node = nodes.processes[random.choice("abc")]
            node.pause()
            try:
                time.sleep(random.uniform(0.1, 2))
            finally:
                node.resume()
    assert importer.returncode == 0
    nodes.restore_all_nodes()
    with nodes.connect(timeout_seconds=60) as client:
        assert {found.values for found in client.table(table).get_many(keys, r=3)} == {(b"3",)}


@pytest.mark.parametrize("table", ["siblings", "lww"])
def test_http_put_with_an_id_does_not_run_again_when_its_node_resumes(nodes, table):
    def put(node, value, headers):
        connection = HTTPConnection(nodes.http_url(node).removeprefix("http://"), timeout=60)
        connection.request("PUT", f"/tables/{table}/keys/http?replace=true", value, headers)
        return connection

    def status_of(connection):
        with closing(connection):
            return connection.getresponse().status

    put_id = {"X-Kvorum-Put-Id": f"{time.time_ns() // 10**6}-{os.urandom(16).hex()}"}
    nodes.processes["a"].pause()
    try:
        abandoned = put("a", b"first", put_id)
        assert status_of(put("b", b"first", put_id)) < 300
        assert status_of(put("b", b"second", {})) < 300
    finally:
        nodes.processes["a"].resume()
    status_of(abandoned)
    with nodes.connect(timeout_seconds=60) as client:
        assert client.table(table).get("http", r=3).values == (b"second",)


@pytest.mark.parametrize("size", [10, 200_000])
def test_resumed_node_runs_only_the_http_puts_whose_clients_still_wait(nodes, size):
    value, connections = bytes(size), {}
    nodes.processes["a"].pause()
    try:
        for state in ("closed", "half-closed", "open"):
            connection = HTTPConnection(nodes.http_url("a").removeprefix("http://"), timeout=60)
            connection.connect()
            connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * size)
            connection.request("PUT", f"/tables/siblings/keys/{state}{size}", value)
            connections[state] = connection
        connections.pop("closed").close()
        connections["half-closed"].sock.shutdown(socket.SHUT_WR)
        time.sleep(1)
    finally:
        nodes.processes["a"].resume()
    for connection in connections.values():
        with closing(connection):
            assert connection.getresponse().status < 300
    time.sleep(1)
    with nodes.connect(timeout_seconds=60) as client:
        keys = [f"{state}{size}" for state in ("closed", *connections)]
        results = client.table("siblings").get_many(keys, r=3)
        assert [bool(found) for found in results] == [False, True, True]
