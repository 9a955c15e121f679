"""The sockets under both clients: opened, written to and read without ever blocking.

``watch`` waits for them; all else is called by one thread at a time. What was queued for a
connection leaves in one write at the end of a turn; what the kernel does not take at once
waits until it does.

A blocking client may also wait for the answer on one connection itself, in place of the selector:
``exchange``. This saves two of four system calls.
"""

import contextlib
import errno
import selectors
import socket
import struct
import sys
import threading
from collections import deque
from time import monotonic_ns
from typing import Final

from kvorum.client.core.connection_pool import Shell
from kvorum.client.core.session import Session
from kvorum.client.net.addresses import Address
from kvorum.client.net.forks import file_identity, keep_forever, socket_identity
from kvorum.client.net.resolver import (
    Endpoint,
    Unreachable,
    parse_numeric,
    resolve,
    text_of,
    text_of_code,
)
from kvorum.errors import NoNodeReachable

# Python asks for this much memory at each read, most of which it gives back at once. Above 128 KiB
# the system maps and unmaps it, which takes as long as all that the client does for a short answer.
RECEIVE_BYTES = 1 << 16
CLOSED: Final = "it closed the connection"
Event = tuple[selectors.SelectorKey, int]
# Sockets are blocking where ``exchange`` is used. This flag makes all other calls return at once.
AT_ONCE: Final = getattr(socket, "MSG_DONTWAIT", 0)
# The receive timeout in ``exchange``, which Linux rounds up to one timer tick. It must not be
# longer: Python repeats a recv() that a signal has interrupted, and the timeout then starts again,
# so frequent signals would keep two ticks from ever passing within one call. A single tick always
# falls into one of the calls. poll() has no such problem, but adds 4% to a request's CPU time.
EXCHANGE_MICROSECONDS = 1000
# What a non-blocking connect returns unless it has failed. Windows returns WSAEWOULDBLOCK.
CONNECTING: Final = (0, errno.EINPROGRESS, errno.EWOULDBLOCK)


def uses_greenlets() -> bool:
    """Return whether gevent or eventlet has patched the ``socket`` module."""
    return socket.socket.__module__.partition(".")[0] in ("gevent", "eventlet")


class Connection:
    """One socket and what is queued for it; until it stands, one for each endpoint tried."""

    __slots__ = (
        "address", "attempts", "causes", "channel", "endpoints", "mask", "queue",
        "refused", "socket", "unsent",
    )  # fmt: skip

    def __init__(self, channel: int, address: Address) -> None:
        self.channel = channel
        self.address = address
        self.endpoints: list[Endpoint] = []  # still to be tried
        self.attempts: dict[socket.socket, Endpoint] = {}  # under way
        self.causes: list[str] = []  # of the attempts that failed
        self.refused = False  # by one of them: nobody listens there
        self.socket: socket.socket | None = None  # once it stands
        self.queue: list[bytes | memoryview] = []
        self.unsent = 0  # bytes that could not be written any more
        self.mask = 0  # what the selector watches for


class Sockets(Shell):
    """All connections of one client, and the selector that watches them."""

    def __init__(self, is_direct: bool = False) -> None:
        """``is_direct``: allow ``exchange``, where the system can do what it needs."""
        self.now = monotonic_ns() // 1000
        # Only Linux reports how much of a request the node has not received (``_unread_bytes``).
        # With greenlets, waiting for one socket would keep all other greenlets out of the client.
        self.is_direct = (
            is_direct and sys.platform == "linux" and AT_ONCE != 0 and not uses_greenlets()
        )
        self._connections: dict[int, Connection] = {}
        self.unflushed: dict[int, Connection] = {}  # those that ``flush`` has to write to
        self._failed: deque[tuple[int, str, bool]] = deque()  # to be told in the next turn
        # From other threads.
        self._resolved: deque[tuple[int, list[Endpoint] | Unreachable]] = deque()
        try:
            self._selector: selectors.BaseSelector = selectors.DefaultSelector()
            self._waker_in, self._waker_out = socket.socketpair()
        except OSError as error:
            raise NoNodeReachable(f"no connection can be made: {text_of(error)}") from error
        self._waker_in.setblocking(False)
        self._waker_out.setblocking(False)
        self._selector.register(self._waker_in, selectors.EVENT_READ, None)
        # epoll and kqueue have a descriptor, and notice sockets that are registered during a wait.
        # Other selectors, such as those of Windows and gevent, must be woken after each change.
        fileno = getattr(self._selector, "fileno", None)
        self._descriptor: int = -1 if fileno is None else fileno()
        self._changes = 0  # to the set of watched sockets
        # What each descriptor referred to when it was opened, for ``leave``.
        self._selector_identity = file_identity(self._descriptor)
        self._identities: dict[socket.socket, object] = {
            self._waker_in: socket_identity(self._waker_in),
            self._waker_out: socket_identity(self._waker_out),
        }

    # What the session asks for.

    def open(self, channel: int, address: Address, turn: int) -> None:
        connection = Connection(channel, address)
        self._connections[channel] = connection
        connection.endpoints = parse_numeric(address)
        if connection.endpoints:
            self._try_next(connection)
        else:
            # A name: asking for its addresses may take seconds, and nobody shall wait for that.
            resolver = threading.Thread(
                target=self._resolve_name,
                args=(channel, address, turn),
                name="kvorum-resolve",
                daemon=True,
            )
            try:
                resolver.start()
            except RuntimeError:  # No thread can be started, as during interpreter shutdown.
                self._resolve_name(channel, address, turn)

    def try_next_address(self, channel: int) -> None:
        connection = self._connections.get(channel)
        if connection is None or connection.socket is not None:
            return
        if not connection.endpoints:
            # The system repeats an attempt that a cut has swallowed only after a second.
            connection.endpoints = list(dict.fromkeys(connection.attempts.values()))
        if connection.endpoints:  # Else its name is yet to be resolved.
            self._try_next(connection)

    def send(self, channel: int, frame: bytes) -> None:
        connection = self._connections.get(channel)
        if connection is not None:  # Else it broke just now, and the session hears of it next.
            connection.queue.append(frame)
            self.unflushed[channel] = connection

    def close(self, channel: int) -> None:
        connection = self._connections.get(channel)
        if connection is not None:
            # Forgotten last: if Ctrl-C comes in between, this is called again.
            self._close_attempts(connection)
            if connection.socket is not None:
                self._close_socket(connection.socket)
                connection.socket = None
            self.unflushed.pop(channel, None)
            del self._connections[channel]

    # What the client calls.

    def watch(self, timeout_seconds: float | None) -> list[Event]:
        """Wait until something has arrived or can be sent; without the lock."""
        changes = self._changes
        try:
            return self._selector.select(timeout_seconds)
        except OSError:
            if changes == self._changes:
                raise
            return []  # select() fails if another thread closes one of its sockets.

    def fileno(self) -> int:
        """Return a descriptor that is readable when ``watch`` would return; -1 if there is none."""
        return self._descriptor

    def wake(self) -> None:
        """Make ``watch`` return, from whatever thread."""
        with contextlib.suppress(BlockingIOError):
            self._waker_out.send(b"\0")

    def deliver_events(self, events: list[Event], session: Session) -> None:
        """Bring to the session what ``watch`` has found."""
        for key, mask in events:
            connection: Connection | None = key.data
            if connection is None:
                with contextlib.suppress(BlockingIOError):
                    self._waker_in.recv(4096)
            elif self._connections.get(connection.channel) is not connection:
                continue  # Closed while this event was under way.
            elif connection.socket is None:
                self._finish_connect(connection, key.fileobj, session)
            else:
                if mask & selectors.EVENT_WRITE:
                    self.unflushed[connection.channel] = connection
                if mask & selectors.EVENT_READ:
                    self._receive(connection, session)
        while self._resolved:
            channel, found = self._resolved.popleft()
            named = self._connections.get(channel)
            if named is not None:
                if isinstance(found, Unreachable):
                    named.causes.append(str(found))
                else:
                    named.endpoints = found
                self._try_next(named)
        while self._failed:
            channel, cause, refused = self._failed.popleft()
            session.on_closed(channel, cause, refused)

    def flush(self) -> None:
        """Write everything queued, each connection once."""
        while self.unflushed:
            _, connection = self.unflushed.popitem()
            if connection.socket is not None:
                self._write(connection)

    def exchange(self, channel: int, session: Session) -> None:
        """Write what is queued for one connection, and wait a moment for the answer.

        Nobody has looked whether the connection still stands. If the node had ended it before, the
        session hears that the node has not read the request (``_end``).
        """
        connection = self._connections[channel]
        self.unflushed.pop(channel, None)
        self._write(connection)
        assert connection.socket is not None
        try:
            data = connection.socket.recv(RECEIVE_BYTES)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._end(connection, session, text_of(error))
            return
        self.now = monotonic_ns() // 1000
        if data:
            session.on_received(channel, data)
        else:
            self._end(connection, session, CLOSED, True)

    def shut(self) -> None:
        """Close everything for good."""
        for channel in list(self._connections):
            self.close(channel)
        self._selector.close()
        self._waker_in.close()
        self._waker_out.close()
        self._identities.clear()

    def leave(self, keep_selector: bool = False) -> None:
        """Close a forked process's copies of the descriptors, without disturbing the parent.

        Nothing is unregistered or shut down, because both processes share the selector's state and
        the connections. The child may also have closed the descriptors, as daemons do, and opened
        other files under the same numbers. Such descriptors are left alone.
        """
        identities, self._identities = self._identities, {}
        if not identities:
            return  # Everything is closed already.
        # All epoll descriptors have the same inode, so the sockets must vouch for the selector.
        is_intact = file_identity(self._descriptor) == self._selector_identity
        for inherited, identity in identities.items():
            if socket_identity(inherited) == identity:
                inherited.close()
            else:
                inherited.detach()
                is_intact = False
        if is_intact and not keep_selector:
            self._selector.close()
        else:
            keep_forever(self._selector)

    # Connecting.

    def _resolve_name(self, channel: int, address: Address, turn: int) -> None:
        try:
            self._resolved.append((channel, resolve(address, turn)))
        except Unreachable as error:
            self._resolved.append((channel, error))
        with contextlib.suppress(OSError):  # The client may be closed by now.
            self.wake()

    def _try_next(self, connection: Connection) -> None:
        """Begin with the next endpoint; where none is left and all have failed, say so."""
        while connection.endpoints:
            endpoint = connection.endpoints.pop(0)
            try:
                made = socket.socket(endpoint[0], socket.SOCK_STREAM)
            except OSError as error:
                connection.causes.append(text_of(error))
                continue
            made.setblocking(False)
            code = made.connect_ex(endpoint[1])
            if code in CONNECTING:
                self._identities[made] = socket_identity(made)
                connection.attempts[made] = endpoint
                self._selector.register(made, selectors.EVENT_WRITE, connection)
                self._note_change()
                return
            made.close()
            self._note_failure(connection, endpoint, code)
        if not connection.attempts:
            self._connections.pop(connection.channel, None)
            cause = str(Unreachable(connection.causes))
            self._failed.append((connection.channel, cause, connection.refused))
            self.wake()

    def _note_failure(self, connection: Connection, endpoint: Endpoint, code: int) -> None:
        """Note why an endpoint cannot be connected to, and end all attempts to do so."""
        connection.causes.append(text_of_code(code))
        connection.refused |= code == errno.ECONNREFUSED
        self._close_attempts(connection, endpoint)

    def _finish_connect(self, connection: Connection, made: object, session: Session) -> None:
        """Called when the attempt over the socket ``made`` has ended, or one before it has won."""
        if not isinstance(made, socket.socket) or made not in connection.attempts:
            return
        code = made.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            self._note_failure(connection, connection.attempts[made], code)
            self._try_next(connection)
            return
        connection.socket = made  # First: if Ctrl-C comes in between, it is closed all the same.
        del connection.attempts[made]
        connection.mask = selectors.EVENT_WRITE
        self._close_attempts(connection)
        self._identities[made] = socket_identity(made)  # Its local address is final now.
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.is_direct:
            made.setblocking(True)
            _set_receive_timeout(made, EXCHANGE_MICROSECONDS)
        self._watch_for(connection, selectors.EVENT_READ)
        session.on_opened(connection.channel)

    # Reading and writing.

    def _receive(self, connection: Connection, session: Session) -> None:
        assert connection.socket is not None
        try:
            data = connection.socket.recv(RECEIVE_BYTES, AT_ONCE)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._end(connection, session, text_of(error))
            return
        if data:
            session.on_received(connection.channel, data)
        else:
            self._end(connection, session, CLOSED, True)

    def _write(self, connection: Connection) -> None:
        assert connection.socket is not None
        queue = connection.queue
        if not queue:
            return
        data = queue[0]
        # The rest of an earlier write goes alone: it may be long, and would be copied each time.
        alone = data.__class__ is memoryview
        if len(queue) > 1 and not alone:
            data = b"".join(queue)
        try:
            sent = connection.socket.send(data, AT_ONCE)
        except (BlockingIOError, InterruptedError):
            sent = 0
        except OSError:
            # The end is read behind the answers that came before it, which count.
            connection.unsent += sum(map(len, queue))
            connection.queue = []
            self._watch_for(connection, selectors.EVENT_READ)
            with contextlib.suppress(OSError):
                connection.socket.shutdown(socket.SHUT_RDWR)  # Whatever the error was: no more.
            return
        if sent == len(data) and connection.mask == selectors.EVENT_READ and not alone:
            connection.queue = []
            return
        rest = queue[1:] if alone else []
        if sent < len(data):
            rest.insert(0, memoryview(data)[sent:])
        connection.queue = rest
        write = selectors.EVENT_WRITE if rest else 0
        self._watch_for(connection, selectors.EVENT_READ | write)

    def _watch_for(self, connection: Connection, mask: int) -> None:
        if connection.mask != mask:
            assert connection.socket is not None
            connection.mask = mask
            self._selector.modify(connection.socket, mask, connection)
            self._note_change()

    def _note_change(self) -> None:
        """Make a ``watch`` that is under way in another thread see the current set of sockets."""
        if self._descriptor < 0:
            self._changes += 1
            self.wake()

    def _end(
        self, connection: Connection, session: Session, cause: str, is_complete: bool = False
    ) -> None:
        unread = _unread_bytes(connection, is_complete)
        if unread:
            session.on_unread(connection.channel, unread)
        self.close(connection.channel)
        session.on_closed(connection.channel, cause)

    def _close_attempts(self, connection: Connection, endpoint: Endpoint | None = None) -> None:
        """End the attempts to connect, or those to one endpoint."""
        for made, tried in list(connection.attempts.items()):
            if endpoint in (None, tried):
                self._close_socket(made)
                del connection.attempts[made]

    def _close_socket(self, made: socket.socket) -> None:
        # It is not there, or has no number, where Ctrl-C came in between before.
        with contextlib.suppress(KeyError, ValueError):
            self._selector.unregister(made)
            self._note_change()
        made.close()
        self._identities.pop(made, None)


def _set_receive_timeout(opened: socket.socket, microseconds: int) -> None:
    # The size of struct timeval does not follow from the word size: newer 32-bit systems have
    # 64-bit times. So the kernel is asked for it.
    size = len(opened.getsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, 16))
    timeval = struct.pack("qq" if size == 16 else "ii", *divmod(microseconds, 1_000_000))
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeval)


def _unread_bytes(connection: Connection, is_complete: bool) -> int:
    """Return how many of the last bytes for the other side it has certainly not received.

    ``is_complete``: it has ended the connection itself. That confirms all that came before.
    """
    unread = connection.unsent + sum(map(len, connection.queue))
    if sys.platform == "linux" and is_complete and not connection.unsent:
        try:
            from fcntl import ioctl  # Here, as it is needed once a connection at most.
            from termios import TIOCOUTQ
        except ImportError:  # Both are optional parts of Python, and imports fail during shutdown.
            return unread
        assert connection.socket is not None
        unconfirmed = ioctl(connection.socket, TIOCOUTQ, bytes(4))
        unread += int.from_bytes(unconfirmed, sys.byteorder)
    return unread
