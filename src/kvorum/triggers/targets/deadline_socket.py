"""A client socket whose operations share one deadline.

A socket's own timeout applies to each operation, so a server that sends one byte at a time could
prolong a call without limit.
"""

import io
import socket
import ssl
import time
from typing import Any

from kvorum.base.overrides import override


class DeadlineSocket:
    """Connects to a server, and has the methods that ``http.client`` calls on a socket.

    Operations raise ``TimeoutError`` after the deadline. Looking up the host name counts toward the
    time, but cannot be interrupted.
    """

    def __init__(self, host: str, port: int, tls: ssl.SSLContext | None, seconds: float) -> None:
        self.allow(seconds)
        self._socket = self._connect(host, port)
        try:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                self._socket.settimeout(self._remaining_seconds())
                self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        except BaseException:
            self._socket.close()
            raise

    def allow(self, seconds: float) -> None:
        """Set the deadline to this many seconds from now."""
        self._deadline = time.monotonic() + seconds

    def _remaining_seconds(self) -> float:
        seconds = self._deadline - time.monotonic()
        if seconds <= 0:
            raise TimeoutError("timed out")
        return seconds

    def _connect(self, host: str, port: int) -> socket.socket:
        """Try the host's addresses in turn. A silent one must leave time for the others."""
        addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        failure = OSError("the host name has no address")
        for tried, (family, kind, protocol, _, address) in enumerate(addresses):
            seconds = self._remaining_seconds() / (len(addresses) - tried)
            connection = None
            try:
                connection = socket.socket(family, kind, protocol)
                connection.settimeout(seconds)
                connection.connect(address)
            except OSError as error:
                failure = error
                if connection is not None:
                    connection.close()
            else:
                return connection
        raise failure

    def sendall(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            self._socket.settimeout(self._remaining_seconds())
            rest = rest[self._socket.send(rest) :]

    def recv_into(self, buffer: Any) -> int:
        self._socket.settimeout(self._remaining_seconds())
        return self._socket.recv_into(buffer)

    def makefile(self, mode: str) -> io.BufferedReader:
        return io.BufferedReader(_Reader(self))

    def close(self) -> None:
        """Do nothing, because ``http.client`` calls this before it has read the response's body."""

    def disconnect(self) -> None:
        self._socket.close()


class _Reader(io.RawIOBase):
    def __init__(self, source: DeadlineSocket) -> None:
        self._source = source

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> int:
        return self._source.recv_into(buffer)
