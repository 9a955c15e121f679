"""A fake node for failures that are hard to get from a real one, such as silence or a reset.

It speaks the client protocol on a real socket, and is the only member of its cluster. It keeps
values in a dict, with none of the guarantees of a real store.
"""

import socket
import struct
import threading
from collections.abc import Callable
from typing import Self

from kvorum.errors import UNKNOWN_TABLE
from kvorum.model.cluster.topology import Member, Topology, encode_topology, make_topology
from kvorum.model.records.record import pack_value
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.client_frames import FOUND, get_ok_frame, pack_ack, put_ok_frame
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import CONTROL, HELLO, PUT, FrameReader
from kvorum.wire.messages import ControlRefused, StoreStart, TopologyAnswer, TopologyQuery, Welcome
from tests.support.fakes.announcements import announce_all
from tests.support.fakes.scripted_session import DecodedRequest
from tests.support.members import ENTROPY

Answer = Callable[[DecodedRequest], bytes | None]


class FakeNode:
    """A listening socket with one thread per connection. The ``with`` block cleans up both.

    A test may replace ``answer``, which is called for each get and put. It returns the response
    frame, returns None to stay silent, or raises ``ConnectionAbortedError`` to close the
    connection.
    """

    def __init__(self, host: str = "127.0.0.1", port: int = 0) -> None:
        self.values: dict[bytes, bytes] = {}
        self.put_ids: dict[bytes, bytes] = {}  # The id of the put that wrote each key's value.
        self.asked: list[DecodedRequest] = []
        self.answer: Answer = self.honest
        self.nonce = b"nonce"
        self._listener = socket.create_server((host, port))
        self.port: int = self._listener.getsockname()[1]
        self._threads: list[threading.Thread] = []
        self._sockets: list[socket.socket] = []
        self._ignored: set[socket.socket] = set()
        self._start(self._accept)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def topology(self) -> Topology:
        members = (Member(1, "fake", "127.0.0.1", self.port),)
        return make_topology(members, 1, 8, ENTROPY)

    @property
    def connections(self) -> int:
        """The number of accepted connections that the test has not broken."""
        return len(self._sockets)

    def honest(self, request: DecodedRequest) -> bytes:
        if request.kind == PUT:
            self.keep(request)
            return put_ok_frame(request.number, 1, 1, pack_ack(1, 1, 0), b"context")
        value = self.values.get(request.key)
        if value is None:
            return get_ok_frame(request.number, 0, 1, b"\1\0", b"context", 0, b"")
        put_id = self.put_ids.get(request.key, b"p" * 16)
        encoded = pack_value(b"d" * 16, 1, 0, put_id, False, b"", value)
        return get_ok_frame(request.number, FOUND, 1, b"\1\0", b"context", 1, encoded)

    def keep(self, put: DecodedRequest) -> None:
        self.values[put.key] = put.value
        self.put_ids[put.key] = put.client + put.counter.to_bytes(8, "little")

    def go_deaf(self) -> None:
        """Stop responding on existing connections. New connections still work."""
        self._ignored.update(self._sockets)

    def break_connections(self) -> None:
        # Replace the list first. Otherwise a client that reconnects during the loop would also lose
        # its new connection, possibly in the handshake, and would consider the node unreachable.
        connections, self._sockets = self._sockets, []
        for connection in connections:
            _shut(connection)

    def reset_connections(self) -> None:
        """Break all connections with a TCP reset, as the kernel does if data was left unread."""
        for connection in self._sockets:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.break_connections()

    def stop_listening(self) -> None:
        _shut(self._listener)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_listening()
        self.break_connections()
        for thread in self._threads:
            thread.join()

    def _start(self, target: Callable[..., None], *args: object) -> None:
        thread = threading.Thread(target=target, args=args, name="fake-node")
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        with self._listener:
            while True:
                try:
                    connection, _ = self._listener.accept()
                except OSError:
                    return
                self._sockets.append(connection)
                self._start(self.serve, connection)

    def serve(self, connection: socket.socket) -> None:
        reader = FrameReader(1 << 30)
        with connection:
            try:
                while data := connection.recv(1 << 16):
                    if connection in self._ignored:
                        continue
                    for payload in reader.feed(data):
                        reply = self._reply(payload)
                        if reply is not None:
                            connection.sendall(reply)
            except OSError:
                return

    def _reply(self, payload: bytes) -> bytes | None:
        if payload[0] == HELLO:
            start = StoreStart(b"storeid1", 1, self.nonce)
            welcome = Welcome(1, self.topology.cluster_id, 1, "fake", start, 0, topology_epoch=1)
            return encode(announce_all(welcome))
        if payload[0] == CONTROL:
            query = decode_control(payload)
            if isinstance(query, TopologyQuery):
                return encode(TopologyAnswer(query.request, encode_topology(self.topology)))
            number = getattr(query, "request", 0)
            return encode(ControlRefused(number, UNKNOWN_TABLE, "a fake node has no tables"))
        request = DecodedRequest(payload)
        assert request.table == DEFAULT_TABLE_ID
        self.asked.append(request)
        return self.answer(request)


def _shut(connection: socket.socket) -> None:
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        connection.close()
