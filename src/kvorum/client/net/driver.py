"""Runs one session for the threads of one process, without an event loop or a thread of its own.

The first thread that waits for a response becomes the **leader**: it watches the sockets and passes
what arrives to the session, on behalf of all threads. When it has its own responses, it hands over
to another waiting thread. So a single thread talks to its sockets directly, and many threads share
connections and batches: 32 threads with a session each would need 160 sockets instead of 5, and
three times the CPU time.

A thread that is alone takes a shortcut: it sends its request and waits on that one connection
(``run_alone``). If other threads arrive, or the response is late, it continues as above.

Work on the session is done in **turns**, by one thread at a time, which holds ``_mutex``. An
asynchronous exception, such as Ctrl-C, may end a turn in the middle. The next turn notices that and
reopens all connections, so that no response can reach the wrong request.

A driver is not re-entrant. It records the threads that are inside it in ``callers``, so that the
client can give a nested call, such as one from a signal handler, to another driver.
"""

import contextlib
import socket
import threading
from collections.abc import Iterable
from os import getpid
from time import monotonic_ns
from typing import Any, Final

from kvorum.base.overrides import override
from kvorum.client.core.connection_pool import NEVER
from kvorum.client.core.session import ClientSession
from kvorum.client.net.forks import release_after_fork
from kvorum.client.net.sockets import Sockets
from kvorum.client.ops.requests import Call, Put, Request
from kvorum.errors import KvorumError, OutcomeUnknown, Refused

# After several threads have used the client at the same time, the fast path for a single thread
# (``run_alone``) is skipped for this many requests.
SHORTCUT_PAUSE_REQUESTS: Final = 100
FORKED: Final = (
    "the process forked during this call, and the call continues only in the parent process"
)


class BlockingCall(Call):
    """A thread that waits for responses."""

    __slots__ = ("driver", "signal")

    def __init__(self) -> None:
        super().__init__()
        self.driver: Driver | None = None  # The driver that runs this call's requests.
        # A lock on which the thread sleeps until ``wake`` releases it.
        self.signal: threading.Lock | None = None

    @override
    def wake(self) -> None:
        signal, self.signal = self.signal, None
        if signal is not None:
            # ``self.signal`` was cleared before this release, so that the lock is not released
            # twice if this method is called again after Ctrl-C.
            signal.release()


class Driver:
    """A session with its sockets, and the lock that gives one thread at a time access to them.

    The ``caller`` argument of its methods identifies the calling thread or greenlet.
    """

    def __init__(self, sockets: Sockets, session: ClientSession) -> None:
        self.sockets = sockets
        self.session = session
        # The process that owns this driver. Set to 0 in a forked child that has released the
        # inherited descriptors.
        self.pid = getpid()
        # The socket class when this driver was created. If ``socket.socket`` is a different class
        # later, gevent or eventlet has patched the module.
        self.socket_class: object = socket.socket
        self.callers: dict[int, None] = {}
        self._mutex = threading.Lock()
        self._leader: BlockingCall | None = None
        self._followers: dict[BlockingCall, None] = {}
        # When the thread that watches the sockets (the leader) will wake up if nothing arrives.
        self._watch_until = NEVER
        # True while a thread works on the session. If the next thread finds it still set, an
        # exception such as Ctrl-C interrupted that work.
        self._in_turn = False
        # The number of requests until ``run_alone``, the single-thread fast path, is tried again.
        self._shortcut_pause = 0
        self._is_closing = False
        release_after_fork(self.leave_to_parent)

    def leave_to_parent(self) -> None:
        """Release the inherited descriptors in a forked process.

        The mutex is not taken, because it may be held by a thread that exists only in the parent.
        """
        if self.pid:
            self.pid = 0
            self.sockets.leave()
            if self.callers:
                # Wake the waiting calls. Normally their threads do not exist in the forked child.
                # But if a signal handler forked while its own thread was waiting for a response,
                # that thread does exist in the child.
                for follower in list(self._followers):
                    follower.wake()

    def close(self, caller: int) -> None:
        """Close all connections, and fail the unfinished requests.

        If ``caller`` is a nested call, such as a signal handler, that interrupted its own thread's
        work on the session, the interrupted call closes the driver when it resumes.
        """
        self._is_closing = True
        if caller not in self.callers:
            self.callers[caller] = None
            try:
                with self._mutex:
                    self._close_now()
            finally:
                del self.callers[caller]
        elif self._mutex.acquire(blocking=False):
            try:
                self._close_now()
            finally:
                self._mutex.release()
        else:
            with contextlib.suppress(OSError):  # Another thread may have closed the sockets.
                self.sockets.wake()

    def _close_now(self) -> None:
        if self.session.closed:
            return
        self.session.close()
        if self._leader is not None:
            # Another thread might be blocked on the sockets. Wake that thread, so that it closes
            # the sockets.
            self.sockets.wake()
        else:
            self.sockets.shut()

    def _exit_closing(self, caller: int) -> None:
        """Complete a ``close`` that was postponed because this thread held the mutex."""
        if not self.session.closed and self.pid == getpid():
            self.close(caller)

    # Running requests.

    def run_alone(self, request: Request[Any], caller: int) -> bool:
        """Run a request to completion on the fast path for a single thread.

        The fast path sends the request and waits directly on its connection. Returns False, without
        sending anything, if the fast path cannot be used now.
        """
        sockets = self.sockets
        if not sockets.is_direct:
            return False
        if self._mutex.locked() or self._leader is not None:
            self._shortcut_pause = SHORTCUT_PAUSE_REQUESTS
        if self._shortcut_pause:
            self._shortcut_pause -= 1
            return False
        session = self.session
        call = None
        self.callers[caller] = None
        try:
            with self._mutex:
                sockets.now = monotonic_ns() // 1000
                if self._leader is not None or self._in_turn or not session.is_idle():
                    return False
                # Keep ``_in_turn`` set from sending the request until the response is processed. If
                # an exception such as Ctrl-C strikes after the response was read but before it was
                # processed, the next call sees the flag and repairs the session.
                self._in_turn = True
                session.submit(request)
                connection = request.connection
                if connection is not None:
                    sockets.exchange(connection.channel, session)
                if sockets.unflushed and not session.closed:
                    sockets.flush()
                self._in_turn = False
                if request.done:
                    return True
                call = BlockingCall()
                call.open = 1
                request.on_done = call.settled
            self._wait(call, [request])
        except BaseException as error:
            self._withdraw(call or BlockingCall(), [request], error)
            raise
        finally:
            del self.callers[caller]
            if self._is_closing:
                self._exit_closing(caller)
        return True

    def submit(self, batch: list[Any], call: BlockingCall, caller: int) -> None:
        """Send requests, and add them to the number of unfinished requests in ``call``."""
        self.callers[caller] = None
        try:
            with self._mutex:
                self._begin_turn()
                if self._leader is None:
                    self._look_up()
                for request in batch:
                    request.on_done = call.settled
                    call.open += 1
                    self.session.submit(request)
                self._end_turn()
                if (
                    self._leader is not None
                    and 0 <= self.session.next_deadline() < self._watch_until
                ):
                    self.sockets.wake()
        except BaseException as error:
            self._withdraw(call, batch, error)
            raise
        finally:
            del self.callers[caller]
            if self._is_closing:
                self._exit_closing(caller)

    def wait(self, call: BlockingCall, batch: list[Any], caller: int) -> None:
        """Wait for the requests in ``batch`` to finish.

        The wait ends when the number of unfinished requests has dropped to the threshold
        ``call.enough``.
        """
        self.callers[caller] = None
        try:
            self._wait(call, batch)
        except BaseException as error:
            self._withdraw(call, batch, error)
            raise
        finally:
            del self.callers[caller]
            if self._is_closing:
                self._exit_closing(caller)

    def release(self, puts: Iterable[Put[Any]], caller: int) -> None:
        """Tell the session that these puts will not be resent, so that nodes can
        forget their ids.
        """
        self.callers[caller] = None
        try:
            with self._mutex:
                for put in puts:
                    self.session.release(put)
        finally:
            del self.callers[caller]
            if self._is_closing:
                self._exit_closing(caller)

    def _wait(self, call: BlockingCall, batch: list[Any]) -> None:
        while self._has_to_wait(call, batch):
            signal = call.signal
            if self._leader is call:
                self._lead(batch)
            elif signal is not None:  # If ``signal`` is None, the call has already been woken.
                signal.acquire()

    def _has_to_wait(self, call: BlockingCall, batch: list[Any]) -> bool:
        """Return whether the call must keep waiting, and if so register it as waiting.

        The call becomes the leader, which watches the sockets for all threads, or a follower, which
        sleeps until it is woken.
        """
        if not self.pid:
            raise _forked(batch)
        with self._mutex:
            if self._is_closing:
                self._close_now()
            if self._leader is not call:
                # Count the unfinished requests again, because an exception such as Ctrl-C may have
                # struck before a finished request was counted.
                call.open = sum(not request.done for request in batch)
            if call.open <= call.enough:
                self._leave(call)
                return False
            if self._leader is None:
                self._followers.pop(call, None)
                self._leader = call
            if self._leader is call:
                # If an exception interrupted the work on the session, do not wait, because the
                # session must be repaired first.
                deadline = 0 if self._in_turn else self.session.next_deadline()
                self._watch_until = deadline if deadline >= 0 else NEVER
            else:
                self._followers[call] = None
                call.signal = threading.Lock()
                call.signal.acquire()
            return True

    def _lead(self, batch: list[Any]) -> None:
        """Wait for a socket event or a deadline, and then process it on behalf of all threads."""
        sockets = self.sockets
        until = self._watch_until
        events = sockets.watch(None if until == NEVER else max(0, until - sockets.now) / 1_000_000)
        if not self.pid:
            raise _forked(batch)
        with self._mutex:
            self._begin_turn()
            if not self.session.closed:
                sockets.deliver_events(events, self.session)
                self.session.advance()
            self._end_turn()

    def _leave(self, call: BlockingCall) -> None:
        """Stop a call's wait. If no thread now watches the sockets, wake another call to do so."""
        self._followers.pop(call, None)
        if self._leader is call:
            self._leader = None
            if self.session.closed:
                self.sockets.shut()
        if self._leader is None:
            for follower in self._followers:
                if follower.signal is not None:
                    follower.wake()
                    break

    def _withdraw(self, call: BlockingCall, batch: list[Any], error: BaseException) -> None:
        """End a call that an exception has interrupted."""
        if self.pid != getpid():
            # Such an error can mean that a signal handler forked during the call, and that the
            # call's sockets were closed in the child.
            if isinstance(error, OSError | ValueError):
                raise _forked(batch) from error
            return
        with self._mutex:
            self._leave(call)
            for request in batch:
                self.session.abandon(request)
            if self._in_turn and not self.session.closed:
                # Wake the thread that watches the sockets, if there is one, so that this thread
                # reopens the connections.
                self.sockets.wake()
            # Wake all sleeping threads, because the exception may have struck after a thread's
            # request finished but before that thread was woken.
            for follower in self._followers:
                follower.wake()

    def _begin_turn(self) -> None:
        self.sockets.now = monotonic_ns() // 1000
        if self._in_turn and not self.session.closed:
            self.session.reconnect_and_resend()
        self._in_turn = True

    def _look_up(self) -> None:
        """Process the events that arrived while no thread was watching the sockets.

        This detects nodes that have stopped in the meantime. Without this check, a write could be
        sent to such a node, and its outcome would be unknown.
        """
        if not self.session.closed:
            self.sockets.deliver_events(self.sockets.watch(0), self.session)
            self.session.advance()

    def _end_turn(self) -> None:
        if not self.session.closed:
            self.sockets.flush()
        self._in_turn = False


def _forked(batch: list[Any]) -> KvorumError:
    return interrupted(batch, FORKED)


def interrupted(batch: list[Any], text: str) -> KvorumError:
    """Return the error for requests that were sent, but whose responses cannot be waited for."""
    for request in batch:
        if request.is_write:
            return OutcomeUnknown(text, request.put_id)
    return Refused(text)
