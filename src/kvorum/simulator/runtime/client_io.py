"""The I/O adapter that runs a session of the real client library on the simulated network."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final

from mypy_extensions import mypyc_attr

from kvorum.base.overrides import override
from kvorum.client.core.connection_pool import IoAdapter
from kvorum.client.core.session import ClientSession
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import Put, Request
from kvorum.client.runtime.base import BaseRuntime
from kvorum.simulator.runtime.client_world import ClientWorld
from kvorum.simulator.runtime.network import Attempt, End, Receiver

# The reading of a client's monotonic clock when the simulation begins.
CLOCK_START_US: Final = 1_000_000_000


class Channel(Receiver):
    """One connection of a client."""

    def __init__(self, client: "SimulatedIoAdapter", number: int, target: int) -> None:
        self.client = client
        self.number = number
        self.end: End | None = None
        self.attempt: Attempt = client.world.network.connect(client.host, target, self)

    @override
    def on_connected(self, end: End) -> None:
        self.end = end
        self.client.call_session(lambda session: session.on_opened(self.number))

    @override
    def on_refused(self, cause: str) -> None:
        self.client.channels.pop(self.number, None)
        self.client.call_session(lambda session: session.on_closed(self.number, cause, True))

    @override
    def on_data(self, data: bytes) -> None:
        self.client.call_session(lambda session: session.on_received(self.number, data))

    @override
    def on_end(self, cause: str) -> None:
        self.client.channels.pop(self.number, None)
        self.client.call_session(lambda session: session.on_closed(self.number, cause))


@mypyc_attr(allow_interpreted_subclasses=True)
class SimulatedIoAdapter(IoAdapter):
    """Drives one client session, and opens its connections from the client's own host."""

    def __init__(
        self,
        world: ClientWorld,
        host: int,
        addresses: list[Address],
        client_id: bytes,
        timeout: int,
        software: str = "",
    ) -> None:
        self.world = world
        self.host = host
        self.channels: dict[int, Channel] = {}
        self.now = CLOCK_START_US
        self._wakes_at = -1
        self.session = ClientSession(self, addresses, client_id, software, timeout)

    def ask(self, request: Request[Any], then: Callable[[], None]) -> None:
        """Submit a request. When it completes, ``then`` is called as a separate event."""
        request.on_done = partial(self.world.schedule.after, 0, then)
        self.call_session(lambda session: session.submit(request))

    # Methods called by the session.

    @override
    def open(self, channel: int, address: Address, turn: int) -> None:
        target = self.world.member_at(address)
        self.channels[channel] = Channel(self, channel, target)

    @override
    def send(self, channel: int, frame: bytes) -> None:
        connection = self.channels.get(channel)
        if connection is not None and connection.end is not None:
            if self.world.formatter is not None:
                self.world.formatter.sent(connection.end, frame)
            connection.end.send(frame)

    @override
    def close(self, channel: int) -> None:
        connection = self.channels.pop(channel, None)
        if connection is not None:
            connection.attempt.abandoned = True
            if connection.end is not None:
                connection.end.close()

    def call_session(self, job: Any) -> None:
        """Run ``job`` on the session, and schedule a wakeup for the session's next deadline."""
        self.now = CLOCK_START_US + self.world.schedule.now
        job(self.session)
        deadline = self.session.next_deadline()
        if deadline >= 0:
            due = deadline - CLOCK_START_US
            if self._wakes_at < 0 or due < self._wakes_at:
                self._wakes_at = max(due, self.world.schedule.now)
                self.world.schedule.at(self._wakes_at, self._advance, self._wakes_at)

    def _advance(self, due: int) -> None:
        if self._wakes_at == due:
            self._wakes_at = -1
            self.call_session(lambda session: session.advance())


class SimulatedRuntimeBase(BaseRuntime):
    """What the runtimes of the simulator's blocking and asyncio clients have in common."""

    def __init__(self, io: SimulatedIoAdapter, timeout: int, kind: str) -> None:
        super().__init__(timeout)
        self._io = io
        self._schedule = io.world.schedule
        self._name = f"{kind}/{io.host}"

    @override
    def release(self, puts: Iterable[Put[Any]]) -> None:
        for put in puts:
            self._io.session.release(put)

    @override
    def session(self) -> ClientSession:
        return self._io.session

    @override
    def draw_id(self) -> bytes:
        return self._schedule.random_for(self._name).randbytes(8)

    @override
    def now(self) -> int:
        return self._schedule.now

    @override
    def lease_now(self) -> int:
        return self.now()
