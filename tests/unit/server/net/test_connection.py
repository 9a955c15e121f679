"""Tests for backpressure, error handling and shutdown on native protocol connections."""

import asyncio
from time import monotonic
from typing import Any, cast

import pytest

from kvorum.api.admin.server import AdminPort
from kvorum.api.http.server import IDLE_AFTER_US, HttpServer
from kvorum.base.config import NodeConfig
from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.client.ops.requests import decode_failure
from kvorum.errors import NOT_OWNER
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.connections.inbound import DISMISSAL_US, STOPPED, CleanShutdown
from kvorum.protocol.node import Node
from kvorum.server.net.connection import HELLO_SECONDS, Connection, InboundConnection, Listener
from kvorum.server.net.outbound import OutboundConnection
from kvorum.server.node_driver import NodeDriver
from kvorum.server.process import _Process
from kvorum.wire.batch_client import OK
from kvorum.wire.client_frames import get_frame, get_ok_frame, put_frame, unpack_request_number
from kvorum.wire.codec import decode_control, decode_reply, encode
from kvorum.wire.framing import GET_OK, PUT_OK, REFUSED, WELCOME, FrameReader, frame
from kvorum.wire.messages import ROLE_FORWARD, STOPPING, Hello, Reject, TableAnswer, TableCreate
from tests.support.fakes.admin import ADDRESS, idle_node
from tests.support.fakes.http_node import FakeTransport, FakeTurns, HttpNode, request
from tests.support.fakes.recording import OneNode, a_record
from tests.support.mentions import assert_mentions
from tests.support.processes.raw_client import client_hello

OUTPUT_BYTES_MAX = 1 << 20
VALUE = b"v" * 300_000


class Caller:
    """A fake client connection to one node. The test itself plays the other nodes."""

    def __init__(
        self,
        one: OneNode | None = None,
        hello: Hello | None = None,
        listener: Listener | None = None,
    ) -> None:
        config = NodeConfig(client_output_bytes_max=OUTPUT_BYTES_MAX)
        self.one = one or OneNode(count=1, n=1, durable=False, config=config)
        self.listener = listener or Listener(cast(NodeDriver, FakeTurns(self.one)), config)
        self.driver = cast(FakeTurns, self.listener.driver)
        self.transport = FakeTransport()
        self.connection: InboundConnection = self.listener.accept()
        self.connection.connection_made(cast(Any, self.transport))
        self.reader = FrameReader(1 << 30)
        self.send(encode(hello or client_hello()))
        assert [payload[0] for payload in self.take()] == [WELCOME]

    def send(self, data: bytes) -> None:
        self.connection.data_received(data)
        self.driver.end()

    def take(self) -> list[bytes]:
        """Return the frames that the node has written since the last call."""
        written, self.transport.written = self.transport.written, b""
        return self.reader.feed(written)

    def gets(self, count: int) -> bytes:
        return b"".join(
            get_frame(number, 0, DEFAULT_TABLE_ID, b"alice", b"", 0, 255)
            for number in range(1, count + 1)
        )

    def put(self, number: int) -> bytes:
        steady = self.one.node.handshakes.steady
        return put_frame(
            number,
            0,
            DEFAULT_TABLE_ID,
            b"alice",
            b"",
            b"",
            b"book",
            b"",
            b"client 1",
            number,
            steady,
            1,
            2,
            0,
            255,
            0,
        )


@pytest.fixture
def caller() -> Caller:
    """A client of a node that stores one large value."""
    caller = Caller()
    caller.one.put(value=VALUE, w=1, durability=0)
    return caller


def test_requests_are_deferred_while_a_connection_has_too_much_pending_output(
    caller: Caller,
) -> None:
    caller.connection.data_received(caller.gets(20))
    iterations = 0
    responses: list[bytes] = []
    while caller.driver.arrived or caller.driver.deferred:
        caller.driver.end()
        written = len(caller.transport.written)
        assert written < OUTPUT_BYTES_MAX + len(VALUE) + 1000
        responses += caller.take()
        iterations += 1
        assert caller.transport.reading == (len(responses) == 20)
    assert [payload[0] for payload in responses] == [GET_OK] * 20
    assert iterations == 5
    assert not caller.connection.closed


def test_input_is_processed_together_at_end_of_loop_iteration(caller: Caller) -> None:
    for _ in range(2):
        caller.connection.data_received(caller.gets(1))
    assert caller.take() == []
    caller.driver.end()
    assert [payload[0] for payload in caller.take()] == [GET_OK] * 2


def raise_for_requests(patch: pytest.MonkeyPatch, error: Exception) -> None:
    def on_client(*_: object) -> None:
        raise error

    patch.setattr(Node, "on_client", on_client)


def test_unexpected_exception_closes_only_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller()
    other = Caller(caller.one)
    error = ValueError("nobody thought of this")
    logged = caller.one.env.internal_errors = []
    with monkeypatch.context() as patch:
        raise_for_requests(patch, error)
        caller.send(caller.gets(1))
    assert logged == [error]
    assert caller.connection.closed
    assert caller.one.env.reported[-1][0] == "unexpected_input"
    assert caller.one.env.counters.internal_errors == 1
    other.send(other.gets(1))
    assert [payload[0] for payload in other.take()] == [GET_OK]


def test_assertion_error_propagates_to_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    caller = Caller()
    raise_for_requests(monkeypatch, AssertionError("a dot came twice"))
    with pytest.raises(AssertionError, match="a dot came twice"):
        caller.send(caller.gets(1))


class SilentlyClosedTransport(FakeTransport):
    """A transport that was closed without notice: its connection attempt was canceled as it
    succeeded.
    """

    def write(self, data: bytes) -> None:
        raise RuntimeError("the handler is closed")


@pytest.mark.parametrize("is_aborted", [True, False])
def test_write_to_closed_transport_closes_connection_without_raising(is_aborted: bool) -> None:
    """On a busy machine, output may be flushed before the connection learns that it is closed."""
    caller = Caller()
    caller.connection.transport = cast(Any, SilentlyClosedTransport())
    caller.connection.send(b"late")
    if is_aborted:
        caller.connection.abort()
    caller.connection.flush()
    assert (caller.connection.closed, caller.listener.clients_open) == (True, 0)


def test_request_processing_pauses_until_client_reads_its_responses(
    caller: Caller,
) -> None:
    caller.send(caller.gets(20))
    caller.connection.pause_writing()
    caller.transport.unread = OUTPUT_BYTES_MAX
    caller.driver.end()
    assert len(caller.take()) == 4
    assert not caller.driver.deferred, "processing is paused until the client reads"
    assert not caller.transport.reading

    caller.transport.unread = 0
    caller.connection.resume_writing()
    while caller.driver.deferred:
        caller.driver.end()
    assert len(caller.take()) == 16
    assert caller.transport.reading


def test_client_that_stops_reading_is_disconnected_after_timeout(caller: Caller) -> None:
    caller.send(caller.gets(1))
    caller.transport.unread = 100
    caller.connection.pause_writing()
    timeout_seconds = caller.one.config.unread_timeout_ms / 1000
    caller.transport.unread = 50
    caller.driver.loop.ring(timeout_seconds)
    assert not caller.connection.closed, "the client is still reading, although slowly"
    caller.driver.loop.ring(timeout_seconds)
    assert caller.connection.closed
    assert caller.one.env.reported[-1][0] == "client_cut_off"


def test_slow_reader_stays_connected_while_write_buffer_grows(caller: Caller) -> None:
    caller.transport.unread = 100
    caller.connection.pause_writing()
    write = caller.transport.write

    def write_unread(data: bytes) -> None:
        write(data)
        caller.transport.unread += len(data)

    caller.transport.write = write_unread
    caller.send(caller.gets(1))
    caller.transport.unread -= 1
    caller.driver.loop.ring(caller.one.config.unread_timeout_ms / 1000)
    assert not caller.connection.closed


def test_output_limit_counts_responses_expected_from_other_replicas() -> None:
    one = OneNode(config=NodeConfig(client_output_bytes_max=OUTPUT_BYTES_MAX)).connect()
    one.put(value=VALUE, w=1, durability=0)
    record = record_of(one.store.get(one.key()) or b"")
    caller = Caller(one)
    caller.send(caller.gets(20))
    for answered in range(0, 20, 4):
        assert caller.connection.in_flight == 4
        assert caller.transport.reading == (answered == 16)
        assert caller.take() == []
        (member,) = [member for member in one.others if one.asked(member)]
        one.answers(member, *[a_record(record)] * 4)
        caller.driver.end()
        assert [payload[0] for payload in caller.take()] == [GET_OK] * 4
        caller.driver.end()
    assert caller.connection.awaited_bytes == 0


def test_responses_beyond_the_output_limit_are_replaced_by_overload_errors(caller: Caller) -> None:
    response = get_ok_frame(7, 0, 1, b"", b"", 1, VALUE)
    for _ in range(20):
        caller.connection.send(response)
    caller.driver.end()
    kinds = [payload[0] for payload in caller.take()]
    assert kinds == [GET_OK] * 7 + [REFUSED] * 13
    assert not caller.connection.closed
    assert caller.one.env.counters.overloads == 13


def test_single_response_may_exceed_output_limit(caller: Caller) -> None:
    caller.connection.send(get_ok_frame(7, 0, 1, b"", b"", 1, bytes(3 * OUTPUT_BYTES_MAX)))
    caller.driver.end()
    assert [len(payload) > 3 * OUTPUT_BYTES_MAX for payload in caller.take()] == [True]


def test_malformed_frame_is_rejected_with_a_reason_before_the_connection_closes() -> None:
    caller = Caller()
    caller.send(frame(b"\x7f"))
    (payload,) = caller.take()
    reply = decode_reply(payload)
    assert isinstance(reply, Reject)
    assert (reply.code, reply.text) == ("malformed", caller.one.env.reported[-1][1]["reason"])
    assert caller.one.env.counters.bad_frames == 1
    assert caller.connection.closed


def test_stopping_node_starts_no_new_requests_and_notifies_client() -> None:
    """Without the notice, clients would report an unknown outcome for puts that never started."""
    one = OneNode(durable=False).connect()
    caller = Caller(one)
    caller.send(caller.put(1))
    caller.listener.closing = True
    caller.send(caller.put(2))
    caller.listener.close_finished()
    assert not caller.connection.closed, "a response is still pending"
    for member in one.others:
        one.answers(member, OK)
    caller.listener.close_finished()
    assert not caller.connection.closed, "the response has not been written yet"
    caller.driver.end()
    caller.listener.close_finished()
    response, stop_notice = caller.take()
    assert (response[0], unpack_request_number(response, 4)[0]) == (PUT_OK, 1)
    assert decode_reply(stop_notice) == Reject(STOPPING, "this node is stopping")
    assert caller.connection.closed
    assert one.env.counters.puts == 1


def test_stopping_node_rejects_forwarded_requests_as_if_it_were_not_an_owner() -> None:
    """Otherwise shutdown could interrupt forwarded requests and leave their outcome unknown."""
    one = OneNode(durable=False).connect()
    other = OneNode(2, topology=one.topology)
    caller = Caller(one, other.node.handshakes.hello(one.me, ROLE_FORWARD))
    caller.listener.closing = True
    caller.send(caller.put(1) + caller.gets(1))
    caller.listener.close_finished()
    responses = [decode_failure(payload)[0] for payload in caller.take()]
    assert responses == [NOT_OWNER] * 2
    assert one.env.counters.puts == one.env.counters.gets == 0
    assert not caller.connection.closed
    caller.listener.close_finished(forwarders=True)
    (stop_notice,) = caller.take()
    assert decode_reply(stop_notice) == Reject(STOPPING, "this node is stopping")


def test_connection_limit_evicts_the_longest_idle_client_and_never_a_peer() -> None:
    one = OneNode(durable=False).connect()
    other = OneNode(2, topology=one.topology)
    member = Caller(one, other.node.handshakes.hello(one.me, ROLE_FORWARD))
    listener = member.listener
    waiting, idle = Caller(one, listener=listener), Caller(one, listener=listener)
    waiting.send(waiting.put(1))
    one.advance(1_000_000)
    recent = Caller(one, listener=listener)
    assert listener.clients_open == 3
    closed_states = []
    for _ in range(3):
        listener.make_room("no files are left")
        closed_states.append(
            [caller.connection.closed for caller in (waiting, idle, recent, member)]
        )
    assert closed_states == [
        [False, True, False, False],
        [False, True, True, False],
        [True] * 3 + [False],
    ]
    reply = decode_reply(idle.take()[-1])
    assert isinstance(reply, Reject)
    assert reply.code == STOPPING
    assert_mentions(reply.text, "idle", "other clients")
    assert listener.clients_open == 0


def test_stopping_node_closes_connection_only_after_output_is_sent(caller: Caller) -> None:
    """Closing earlier would lose the rest of a large response, and all responses after it."""
    caller.send(caller.gets(1))
    caller.transport.unread = 100
    caller.listener.closing = True
    caller.listener.close_finished()
    assert caller.listener.busy
    assert not caller.connection.closed
    caller.transport.unread = 0
    assert not caller.listener.busy
    caller.listener.close_finished()
    assert caller.connection.closed


@pytest.mark.parametrize("disconnects", [True, False])
def test_stopping_node_lets_a_forwarding_member_close_the_connection(
    caller: Caller, disconnects: bool
) -> None:
    """If the node closed it, a reset could destroy the notice that no request was started."""
    caller.connection.forwards = True
    caller.connection.session._hello.role = ROLE_FORWARD
    stop = CleanShutdown(caller.listener, 1_000_000)
    assert stop.advance_stop() == DISMISSAL_US
    caller.driver.end()
    assert [decode_reply(payload).code for payload in caller.take()] == [STOPPING]
    assert not caller.transport.closed
    assert not stop.can_advance()
    if disconnects:
        caller.connection.connection_lost(None)
        assert stop.can_advance()
    else:
        caller.one.advance(DISMISSAL_US - 1)
        assert stop.advance_stop() == 1
        caller.one.advance(1)
    assert (stop.advance_stop(), stop.advance_stop()) == (0, STOPPED)


def start_shutdown_drain(caller: Caller, *services: HttpServer) -> asyncio.Task[None]:
    """Start the shutdown drain of a process that has this client and these HTTP servers."""
    driver = cast(Any, caller.driver)
    driver.loop = asyncio.get_running_loop()
    driver.env.stop_reason = ""
    process = _Process.__new__(_Process)
    process._config = caller.one.config
    process._http = [*services]
    return asyncio.create_task(process._drain_requests(driver, caller.listener))


def test_shutdown_waits_for_pending_http_responses() -> None:
    """Large responses are compressed in a thread, and shutdown must wait for that thread."""

    async def stop() -> None:
        http = HttpNode()
        http.one.put(value=VALUE, w=1, durability=0)
        client = http.client()
        client.send(request("GET", "/tables/default/keys/alice", Accept_Encoding="gzip"))
        administration = AdminPort(idle_node(OneNode()), ADDRESS)
        administration.accept().connection_made(cast(Any, FakeTransport()))
        end = start_shutdown_drain(Caller(http.one), administration, http.api)
        assert not (await asyncio.wait([end], timeout=0.05))[0]
        assert http.api._threads is not None
        http.api._threads.shutdown()
        for call in http.driver.loop.handed_over:
            call()
        (reply,) = client.take_now()
        assert reply.status == 200
        # Wait out the grace period in which the client may send another request.
        http.one.advance(IDLE_AFTER_US + 1)
        http.driver.end()
        await end

    asyncio.run(stop())


def test_shutdown_waits_for_response_to_table_change(monkeypatch: pytest.MonkeyPatch) -> None:
    """If shutdown waited only for puts and gets, the outcome of the change would be unknown."""
    # The peers stay silent, so the change can succeed only if this node is the only voter.
    monkeypatch.setattr("kvorum.protocol.tables.table_voters.voters_of", lambda topology: (1,))

    async def stop() -> None:
        one = OneNode(durable=False).connect()
        caller = Caller(one)
        caller.send(encode(TableCreate(1, "carts")))
        end = start_shutdown_drain(caller)
        assert not (await asyncio.wait([end], timeout=0.05))[0]
        one.advance(QUERY_TIMEOUT.us)
        caller.driver.end()
        await end
        assert isinstance(decode_control(caller.take()[0]), TableAnswer)

    asyncio.run(stop())


def test_outbound_connection_keeps_reading_while_writing_is_paused() -> None:
    """Otherwise two nodes that send each other many requests would deadlock."""
    transport = FakeTransport()
    outgoing = OutboundConnection.__new__(OutboundConnection)
    Connection.__init__(outgoing, cast(NodeDriver, None), OUTPUT_BYTES_MAX)
    outgoing.transport = cast(Any, transport)
    outgoing.pause_writing()
    assert transport.reading
    assert outgoing.paused
    outgoing.resume_writing()
    assert not outgoing.paused


def test_handshake_timeout_excludes_time_spent_in_the_tls_queue() -> None:
    one = OneNode(count=1, n=1, durable=False)
    listener = Listener(cast(NodeDriver, FakeTurns(one)), one.config)
    driver = cast(FakeTurns, listener.driver)
    kept_until = [monotonic()]

    class Busy(FakeTransport):
        def get_extra_info(self, name: str, default: Any = None) -> Any:
            return kept_until[0] if name == "kept_until" else super().get_extra_info(name, default)

    connection = listener.accept()
    connection.connection_made(cast(Any, Busy()))
    driver.loop.ring(HELLO_SECONDS)
    assert not connection.closed
    kept_until[0] -= HELLO_SECONDS + 1
    driver.loop.ring(HELLO_SECONDS)
    assert connection.closed
