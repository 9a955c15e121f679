"""Tests for binding a node's listening sockets, which happens before its data is opened."""

import asyncio
import contextlib
import socket
import sys
from collections.abc import Iterator
from typing import cast

import pytest
from structlog.testing import capture_logs

from kvorum.client.net.addresses import Address
from kvorum.errors import InUse, NotNow, SettingsInvalid
from kvorum.local.child_processes import free_ports, port_problem
from kvorum.model.cluster.topology import Member
from kvorum.server.net.listen import check_reachable, listen, stop_listening
from tests.support.requirements import requires

NON_LOCAL_ADDRESS = "192.0.2.1"  # An address reserved for documentation, so no interface has it.


@contextlib.contextmanager
def listening(wanted: Address, node: str = "a") -> Iterator[list[socket.socket]]:
    with contextlib.ExitStack() as opened:
        yield [opened.enter_context(listener) for listener in listen(wanted, node)]


@pytest.fixture
def wanted() -> Address:
    """A loopback address with a free port."""
    return Address("127.0.0.1", free_ports(1)[0])


def resolve_all_names_to(monkeypatch: pytest.MonkeyPatch, *addresses: str) -> None:
    """Make every host name resolve to ``addresses``."""

    def look_up(host: str, port: int, **kwargs: object) -> list[tuple[object, ...]]:
        families = [
            socket.AF_INET6 if ":" in host_address else socket.AF_INET for host_address in addresses
        ]
        return [
            (family, socket.SOCK_STREAM, 6, "", (address, port))
            for family, address in zip(families, addresses, strict=True)
        ]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)


def test_second_node_cannot_listen_on_same_port(wanted: Address) -> None:
    with listening(wanted):
        with pytest.raises(InUse, match=f"port {wanted.port} on 127.0.0.1 is in use.*node b"):
            listen(wanted, "b")
        assert f"port {wanted.port} of 127.0.0.1" in str(port_problem("b", *wanted))


def test_node_accepts_the_connections_in_its_backlog_before_it_stops_listening(
    wanted: Address,
) -> None:
    with listening(wanted) as [listener], contextlib.ExitStack() as opened:
        listener.setblocking(False)  # Servers use non-blocking sockets.
        callers = [opened.enter_context(socket.create_connection(wanted)) for _ in range(3)]
        # The socket can stand in for a server, because only ``close`` is called on it.
        server = cast(asyncio.Server, listener)
        waiting = [
            opened.enter_context(connection) for connection in stop_listening(server, listener)
        ]
        assert [connection.getpeername() for connection in waiting] == [
            connection.getsockname() for connection in callers
        ]
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(wanted)


def test_port_taken_between_bind_and_listen_is_reported_as_in_use(
    wanted: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(wanted)
        bind = socket.socket.bind

        def bind_and_be_late(ours: socket.socket, address: tuple[str, int]) -> None:
            bind(ours, address)
            other.listen()

        monkeypatch.setattr(socket.socket, "bind", bind_and_be_late)
        with pytest.raises(InUse, match=f"port {wanted.port}"):
            listen(wanted, "a")


@pytest.mark.parametrize("error", [socket.EAI_AGAIN, socket.EAI_NONAME])
def test_dns_failure_is_a_transient_error(monkeypatch: pytest.MonkeyPatch, error: int) -> None:
    def failing_lookup(*args: object, **kwargs: object) -> None:
        raise socket.gaierror(error, "in vain")

    monkeypatch.setattr(socket, "getaddrinfo", failing_lookup)
    with pytest.raises(NotNow, match="cannot listen on db-1:7401 yet: in vain"):
        listen(Address("db-1", 7401), "a")


def test_address_missing_from_all_interfaces_is_a_transient_error() -> None:
    with pytest.raises(NotNow, match=f"no interface .* {NON_LOCAL_ADDRESS}"):
        listen(Address(NON_LOCAL_ADDRESS, 7401), "a")


@requires("linux")
def test_node_listens_on_every_local_address_of_its_host_name(
    wanted: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = wanted.port
    resolve_all_names_to(monkeypatch, "127.0.0.1", "127.0.0.2", NON_LOCAL_ADDRESS, "127.0.0.1")
    with listening(Address("localhost", port)) as sockets:
        assert [listener.getsockname() for listener in sockets] == [
            ("127.0.0.1", port),
            ("127.0.0.2", port),
        ]


@requires("linux")
def test_failed_listen_releases_addresses_already_bound(
    wanted: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    resolve_all_names_to(monkeypatch, "127.0.0.2", "127.0.0.1")
    with listening(wanted, "a"):
        resolve_all_names_to(monkeypatch, "127.0.0.3", "127.0.0.1")
        with pytest.raises(InUse):
            listen(wanted, "b")
    resolve_all_names_to(monkeypatch, "127.0.0.3")
    with listening(wanted) as (listener,):
        assert listener.getsockname()[0] == "127.0.0.3"


@requires("linux")
def test_host_name_that_resolves_to_loopback_logs_warning(
    wanted: Address,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    resolve_all_names_to(monkeypatch, "127.0.1.1")
    port = wanted.port
    with capture_logs() as logs:
        for host in ("db-1", "localhost"):
            with listening(Address(host, port)):
                pass
    (warning,) = logs
    assert (warning["address"], warning["resolved"]) == (f"db-1:{port}", "127.0.1.1")
    assert "give db-1 its network address in /etc/hosts" in warning["advice"]


def test_connection_made_during_startup_waits_in_backlog(wanted: Address) -> None:
    with listening(wanted) as (listener,), socket.create_connection(wanted, timeout=5) as early:
        early.sendall(b"hello")
        accepted, _ = listener.accept()
        with accepted:
            assert accepted.recv(5) == b"hello"


def test_accepted_sockets_use_tcp_keepalive(wanted: Address) -> None:
    """Without keepalive, a client that lost power would occupy a connection slot forever."""
    with listening(wanted) as (listener,), socket.create_connection(wanted, timeout=5):
        accepted, _ = listener.accept()
        with accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            idle = socket.TCP_KEEPALIVE if sys.platform == "darwin" else socket.TCP_KEEPIDLE
            assert accepted.getsockopt(socket.IPPROTO_TCP, idle) == 60


def test_loopback_address_is_rejected_if_another_member_is_remote(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own, other = Member(1, "a", "localhost", 7401), Member(2, "b", "db-1", 7401)
    resolve_all_names_to(monkeypatch, "127.0.1.1")
    check_reachable([own, other])
    resolve_all_names_to(monkeypatch, NON_LOCAL_ADDRESS)
    with pytest.raises(SettingsInvalid, match=r"node a at localhost:7401.* b .*another"):
        check_reachable([own, other])
    check_reachable([other])
