"""Tests for binding a node's listening sockets, which happens before its data is opened."""

import asyncio
import contextlib
import socket
import sys
from collections.abc import Iterator
from typing import cast

import pytest
from structlog.testing import capture_logs

from kvorum.cli.node.child_processes import free_ports, port_problem
from kvorum.client.net.addresses import Address
from kvorum.errors import InUse, NotNow, SettingsInvalid
from kvorum.model.cluster.topology import Member
from kvorum.server.net.listen import check_reachable, listen, stop_listening
from tests.support.requirements import requires

ELSEWHERE = "192.0.2.1"  # An address reserved for documentation, so no interface has it.


@contextlib.contextmanager
def listening(wanted: Address, node: str = "a") -> Iterator[list[socket.socket]]:
    with contextlib.ExitStack() as opened:
        yield [opened.enter_context(one) for one in listen(wanted, node)]


@pytest.fixture
def wanted() -> Address:
    """A loopback address with a free port."""
    return Address("127.0.0.1", free_ports(1)[0])


def name_hosts(monkeypatch: pytest.MonkeyPatch, *addresses: str) -> None:
    """Make every host name resolve to ``addresses``."""

    def look_up(host: str, port: int, **how: object) -> list[tuple[object, ...]]:
        families = [socket.AF_INET6 if ":" in one else socket.AF_INET for one in addresses]
        return [
            (family, socket.SOCK_STREAM, 6, "", (address, port))
            for family, address in zip(families, addresses, strict=True)
        ]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)


def test_only_one_of_two_nodes_that_start_together_gets_a_port(wanted: Address) -> None:
    with listening(wanted):
        with pytest.raises(InUse, match=f"port {wanted.port} on 127.0.0.1 is in use.*node b"):
            listen(wanted, "b")
        assert f"port {wanted.port} of 127.0.0.1" in port_problem("b", *wanted)


def test_who_has_come_by_the_end_is_not_cut_off(wanted: Address) -> None:
    with listening(wanted) as [one], contextlib.ExitStack() as opened:
        one.setblocking(False)  # Servers use non-blocking sockets.
        callers = [opened.enter_context(socket.create_connection(wanted)) for _ in range(3)]
        # The socket can stand in for a server, because only ``close`` is called on it.
        server = cast(asyncio.Server, one)
        waiting = [opened.enter_context(each) for each in stop_listening(server, one)]
        assert [each.getpeername() for each in waiting] == [each.getsockname() for each in callers]
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(wanted)


def test_one_that_comes_between_bind_and_listen_is_told(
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
def test_a_name_that_cannot_be_looked_up_is_no_wrong_setting(
    monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    def ask_in_vain(*asked: object, **how: object) -> None:
        raise socket.gaierror(error, "in vain")

    monkeypatch.setattr(socket, "getaddrinfo", ask_in_vain)
    with pytest.raises(NotNow, match="cannot listen on db-1:7401 yet: in vain"):
        listen(Address("db-1", 7401), "a")


def test_an_address_that_no_interface_has_yet_is_no_wrong_setting() -> None:
    with pytest.raises(NotNow, match=f"no interface of this machine has the address {ELSEWHERE}"):
        listen(Address(ELSEWHERE, 7401), "a")


@requires("linux")
def test_a_name_with_several_addresses_is_reached_at_each(
    wanted: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = wanted.port
    name_hosts(monkeypatch, "127.0.0.1", "127.0.0.2", ELSEWHERE, "127.0.0.1")
    with listening(Address("localhost", port)) as sockets:
        assert [one.getsockname() for one in sockets] == [("127.0.0.1", port), ("127.0.0.2", port)]


@requires("linux")
def test_a_port_that_another_program_has_at_one_address_leaves_the_others_free(
    wanted: Address, monkeypatch: pytest.MonkeyPatch
) -> None:
    name_hosts(monkeypatch, "127.0.0.2", "127.0.0.1")
    with listening(wanted, "a"):
        name_hosts(monkeypatch, "127.0.0.3", "127.0.0.1")
        with pytest.raises(InUse):
            listen(wanted, "b")
    name_hosts(monkeypatch, "127.0.0.3")
    with listening(wanted) as (one,):
        assert one.getsockname()[0] == "127.0.0.3"


@requires("linux")
def test_a_machine_s_own_name_that_means_loopback_is_warned_of(
    wanted: Address,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    name_hosts(monkeypatch, "127.0.1.1")
    port = wanted.port
    with capture_logs() as logs:
        for host in ("db-1", "localhost"):
            with listening(Address(host, port)):
                pass
    (warning,) = logs
    assert (warning["address"], warning["resolved"]) == (f"db-1:{port}", "127.0.1.1")
    assert "give db-1 its network address in /etc/hosts" in warning["advice"]


def test_who_connects_while_a_node_starts_waits_for_it(wanted: Address) -> None:
    with listening(wanted) as (one,), socket.create_connection(wanted, timeout=5) as early:
        early.sendall(b"hello")
        accepted, _ = one.accept()
        with accepted:
            assert accepted.recv(5) == b"hello"


def test_who_vanishes_without_a_word_is_found_out(wanted: Address) -> None:
    """Without keepalive, a client that lost power would occupy a connection slot forever."""
    with listening(wanted) as (one,), socket.create_connection(wanted, timeout=5):
        accepted, _ = one.accept()
        with accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            idle = socket.TCP_KEEPALIVE if sys.platform == "darwin" else socket.TCP_KEEPIDLE
            assert accepted.getsockopt(socket.IPPROTO_TCP, idle) == 60


def test_loopback_is_for_members_that_are_all_on_this_machine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    own, other = Member(1, "a", "localhost", 7401), Member(2, "b", "db-1", 7401)
    name_hosts(monkeypatch, "127.0.1.1")
    check_reachable([own, other])
    name_hosts(monkeypatch, ELSEWHERE)
    with pytest.raises(
        SettingsInvalid, match="reach node a at localhost:7401, but b is on another"
    ):
        check_reachable([own, other])
    check_reachable([other])
