"""The blocking client: no event loop, no thread of its own, shareable between threads.

The first thread that waits for an answer becomes the **leader**: it watches the sockets and brings
what arrives to the session, for all threads. When it has its own answers, it hands over to another
thread that still waits. So a single thread talks to its sockets directly, and many threads share
connections and batches: 32 threads with a session each would need 160 sockets in place of 5, and
three times the CPU time.

A thread that is alone needs less: it sends its request, and waits on that one connection, all in
one turn (``_ask_alone``). If others come, or the answer does not, it goes on as above.

Work on the session is done in **turns**, by one thread at a time, which holds ``_mutex``. An
exception from outside, such as Ctrl-C, may end a turn in the middle. The next one finds that, and
opens all connections anew, so that no answer can reach the wrong request.
"""

import os
import threading
import warnings
import weakref
from collections.abc import Iterable
from time import monotonic_ns
from types import TracebackType
from typing import Any, Final, Self, TypeVar, overload

from kvorum.client import arguments, requests
from kvorum.client.addresses import Address, in_turn
from kvorum.client.arguments import BYTES, Codec, Key, V
from kvorum.client.calls import TableCalls
from kvorum.client.cluster_calls import StoreCalls
from kvorum.client.connections import NEVER
from kvorum.client.logins import read_login
from kvorum.client.requests import Call, Request
from kvorum.client.session import Session
from kvorum.client.sockets import Sockets
from kvorum.client.store import refer_to_tables
from kvorum.errors import NoNodeReachable

CROWDED: Final = 100  # requests that are made as among many threads after two have met

T = TypeVar("T")
_open_clients: "weakref.WeakSet[Client]" = weakref.WeakSet()


class _Call(Call):
    """A thread that waits."""

    __slots__ = ("signal",)

    def __init__(self) -> None:
        super().__init__()
        self.signal: threading.Lock | None = None  # held while the thread sleeps

    def wake(self) -> None:
        signal, self.signal = self.signal, None
        if signal is not None:
            signal.release()  # Once, even if Ctrl-C comes right after it and this is called again.


class Table(TableCalls[V]):
    """One table: a dict that others write to as well.

    ``table[key]`` reads the one value, ``table[key] = value`` replaces what is there. The methods
    say more, and take more: options, contexts, merge functions.
    """

    __slots__ = ()

    def __setitem__(self, key: Key, value: V) -> None:
        self.set(key, value)

    def __delitem__(self, key: Key) -> None:
        """Delete all values that there are; ``KeyError`` if there is none."""
        found = self.get(key)
        if not found:
            raise KeyError(key)
        self.delete(key, found.context)

    def __contains__(self, key: Key) -> bool:
        return bool(self.get(key))


class Client(StoreCalls):
    """A blocking client of a cluster; made by ``kvorum.connect``, closed by ``close``."""

    _call = _Call
    _is_direct = False  # One thread may wait for its answer on one connection.

    def __init__(
        self, addresses: str | list[str], *, timeout_seconds: float = 10.0,
        only_given: bool = False, software: str = "", secure: str = "", zone: str = "",
    ) -> None:  # fmt: skip
        """``secure`` is a file with the cluster's CA, unless ``addresses`` has it."""
        self._zone = zone
        # What may be refused comes first: there is nothing to close then.
        login = self._login = read_login(addresses, secure)
        self._trust = login.trust()
        self._timeout = arguments.timeout_microseconds(timeout_seconds)
        self._software = software
        attempts = in_turn(login.addresses)
        while True:
            try:
                self._connect(attempts.pop(0), only_given)
                return
            except NoNodeReachable:
                if not attempts:
                    raise

    def _connect(self, addresses: list[Address], only_given: bool) -> None:
        self._addresses = addresses
        self._begin()
        self._session.user, self._session.key = self._login.user, self._login.key
        self._session.trust = self._trust
        self._session.routes.only_given = only_given
        _open_clients.add(self)
        try:
            with self._mutex:
                self._session.start()
            self._run(self._session.updates.make_question())
            if problem := self._session.routes.zone_problem():
                warnings.warn(problem, stacklevel=4)  # the line that connects
        except BaseException:
            self.close()
            raise

    def _begin(self) -> None:
        """Set up what belongs to one process."""
        self._mutex = threading.Lock()
        self._leader: _Call | None = None
        self._followers: dict[_Call, None] = {}
        self._watch_until = NEVER  # when the leader looks up by itself
        self._in_turn = False  # at the beginning of a turn: the last one has not come to its end
        self._crowded = 0  # the number of requests until one thread may be alone again
        self._sockets = Sockets(is_direct=self._trust is None)
        self._is_direct = self._sockets.is_direct
        self._session = Session(
            self._sockets, self._addresses, os.urandom(8), self._software, self._timeout
        )
        self._session.routes.zone = self._zone

    def _go_on_in_child(self) -> None:
        """Leave connections, put ids and locks to the process that this one was forked from.

        Nothing is connected to before the first request. A lock may have been held by a thread
        that is only in the parent.
        """
        known = self._session
        self._sockets.leave()
        self._begin()
        self._session.know(known)

    # The store.

    @overload
    def table(self, name: str) -> Table: ...
    @overload
    def table(self, name: str, *, values: Codec[V]) -> Table[V]: ...
    def table(self, name: str, *, values: Codec[Any] = BYTES) -> Table[Any]:
        """Return a table by name; nothing is asked until its first use.

        The table ``default`` is always there. ``values`` says what the values are: ``kvorum.TEXT``,
        ``kvorum.JSON`` or a codec of one's own; bytes if it is left out.
        """
        return Table(self, arguments.table_name(name), arguments.codec_of(values))

    def _draw_id(self) -> bytes:
        return os.urandom(8)

    def _entered(self) -> Session:
        return self._session

    def close(self) -> None:
        """End all connections. Requests of other threads end with an error."""
        with self._mutex:
            if self._session.closed:
                return
            _open_clients.discard(self)
            self._session.close()
            leader = self._leader
            if leader is not None:
                self._sockets.wake()  # It shuts the sockets when it sees that all is over.
            else:
                self._sockets.shut()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:  # fmt: skip
        self.close()

    # Running requests.

    def _run(self, request: Request[T]) -> T:
        if not self._is_direct:
            return super()._run(request)
        if self._mutex.locked() or self._leader is not None:
            self._crowded = CROWDED
        if self._crowded:
            self._crowded -= 1
            return super()._run(request)
        call = None
        try:
            with self._mutex:
                self._sockets.now = monotonic_ns() // 1000
                is_alone = self._leader is None and not self._in_turn and self._session.is_calm()
                if is_alone:
                    self._ask_alone(request)
                    if not request.done:
                        call = _Call()
                        call.open = 1
                        request.on_done = call.settled
            if call is not None:
                self._wait(call, [request])
        except BaseException:
            self._withdraw(call or _Call(), [request])
            raise
        return request.outcome() if is_alone else super()._run(request)

    def _ask_alone(self, request: Request[Any]) -> None:
        """Submit the only request, and wait a moment for its answer.

        It is one turn: an exception from outside, also one that comes between the arrival of the
        answer and its reading, leaves it without an end.
        """
        session, sockets = self._session, self._sockets
        self._in_turn = True
        session.submit(request)
        contact = request.contact
        if contact is not None:
            sockets.exchange(contact.channel, session)
        if not session.closed:
            sockets.flush()
        self._in_turn = False

    def _release(self, puts: Iterable[requests.Put[Any]]) -> None:
        with self._mutex:
            for put in puts:
                self._session.release(put)

    def _submit(self, made: list[Any], call: _Call) -> None:
        try:
            with self._mutex:
                self._begin_turn()
                if self._leader is None:
                    self._look_up()
                for request in made:
                    request.on_done = call.settled
                    call.open += 1
                    self._session.submit(request)
                self._end_turn()
                if (
                    self._leader is not None
                    and 0 <= self._session.next_deadline() < self._watch_until
                ):
                    self._sockets.wake()
        except BaseException:
            self._withdraw(call, made)
            raise

    def _wait(self, call: _Call, made: list[Any]) -> None:
        try:
            while self._has_to_wait(call, made):
                signal = call.signal
                if self._leader is call:
                    self._lead()
                elif signal is not None:  # Else it was woken in the meantime.
                    signal.acquire()
        except BaseException:
            self._withdraw(call, made)
            raise

    def _has_to_wait(self, call: _Call, made: list[Any]) -> bool:
        """Return whether answers are missing. The call then leads, or has a signal to sleep on."""
        with self._mutex:
            if self._leader is not call:
                # Counted anew, as a turn may have ended between a request's end and the counting.
                call.open = sum(not request.done for request in made)
            if call.open <= call.enough:
                self._leave(call)
                return False
            if self._leader is None:
                self._followers.pop(call, None)
                self._leader = call
            if self._leader is call:
                # What a turn has left unfinished is not waited for.
                deadline = 0 if self._in_turn else self._session.next_deadline()
                self._watch_until = deadline if deadline >= 0 else NEVER
            else:
                self._followers[call] = None
                call.signal = threading.Lock()
                call.signal.acquire()
            return True

    def _lead(self) -> None:
        """Wait until something arrives or is due, and take a turn for all threads."""
        sockets = self._sockets
        until = self._watch_until
        events = sockets.watch(None if until == NEVER else max(0, until - sockets.now) / 1_000_000)
        with self._mutex:
            self._begin_turn()
            if not self._session.closed:
                sockets.deliver_events(events, self._session)
                self._session.advance()
            self._end_turn()

    def _leave(self, call: _Call) -> None:
        """Let another thread lead if this call has led, or was woken to do so."""
        self._followers.pop(call, None)
        if self._leader is call:
            self._leader = None
            if self._session.closed:
                self._sockets.shut()
        if self._leader is None:
            for follower in self._followers:
                if follower.signal is not None:
                    follower.wake()
                    break

    def _withdraw(self, call: _Call, made: list[Any]) -> None:
        """End a call that an exception from outside has interrupted."""
        with self._mutex:
            self._leave(call)
            for request in made:
                self._session.abandon(request)
            if self._in_turn and not self._session.closed:
                self._sockets.wake()  # The leader, if there is one, begins anew.
            for follower in self._followers:  # Their requests may be done and not counted.
                follower.wake()

    def _begin_turn(self) -> None:
        self._sockets.now = monotonic_ns() // 1000
        if self._in_turn and not self._session.closed:
            self._session.start_anew()
        self._in_turn = True

    def _look_up(self) -> None:
        """Take what has arrived while no thread was watching: a node may have ended meanwhile.

        What is sent to it all the same may have been done, for all that anybody can tell.
        """
        if not self._session.closed:
            self._sockets.deliver_events(self._sockets.watch(0), self._session)
            self._session.advance()

    def _end_turn(self) -> None:
        if not self._session.closed:
            self._sockets.flush()
        self._in_turn = False


def _go_on_in_child() -> None:
    for client in list(_open_clients):
        client._go_on_in_child()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_go_on_in_child)


refer_to_tables(Client, Table)
BlockingTable = Table  # its name where Table was that of both clients' tables
