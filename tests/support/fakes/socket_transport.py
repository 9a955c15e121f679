"""A recording transport for code that also looks at the transport's socket."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.support.fakes.http_node import FakeTransport


class SocketTransport(FakeTransport):
    """A transport whose socket shows whether the peer has closed the connection."""

    peer_has_closed = False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self if name == "socket" else super().get_extra_info(name, default)

    @contextmanager
    def dup(self) -> Iterator[socket.socket]:
        near, far = socket.socketpair()
        with near, far:
            near.setblocking(False)
            if self.peer_has_closed:
                far.close()
            yield near
