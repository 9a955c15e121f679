"""Both clients with the socket behavior of Windows, imitated on this system."""

import asyncio
import errno
import select
import selectors
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import kvorum
from kvorum.client.net.addresses import Address
from kvorum.client.net.sockets import Sockets
from tests.support.clients import CLIENTS, connected
from tests.support.fakes.fake_node import FakeNode
from tests.support.waiting import wait_until


class Winsock(socket.socket):
    def connect_ex(self, address):
        code = super().connect_ex(address)
        return errno.EWOULDBLOCK if code == errno.EINPROGRESS else code


def no_add_reader(*arguments):
    raise NotImplementedError


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    initialize = Sockets.__init__  # Only Linux has the direct mode.
    monkeypatch.setattr(selectors, "DefaultSelector", selectors.SelectSelector)
    monkeypatch.setattr(Sockets, "__init__", lambda instance, is_direct=False: initialize(instance))
    monkeypatch.setattr(socket, "socket", Winsock)
    monkeypatch.setattr(asyncio.SelectorEventLoop, "add_reader", no_add_reader)
    with FakeNode() as node:
        yield node


@pytest.mark.parametrize("kind", CLIENTS)
def test_client_handles_large_values_and_connection_failures_on_windows(node, kind):
    value = b"x" * (8 << 20)
    with connected(kind, f"localhost:{node.port}", timeout_seconds=60) as client:
        table = client.table("default")
        table.put("alice", value)
        node.break_connections()
        assert table.get("alice").value == value
    node.stop_listening()
    with pytest.raises(kvorum.NoNodeReachable, match="refused"), connected(kind, node.address):
        pass


def test_threads_survive_connections_that_close_during_select(node):
    def break_often(request):
        if len(node.asked) % 25 == 0:
            node.break_connections()
        return node.honest(request)

    keys = [b"%d" % number for number in range(300)]
    node.values |= zip(keys, keys, strict=True)
    node.answer = break_often
    with kvorum.connect(node.address, timeout_seconds=60) as client, ThreadPoolExecutor(6) as pool:
        assert list(pool.map(client.table("default").__getitem__, keys)) == keys


def test_select_is_woken_when_another_thread_opens_a_connection(node, monkeypatch):
    sockets = Sockets()
    is_selecting = threading.Event()

    def select_on_a_copy(selector, reading, writing, *rest):
        copied = set(reading), set(writing)
        is_selecting.set()
        return select.select(*copied, *rest)

    monkeypatch.setattr(selectors.SelectSelector, "_select", select_on_a_copy)
    leader = threading.Thread(target=sockets.watch, args=(None,), daemon=True)
    leader.start()
    is_selecting.wait()
    sockets.open(1, Address("127.0.0.1", node.port), 0)
    wait_until(lambda: not leader.is_alive(), "select() does not notice the new socket")
    sockets.shut()


def test_asyncio_client_works_without_the_add_reader_method_of_the_event_loop(monkeypatch):
    monkeypatch.setattr(asyncio.SelectorEventLoop, "add_reader", no_add_reader)
    with FakeNode() as node, connected("asyncio", node.address) as client:
        client.table("default").put("alice", b"book")
        assert node.values == {b"alice": b"book"}
