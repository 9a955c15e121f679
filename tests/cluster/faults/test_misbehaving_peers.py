"""Checks that a node's memory stays bounded if peers never read or never finish their frames."""

import time

import pytest

from kvorum.wire.client_frames import DEFAULT, get_frame
from kvorum.wire.framing import pack_length
from kvorum.wire.messages import NODE_ROLES, Welcome
from tests.support.processes.cluster import running_cluster
from tests.support.processes.raw_client import RawClient, client_hello, member_hello
from tests.support.processes.resource_usage import peak_bytes, resident_bytes
from tests.support.waiting import wait_for

DEFAULT_TABLE_ID = b"default\0"


@pytest.mark.parametrize("at_once", [True, False], ids=["all at once", "bit by bit"])
def test_client_that_never_reads_is_disconnected(at_once: bool) -> None:
    config = {"client_output_bytes_max": 8 << 20, "unread_timeout_ms": 1000}
    with running_cluster(nodes=1, engine="memory", config=config) as cluster:
        node = cluster.processes["a"]
        with cluster.connect() as client:
            client.table("default").put("large", b"v" * 1_000_000)
        get = get_frame(1, 0, DEFAULT_TABLE_ID, b"large", b"", 1, DEFAULT)
        before = resident_bytes(node.pid)
        with RawClient(node.address) as raw_client:
            assert isinstance(raw_client.greet(client_hello()), Welcome)
            if at_once:
                raw_client.send(get * 5000)
            else:
                for _ in range(6):
                    raw_client.send(get)
                    time.sleep(0.05)
            wait_for("it is cut off", lambda: "client_cut_off" in node.log_tail())
            assert raw_client.is_cut_off()
        assert peak_bytes(node.pid) - before < 64 << 20
        assert (
            "does not read" in node.log_tail() or "more data than can be queued" in node.log_tail()
        )
        with cluster.connect() as client:
            assert client.table("default").get("large").value == b"v" * 1_000_000


def test_incomplete_frames_use_memory_only_for_the_received_bytes() -> None:
    """Each connection announces a frame of the maximum length, but sends only a
    small part of it.
    """
    with running_cluster(nodes=4, engine="memory", config={"value_bytes_max": 100_000}) as cluster:
        cluster.processes["d"].stop()
        node = cluster.processes["a"]
        hellos = [
            client_hello(),
            *(member_hello(cluster.topology, 4, 1, role) for role in NODE_ROLES),
        ]
        before = resident_bytes(node.pid)
        raw_clients = [RawClient(node.address) for _ in range(60)]
        try:
            for i, raw_client in enumerate(raw_clients):
                assert isinstance(raw_client.greet(hellos[i % len(hellos)]), Welcome)
                raw_client.send(pack_length(100_000 + (1 << 20)), bytes(20_000))
            with cluster.connect("a") as client:
                client.table("default").update("open", lambda values: b"value")
            assert resident_bytes(node.pid) - before < 16 << 20
        finally:
            for raw_client in raw_clients:
                raw_client.close()
