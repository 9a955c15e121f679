"""Tests the log output and the shutdown behavior of ``kvorum serve``."""

import json
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError, OutcomeUnknown
from kvorum.local.child_processes import NodeProcess
from tests.support.command_line import kvorum
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.waiting import DEFAULT_TIMEOUT_SECONDS, wait_until

EXIT_BROKEN = 70


def log_events(node: NodeProcess) -> list[dict[str, Any]]:
    """Parse the node's log, in which every line must be a JSON document."""
    return [json.loads(line) for line in node.log.read_text().splitlines()]


def test_json_log_stays_valid_json_even_for_tracebacks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, internal_errors
) -> None:
    break_nodes(monkeypatch, tmp_path, "fail_on_two_keys")
    with running_cluster(nodes=1, options=("--log-json",)) as cluster:
        node = cluster.processes["a"]
        for key in ("key of a fault", "key of the end"):
            with cluster.connect(timeout_seconds=2.0) as client, pytest.raises(KvorumError):
                client.table("default").get(key)
        wait_until(lambda: not node.running, "the node is still running")
        assert node.exit_code == EXIT_BROKEN
        lines = log_events(node)
    assert lines[0]["event"] == "listening"
    assert {line["node"] for line in lines} == {"a"}
    by_name = {line["event"]: line for line in lines}
    assert "RuntimeError: a fault\nin two lines" in by_name["traceback"]["exception"]
    assert "unexpected_input" in by_name
    assert "RuntimeError" in internal_errors.take()
    assert "AssertionError" in by_name["broken_invariant"]["exception"]


@pytest.mark.pure
def test_serve_and_status_say_once_that_a_node_is_not_compiled(monkeypatch):
    with running_cluster(nodes=2, options=("--log-json",)) as cluster:
        monkeypatch.setenv("KVORUM_NODES", cluster.addresses[0])
        status = kvorum("status").out
        [event] = [e for e in log_events(cluster.processes["a"]) if e["event"] == "not_compiled"]
    assert "run `kvorum compile`" in event["advice"]
    assert "not compiled: a, b. " in status
    assert status.count("kvorum compile") == 1


def last_event(node: NodeProcess) -> dict[str, Any]:
    return log_events(node)[-1]


def refuses_connections(node: NodeProcess) -> bool:
    """Return whether the node refuses new connections, because it is stopping or has exited."""
    try:
        socket.create_connection((node.member.host, node.member.port), timeout=5.0).close()
    except (ConnectionRefusedError, ConnectionResetError):
        return True  # The connection is reset if the node stops listening at this very moment.
    return False


@contextmanager
def stopping_with_pending_put(stop_timeout_ms: int) -> Iterator[NodeProcess]:
    """Yield a node that got SIGTERM while a put was waiting. The caller must make
    it ignore acks.
    """
    config = {"stop_timeout_ms": stop_timeout_ms, "request_timeout_ms": 60_000}
    with (
        running_cluster(config=config, options=("--log-json",)) as cluster,
        cluster.connect("a", timeout_seconds=60.0) as watching,
        Client(cluster.addresses[0], only_given=True, timeout_seconds=60.0) as client,
    ):
        node = cluster.processes["a"]
        client.status("a")
        errors: list[KvorumError] = []

        def put() -> None:
            try:
                client.table("default").put("k", b"v")
            except KvorumError as error:
                errors.append(error)

        putting = threading.Thread(target=put)
        putting.start()
        wait_until(lambda: watching.status("a").counters["puts"] > 0, "no put is under way")
        node.signal(signal.SIGTERM)
        wait_until(lambda: refuses_connections(node), "the node still takes clients")
        yield node
        putting.join(DEFAULT_TIMEOUT_SECONDS)
        assert [type(error) for error in errors] == [OutcomeUnknown]


def test_ctrl_c_stops_a_node_cleanly_with_connections_open() -> None:
    options = ("--log-json",)
    with running_cluster(nodes=1, engine=ON_DISK, http=True, options=options) as cluster:
        node = cluster.processes["a"]
        assert node.http is not None
        with (
            socket.create_connection(node.http, timeout=10) as idle,
            socket.create_connection(node.http, timeout=10) as half,
        ):
            half.sendall(b"PUT /tables/default/keys/half HTTP/1.1\r\nHost: localhost\r\n")
            node.signal(signal.SIGINT)
            wait_until(lambda: not node.running, "the node is still running")
            assert idle.recv(1) == b""
        assert node.exit_code == 0
        stopped = last_event(node)
    assert (stopped["event"], stopped["clean"], stopped["reason"]) == ("stopped", True, "asked to")


def test_second_signal_aborts_a_graceful_shutdown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    break_nodes(monkeypatch, tmp_path, "ignore_acks")
    with stopping_with_pending_put(stop_timeout_ms=60_000) as node:
        assert node.running, "it waits for the put"
        node.signal(signal.SIGTERM)
        wait_until(lambda: not node.running, "the node is still running")
        assert node.exit_code == 130
        assert last_event(node)["event"] != "stopped"


def test_graceful_shutdown_waits_for_requests_only_until_the_stop_timeout(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    break_nodes(monkeypatch, tmp_path, "ignore_acks")
    with stopping_with_pending_put(stop_timeout_ms=500) as node:
        wait_until(lambda: not node.running, "the node is still running")
        assert node.exit_code == 0
        assert last_event(node)["event"] == "stopped"
