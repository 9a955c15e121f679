"""The non-blocking sockets of both clients.

``watch`` waits for socket events. Except for it and ``wake``, the methods are called by one thread
at a time. Frames that were queued for a connection are sent in a single write by ``flush``. Bytes
that the kernel does not accept immediately stay queued until the socket is writable.

The blocking client can also wait for a response directly on one socket with ``exchange``. This
bypasses the selector, and saves two of four system calls.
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

from kvorum.base.overrides import override
from kvorum.client.core.connection_pool import IoAdapter
from kvorum.client.core.session import ClientSession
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

# Python allocates a buffer of this size for each read. The size stays below 128 KiB, because larger
# buffers are allocated with mmap and munmap. For a short response, those calls would take as long
# as all the client's other work.
RECEIVE_BYTES = 1 << 16
CLOSED: Final = "the node closed the connection"
Event = tuple[selectors.SelectorKey, int]
# The sockets are in blocking mode, because the method ``exchange`` waits on them directly. All
# other socket calls pass this flag, so that they do not block.
DONT_WAIT: Final = getattr(socket, "MSG_DONTWAIT", 0)
# The receive timeout in ``exchange``. Linux rounds it up to one timer tick, and the timeout must
# not be longer than one tick. The reason is that Python restarts recv() with a fresh timeout after
# each signal. With frequent signals, a timeout of two ticks might never expire, whereas a timeout
# of one tick expires at the very next tick. Using poll() would avoid the problem, but would add 4%
# to a request's CPU time.
EXCHANGE_MICROSECONDS = 1000
# What a non-blocking connect returns unless it has failed. Windows returns WSAEWOULDBLOCK.
CONNECTING: Final = (0, errno.EINPROGRESS, errno.EWOULDBLOCK)


def uses_greenlets() -> bool:
    """Return whether gevent or eventlet has patched the ``socket`` module."""
    return socket.socket.__module__.partition(".")[0] in ("gevent", "eventlet")


class SocketConnection:
    """One connection's socket and send queue. While connecting, each attempt has its own socket."""

    __slots__ = (
        "attempts", "causes", "channel", "endpoints", "mask", "queue", "refused", "socket",
        "unsent",
    )  # fmt: skip

    def __init__(self, channel: int) -> None:
        self.channel = channel
        self.endpoints: list[Endpoint] = []  # The endpoints that are still to be tried.
        self.attempts: dict[socket.socket, Endpoint] = {}  # The connection attempts in progress.
        self.causes: list[str] = []  # The errors of the failed attempts.
        self.refused = False  # Whether an endpoint has refused the connection.
        self.socket: socket.socket | None = None  # Set once the connection is established.
        self.queue: list[bytes | memoryview] = []
        self.unsent = 0  # The number of bytes that were discarded after a write error.
        self.mask = 0  # The events for which the socket is registered with the selector.


class Sockets(IoAdapter):
    """All connections of one client, and the selector that watches them."""

    def __init__(self, is_direct: bool = False) -> None:
        """``is_direct`` lets ``exchange`` wait on a single socket, if the platform allows it."""
        self.now = monotonic_ns() // 1000
        # Waiting directly on one socket needs Linux, because only Linux reports how much of a
        # request the node has not received (``_unread_bytes``). Direct waiting is also disabled
        # with greenlets, because it would keep all other greenlets from using the client.
        self.is_direct = (
            is_direct and sys.platform == "linux" and DONT_WAIT != 0 and not uses_greenlets()
        )
        self._connections: dict[int, SocketConnection] = {}
        # The connections that ``flush`` must write to.
        self.unflushed: dict[int, SocketConnection] = {}
        # Failed connections, which ``deliver_events`` reports to the session.
        self._failed: deque[tuple[int, str, bool]] = deque()
        # The results of the resolver threads.
        self._resolved: deque[tuple[int, list[Endpoint] | Unreachable]] = deque()
        try:
            self._selector: selectors.BaseSelector = selectors.DefaultSelector()
            self._waker_in, self._waker_out = socket.socketpair()
        except OSError as error:
            raise NoNodeReachable(f"the client cannot create sockets: {text_of(error)}") from error
        self._waker_in.setblocking(False)
        self._waker_out.setblocking(False)
        self._selector.register(self._waker_in, selectors.EVENT_READ, None)
        # An epoll or kqueue selector has its own descriptor, and notices sockets that are
        # registered while it is waiting. Other selectors, such as those of Windows and gevent, must
        # be woken whenever the set of sockets changes.
        fileno = getattr(self._selector, "fileno", None)
        self._descriptor: int = -1 if fileno is None else fileno()
        self._changes = 0  # Counts the changes to the set of watched sockets.
        # The file that each descriptor referred to when it was opened. After a fork, ``leave`` uses
        # this to detect descriptor numbers that the child has reused.
        self._selector_identity = file_identity(self._descriptor)
        self._identities: dict[socket.socket, object] = {
            self._waker_in: socket_identity(self._waker_in),
            self._waker_out: socket_identity(self._waker_out),
        }

    # The ``IoAdapter`` methods, called by the session.

    @override
    def open(self, channel: int, address: Address, rotation: int) -> None:
        connection = SocketConnection(channel)
        self._connections[channel] = connection
        connection.endpoints = parse_numeric(address)
        if connection.endpoints:
            self._try_next(connection)
        else:
            # Resolve the host name in a thread, because that can take seconds.
            resolver = threading.Thread(
                target=self._resolve_name,
                args=(channel, address, rotation),
                name="kvorum-resolve",
                daemon=True,
            )
            try:
                resolver.start()
            except RuntimeError:  # No thread can be started, as during interpreter shutdown.
                self._resolve_name(channel, address, rotation)

    @override
    def try_next_address(self, channel: int) -> None:
        connection = self._connections.get(channel)
        if connection is None or connection.socket is not None:
            return
        if not connection.endpoints:
            # Try the same endpoints again, because TCP retransmits a lost SYN only after a second.
            connection.endpoints = list(dict.fromkeys(connection.attempts.values()))
        if connection.endpoints:  # The list is empty while the host name is being resolved.
            self._try_next(connection)

    @override
    def send(self, channel: int, frame: bytes) -> None:
        connection = self._connections.get(channel)
        # ``connection`` is None if the connection has just failed. The session will be notified of
        # that failure shortly.
        if connection is not None:
            connection.queue.append(frame)
            self.unflushed[channel] = connection

    @override
    def close(self, channel: int) -> None:
        connection = self._connections.get(channel)
        if connection is not None:
            # Close the sockets before removing the connection from the dict, so that a repeated
            # call after Ctrl-C can finish the work.
            self._close_attempts(connection)
            if connection.socket is not None:
                self._close_socket(connection.socket)
                connection.socket = None
            self.unflushed.pop(channel, None)
            del self._connections[channel]

    # Methods called by the client.

    def watch(self, timeout_seconds: float | None) -> list[Event]:
        """Wait until a socket is readable or writable. The caller must not hold the
        client's lock.
        """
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
        """Make ``watch`` return. Any thread can call this."""
        with contextlib.suppress(BlockingIOError):
            self._waker_out.send(b"\0")

    def deliver_events(self, events: list[Event], session: ClientSession) -> None:
        """Process the events that ``watch`` returned, and notify the session."""
        for key, mask in events:
            connection: SocketConnection | None = key.data
            if connection is None:
                with contextlib.suppress(BlockingIOError):
                    self._waker_in.recv(4096)
            elif self._connections.get(connection.channel) is not connection:
                continue  # The connection was closed after this event was reported.
            elif connection.socket is None:
                self._finish_connect(connection, key.fileobj, session)
            else:
                if mask & selectors.EVENT_WRITE:
                    self.unflushed[connection.channel] = connection
                if mask & selectors.EVENT_READ:
                    self._receive(connection, session)
        while self._resolved:
            channel, resolved = self._resolved.popleft()
            named = self._connections.get(channel)
            if named is not None:
                if isinstance(resolved, Unreachable):
                    named.causes.append(str(resolved))
                else:
                    named.endpoints = resolved
                self._try_next(named)
        while self._failed:
            channel, cause, refused = self._failed.popleft()
            session.on_closed(channel, cause, refused)

    def flush(self) -> None:
        """Send all queued data, with one write per connection."""
        while self.unflushed:
            _, connection = self.unflushed.popitem()
            if connection.socket is not None:
                self._write(connection)

    def exchange(self, channel: int, session: ClientSession) -> None:
        """Send the queued data of one connection, and wait briefly for the response.

        The connection is not checked first. If the node had already closed it, ``_end`` tells the
        session that the node did not receive the request.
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
        """Close all sockets and the selector permanently."""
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
        # All epoll descriptors have the same inode, so a matching inode does not prove that this
        # descriptor is still the client's selector. As further evidence, require that the client's
        # sockets are also unchanged.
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

    def _resolve_name(self, channel: int, address: Address, rotation: int) -> None:
        try:
            self._resolved.append((channel, resolve(address, rotation)))
        except Unreachable as error:
            self._resolved.append((channel, error))
        with contextlib.suppress(OSError):  # The client may be closed by now.
            self.wake()

    def _try_next(self, connection: SocketConnection) -> None:
        """Start connecting to the next endpoint, or report that all attempts have failed."""
        while connection.endpoints:
            endpoint = connection.endpoints.pop(0)
            try:
                sock = socket.socket(endpoint[0], socket.SOCK_STREAM)
            except OSError as error:
                connection.causes.append(text_of(error))
                continue
            sock.setblocking(False)
            code = sock.connect_ex(endpoint[1])
            if code in CONNECTING:
                self._identities[sock] = socket_identity(sock)
                connection.attempts[sock] = endpoint
                self._selector.register(sock, selectors.EVENT_WRITE, connection)
                self._note_change()
                return
            sock.close()
            self._note_failure(connection, endpoint, code)
        if not connection.attempts:
            self._connections.pop(connection.channel, None)
            cause = str(Unreachable(connection.causes))
            self._failed.append((connection.channel, cause, connection.refused))
            self.wake()

    def _note_failure(self, connection: SocketConnection, endpoint: Endpoint, code: int) -> None:
        """Record why connecting to an endpoint failed, and cancel other attempts to reach it."""
        connection.causes.append(text_of_code(code))
        connection.refused |= code == errno.ECONNREFUSED
        self._close_attempts(connection, endpoint)

    def _finish_connect(
        self, connection: SocketConnection, sock: object, session: ClientSession
    ) -> None:
        """Handle the result of a connection attempt, unless another one has already succeeded."""
        if not isinstance(sock, socket.socket) or sock not in connection.attempts:
            return
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            self._note_failure(connection, connection.attempts[sock], code)
            self._try_next(connection)
            return
        # Store the socket in the connection first, so that it can still be closed if Ctrl-C
        # interrupts the next steps.
        connection.socket = sock
        del connection.attempts[sock]
        connection.mask = selectors.EVENT_WRITE
        self._close_attempts(connection)
        # Record the socket's identity again. The identity includes the local address, which is
        # final only after the socket has connected.
        self._identities[sock] = socket_identity(sock)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.is_direct:
            sock.setblocking(True)
            _set_receive_timeout(sock, EXCHANGE_MICROSECONDS)
        self._watch_for(connection, selectors.EVENT_READ)
        session.on_opened(connection.channel)

    # Reading and writing.

    def _receive(self, connection: SocketConnection, session: ClientSession) -> None:
        assert connection.socket is not None
        try:
            data = connection.socket.recv(RECEIVE_BYTES, DONT_WAIT)
        except (BlockingIOError, InterruptedError):
            return
        except OSError as error:
            self._end(connection, session, text_of(error))
            return
        if data:
            session.on_received(connection.channel, data)
        else:
            self._end(connection, session, CLOSED, True)

    def _write(self, connection: SocketConnection) -> None:
        assert connection.socket is not None
        queue = connection.queue
        if not queue:
            return
        data = queue[0]
        # Send the remainder of a partial write separately. The remainder can be large, and joining
        # it with other frames would copy it on every attempt.
        alone = data.__class__ is memoryview
        if len(queue) > 1 and not alone:
            data = b"".join(queue)
        try:
            sent = connection.socket.send(data, DONT_WAIT)
        except (BlockingIOError, InterruptedError):
            sent = 0
        except OSError:
            # Do not report the write error yet, because responses that have already arrived must be
            # read first. The failure is reported when reading reaches the end of the connection.
            connection.unsent += sum(map(len, queue))
            connection.queue = []
            self._watch_for(connection, selectors.EVENT_READ)
            with contextlib.suppress(OSError):
                # Make sure that reading reaches the end of the connection, whatever the write error
                # was.
                connection.socket.shutdown(socket.SHUT_RDWR)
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

    def _watch_for(self, connection: SocketConnection, mask: int) -> None:
        if connection.mask != mask:
            assert connection.socket is not None
            connection.mask = mask
            self._selector.modify(connection.socket, mask, connection)
            self._note_change()

    def _note_change(self) -> None:
        """Make a ``watch`` that is running in another thread see the current set of sockets."""
        if self._descriptor < 0:
            self._changes += 1
            self.wake()

    def _end(
        self,
        connection: SocketConnection,
        session: ClientSession,
        cause: str,
        is_complete: bool = False,
    ) -> None:
        unread = _unread_bytes(connection, is_complete)
        if unread:
            session.on_unread(connection.channel, unread)
        self.close(connection.channel)
        session.on_closed(connection.channel, cause)

    def _close_attempts(
        self, connection: SocketConnection, endpoint: Endpoint | None = None
    ) -> None:
        """Cancel all connection attempts, or only those to ``endpoint``."""
        for sock, tried in list(connection.attempts.items()):
            if endpoint in (None, tried):
                self._close_socket(sock)
                del connection.attempts[sock]

    def _close_socket(self, sock: socket.socket) -> None:
        # If Ctrl-C interrupted an earlier call, the socket may already be unregistered or closed.
        with contextlib.suppress(KeyError, ValueError):
            self._selector.unregister(sock)
            self._note_change()
        sock.close()
        self._identities.pop(sock, None)


def _set_receive_timeout(opened: socket.socket, microseconds: int) -> None:
    # Ask the kernel for the size of struct timeval. The size cannot be derived from the word size,
    # because newer 32-bit systems have 64-bit times.
    size = len(opened.getsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, 16))
    timeval = struct.pack("qq" if size == 16 else "ii", *divmod(microseconds, 1_000_000))
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeval)


def _unread_bytes(connection: SocketConnection, is_complete: bool) -> int:
    """Return how many bytes at the end of the output certainly never reached the node.

    ``is_complete`` means that the node closed the connection cleanly. Its FIN acknowledges
    everything that it received, so any bytes that are still unacknowledged never arrived.
    """
    unread = connection.unsent + sum(map(len, connection.queue))
    if sys.platform == "linux" and is_complete and not connection.unsent:
        try:
            # These modules are imported here, because they are needed at most once per connection.
            from fcntl import ioctl
            from termios import TIOCOUTQ
        except ImportError:
            # Some Python builds lack fcntl or termios, and imports also fail during interpreter
            # shutdown.
            return unread
        assert connection.socket is not None
        unconfirmed = ioctl(connection.socket, TIOCOUTQ, bytes(4))
        unread += int.from_bytes(unconfirmed, sys.byteorder)
    return unread
