"""A rolling restart and a frozen node behind a real HAProxy, with clients that never retry."""

import ssl
import threading
from base64 import b64encode
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, chdir, closing, suppress
from http.client import HTTPConnection, HTTPSConnection

import pytest

from kvorum.client.net.credentials import pem_of, read_connection_config
from kvorum.server.tls.certificates import new_cluster
from tests.support.command_line import kvorum
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.processes.haproxy import haproxy
from tests.support.requirements import HAPROXY, NEWEST_HAPROXY, requires
from tests.support.waiting import wait_until

TABLES = ("siblings", "lww", "atomic")
BOTH_VERSIONS = pytest.mark.parametrize(
    "program",
    [
        pytest.param(HAPROXY, id="oldest", marks=requires("haproxy")),
        pytest.param(NEWEST_HAPROXY, id="newest", marks=requires("newest-haproxy")),
    ],
)


@pytest.mark.long
@BOTH_VERSIONS
def test_rolling_restart_causes_no_error_behind_haproxy(program, tmp_path):
    stopped, rounds, errors = threading.Event(), Counter(), []

    def write_and_read(port, number):
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            while not stopped.wait(0.02):
                path = f"/tables/{TABLES[number % 3]}/keys/{number}-{rounds[number]}"
                for method, body, expected in (("PUT", b"v", 204), ("GET", None, 200)):
                    connection.request(method, path, body)
                    response = connection.getresponse()
                    content = response.read()
                    if response.status != expected:
                        errors.append((method, path, response.status, content))
                rounds[number] += 1

    def wait_for_traffic():
        wanted = rounds.total() + 150
        wait_until(lambda: rounds.total() >= wanted, "the clients make no progress")

    def have_caught_up():
        with cluster.connect() as client:
            return not any(
                status.logs_behind or status.partitions_behind or status.partitions_not_ready
                for status in map(client.status, cluster.processes)
            )

    # With four nodes, some requests are forwarded to the node that is stopping.
    config = {"stop_drain_ms": 1000, "request_timeout_ms": 30_000}
    with running_cluster(4, ON_DISK, config, partitions=16, admin=True, http=True) as cluster:
        with cluster.connect() as client:
            for table in TABLES:
                client.create_table(table, resolution=table)
        with haproxy(program, cluster, tmp_path) as port, ThreadPoolExecutor(6) as pool:
            clients = [pool.submit(write_and_read, port, number) for number in range(6)]
            try:
                wait_for_traffic()
                for name, node in cluster.processes.items():
                    assert node.stop() == 0
                    cluster.start_again(name)
                    wait_until(have_caught_up, "the restarted node does not catch up")
                    wait_for_traffic()
            finally:
                stopped.set()
            for each in clients:
                each.result()
        assert not errors, "\n".join(map(str, errors))


@pytest.mark.long
@BOTH_VERSIONS
@pytest.mark.parametrize("fault", ["stop", "pause"])
def test_haproxy_with_tls_ends_the_requests_of_a_frozen_node_but_not_of_a_stopping_one(
    program, tmp_path, fault
):
    keys, file = new_cluster(), tmp_path / "cluster.pem"
    file.write_bytes(keys.encode())
    file.chmod(0o600)
    (tmp_path / "ca.pem").write_text(pem_of(keys.trusted))
    with chdir(tmp_path):
        assert kvorum("secure", "balancer", "--host", "127.0.0.1").code == 0
    trust = ssl.create_default_context(cadata=keys.trusted)
    login = read_connection_config("127.0.0.1", str(file))
    headers = {"Authorization": b"Basic " + b64encode(f"{login.user}:{login.key}".encode())}
    # The name that clients use is not in the nodes' certificates. A node on a loopback address
    # accepts no other host names than localhost, but it accepts any IP address.
    headers["Host"] = "192.0.2.1"

    with (
        running_cluster(
            3,
            "memory",
            {"stop_drain_ms": 6000},
            partitions=16,
            admin=True,
            http=True,
            secure=str(file),
        ) as cluster,
        haproxy(program, cluster, tmp_path, "3s" if fault == "pause" else "30s") as port,
        ExitStack() as connections,
    ):

        def send(method, query="", **more):
            connection = HTTPSConnection("127.0.0.1", port, timeout=60, context=trust)
            connections.enter_context(closing(connection))
            connection.request(method, f"/tables/default/keys/k{query}", None, headers | more)
            return connection

        assert send("PUT").getresponse().status == 204
        unchanged = {"If-None-Match": send("GET").getresponse().getheader("ETag")}
        # Each node gets one long poll, because HAProxy picks the node with the fewest requests.
        polls = [send("GET", "?wait=200", **unchanged) for _ in cluster.processes]
        assert send("GET").getresponse().status == 200
        try:
            if fault == "stop":
                assert cluster.processes["a"].stop() == 0
                assert send("PUT").getresponse().status == 204
                assert sorted(poll.getresponse().status for poll in polls) == [200, 200, 304]
            else:
                for node in cluster.processes.values():
                    node.pause()
                for poll in polls:
                    with suppress(ConnectionError):  # A timeout is not among these errors.
                        assert poll.getresponse().status >= 500
        finally:
            for name in cluster.processes:
                cluster.kill(name)
