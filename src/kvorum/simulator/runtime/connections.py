"""The connections of a simulated node.

Incoming bytes are handled in the node's next event loop iteration, and output is sent when an
iteration ends. The protocol sessions, and the code that maintains connections to peers, are the
same as in the real server (``protocol/connections``).
"""

from typing import TYPE_CHECKING

from kvorum.base.overrides import override
from kvorum.protocol.connections.inbound import InboundSession
from kvorum.protocol.connections.outbound import open_session
from kvorum.protocol.connections.peer_connector import Connector, PeerConnections
from kvorum.protocol.connections.session import LARGE_FRAME, ConnectionSession, SessionConnection
from kvorum.simulator.runtime.network import Attempt, End, Receiver
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.framing import BATCH, BATCH_RESPONSE, PUT, FrameInvalid

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process


def messages_in(payload: bytes) -> int:
    """Return the number of messages in a frame, counting each request or response of a batch."""
    if payload[0] in (BATCH, BATCH_RESPONSE):
        # The header of both frame types contains the number of entries.
        return int.from_bytes(payload[2:4], "little")
    return 1


class SimulatedConnection(SessionConnection, Receiver):
    """The process's side of one connection."""

    session: ConnectionSession

    def __init__(self, process: "Process", output_bytes_max: int) -> None:
        super().__init__(output_bytes_max)
        self.process = process
        self.socket: End | None = None
        self.output: list[bytes] = []
        # Once this is set, nothing more is sent, not even frames that are already queued.
        self.gone = False

    # Methods called by the network, between event loop iterations.

    @override
    def on_connected(self, end: End) -> None:
        self.socket = end
        self.process.arrived(self, self.begin, b"")

    @override
    def on_refused(self, cause: str) -> None:
        self.process.arrived(self, self.finish, b"")

    @override
    def on_data(self, data: bytes) -> None:
        self.process.arrived(self, self.take_in, data)

    @override
    def on_end(self, cause: str) -> None:
        self.process.arrived(self, self.finish, b"")

    # Methods called during an event loop iteration.

    def begin(self, data: bytes) -> None:
        self.session.begin()

    def take_in(self, data: bytes) -> None:
        session = self.session
        try:
            payloads = session.read_frames(data)
            for payload in payloads:
                self.note(payload)
            session.handle_frames(payloads)
        except (FrameInvalid, MessageInvalid) as error:
            session.on_invalid(str(error), data)

    def note(self, payload: bytes) -> None:
        """Count the messages in a received frame. The simulated CPU time depends on this count."""
        self.process.messages += messages_in(payload)

    def finish(self, data: bytes) -> None:
        """Handle a connection that was closed or refused."""
        self.gone = True
        self.output = []
        self.closed = True
        self.on_closed()

    def on_closed(self) -> None:
        self.session.on_closed()

    # Methods called by the session and the node.

    @override
    def send(self, frame: bytes) -> None:
        if not self.dirty:
            self.dirty = True
            self.process.unsent.append(self)
        self.output.append(frame if len(frame) <= LARGE_FRAME else self.apply_output_limit(frame))

    @override
    def send_all(self, frames: list[bytes]) -> None:
        if not self.dirty:
            self.dirty = True
            self.process.unsent.append(self)
        self.output += frames

    @property
    @override
    def unsent(self) -> int:
        """Always 0, because the simulated network accepts all output immediately."""
        return 0

    @override
    def pause_reading(self) -> None:
        """Do nothing, because the session buffers the input that arrives while it is paused."""

    @override
    def resume_reading(self) -> None: ...

    @override
    def schedule_held_frames(self) -> None:
        self.process.put_off[self] = None

    def go_on(self) -> None:
        """Process deferred input, once the event loop iteration has handled all new input."""

    def flush(self) -> None:
        """Send the output of the current event loop iteration."""
        self.dirty = False
        self.large_output = 0
        output, self.output = self.output, []
        if self.socket is not None and not self.gone:
            formatter = self.process.world.formatter
            if formatter is not None:
                for frame in output:
                    formatter.sent(self.socket, frame)
            self.socket.send(b"".join(output))

    @override
    def end(self) -> None:
        if self.closed:
            return
        self.closed = True
        self.on_closed()
        if self.dirty:
            self.process.close_after_turn.append(self)
        else:
            self.hang_up()

    def hang_up(self) -> None:
        self.gone = True
        if self.socket is not None:
            self.socket.close()

    @override
    def abort(self) -> None:
        self.output = []
        if not self.closed:
            self.closed = True
            self.on_closed()
        self.hang_up()

    @override
    def cut_off(self, reason: str) -> None:
        if not self.closed:
            self.process.env.report("client_cut_off", peer=self.peer_name(), reason=reason)
            self.abort()

    @override
    def peer_name(self) -> str:
        return "" if self.socket is None else f"host {self.socket.other.host}"


class SimulatedOutboundConnection(SimulatedConnection):
    """A connection that this process opens to another member."""

    def __init__(self, process: "Process", connector: Connector) -> None:
        super().__init__(process, process.config.peer_queue_bytes_max)
        self.connector = connector
        self.session = open_session(self, connector)
        self.attempt: Attempt = process.world.network.connect(
            process.machine.member, connector.member.id, self, connector.peers.backoff_limit_us
        )

    @property
    @override
    def is_retransmitting(self) -> bool:
        socket = self.socket
        if socket is None or not socket.held_up:
            return False
        if not socket.path.cuts and self.process.env.faults.hit("connection.goes_on"):
            socket.go_on()
        return True

    @override
    def begin(self, data: bytes) -> None:
        super().begin(data)
        self.connector.on_connected(self)

    @override
    def on_refused(self, cause: str) -> None:
        self.process.arrived(self, lambda _: self.connector.on_failed(self, cause, True), b"")

    @override
    def on_closed(self) -> None:
        self.attempt.abandoned = True
        super().on_closed()


class SimulatedPeers(PeerConnections):
    """All connections of a process to other members."""

    def __init__(self, process: "Process") -> None:
        super().__init__(process.node)
        self._process = process
        me = process.machine.member
        self.keep([member for member in process.node.ring.topology.members if member.id != me])

    @override
    def dial(self, connector: Connector) -> SessionConnection:
        return SimulatedOutboundConnection(self._process, connector)


class SimulatedInboundConnection(SimulatedConnection):
    """A connection that a member or client has opened to this process.

    ``puts`` maps request numbers to put ids, so that the observer can check the responses.
    """

    accepted: InboundSession

    def __init__(self, process: "Process", end: End) -> None:
        super().__init__(process, process.config.client_output_bytes_max)
        self.accepted = InboundSession(process.accepted, self)
        self.session = self.accepted
        self.socket = end
        self.puts: dict[int, bytes] = {}
        end.owner = self

    @override
    def note(self, payload: bytes) -> None:
        super().note(payload)
        if self.accepted.is_established and not self.accepted.is_member:
            self.process.world.observer.on_client_frame(self, payload)
        if payload[0] == PUT:
            self.process.world.observer.on_put_received(self, payload)

    @override
    def proven_name(self) -> str | None:
        """Return the member name that the peer's certificate would have if TLS were simulated."""
        if self.process.accepted.access is None or self.socket is None:
            return None
        caller = self.process.world.all_machines.get(self.socket.other.host)
        return "" if caller is None else caller.name

    @override
    def go_on(self) -> None:
        if not self.closed:
            self.take_in(b"")
            self.accepted.resume_if_ready()

    @override
    def apply_output_limit(self, frame: bytes) -> bytes:
        return self.accepted.apply_output_limit(frame)

    @override
    def flush(self) -> None:
        if not self.gone:
            self.process.world.observer.on_frames_leave(self, self.output)
        if self.puts and not self.gone:
            observer = self.process.world.observer
            for frame in self.output:
                observer.on_answer_leaves(self.process, self, frame)
        super().flush()
        if self.accepted.held:
            self.schedule_held_frames()
