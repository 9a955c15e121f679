"""Runs of records and control messages are spread over iterations, and stay in order."""

from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.background.scheduler import STEP_US
from kvorum.protocol.connections.input_pacing import PACED_BATCH_BYTES_MIN
from kvorum.wire.codec import decode_control, encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ROLE_CONTROL, ROLE_DATA
from kvorum.wire.messages.reaping import GenerationQuery
from kvorum.wire.record_runs import pack_run
from tests.support.fakes.recording import OneNode, RecordingHandler, generation_of
from tests.support.records import dot, record_of_dots
from tests.unit.protocol.connections.test_sessions import TOPOLOGY, AcceptingNode, FakeConnection

FRAME_US = STEP_US * 2 // 5  # Three frames use up an iteration's time.
LONG_KEY = b"k" * 1000
RECORD = encode_stored_record(NO_LOCAL_DOT, LONG_KEY, record_of_dots([dot(1, 1)], [dot(1, 1)]))


def resume(connection: FakeConnection) -> None:
    connection.session.handle_frames([])
    connection.session.resume_if_ready()


class Receiver:
    """Member 2. Each response that it queues takes ``FRAME_US`` of CPU time."""

    def __init__(self, monkeypatch) -> None:
        acceptor, sender = AcceptingNode(), OneNode(1, topology=TOPOLOGY).connect()
        self.harness, self.link = acceptor.harness, sender.env.links[2]
        self.data = acceptor.accept(sender.node.handshakes.hello(2, ROLE_DATA))
        self.control = acceptor.accept(sender.node.handshakes.hello(2, ROLE_CONTROL))
        self.data.take()
        self.control.take()
        self.requests_us = 0
        self.harness.env.cpu_time = lambda: (
            self.requests_us + FRAME_US * (len(self.data.frames) + len(self.control.frames))
        )
        monkeypatch.setattr(FakeConnection, "schedule_held_frames", resume)

    def receive_batches(self, count: int, kind: str) -> None:
        key, payloads = self.harness.key(LONG_KEY), []
        arguments = self.harness.ring.epoch, generation_of(self.harness.node, key)
        for _ in range(count):
            for _ in range(1 if kind == "get" else PACED_BATCH_BYTES_MIN // len(RECORD) + 1):
                if kind == "get":
                    self.link.get(key, *arguments, RecordingHandler())
                elif kind == "put":
                    self.link.put(key, RECORD, *arguments, RecordingHandler())
                else:
                    self.link.send_put_op(pack_run([(key, RECORD)], *arguments), RecordingHandler())
            payloads += [frame[LENGTH_BYTES:] for frame in self.link.take_frames(0)]
        self.data.session.handle_frames(payloads)

    def receive_messages(self, count: int) -> None:
        queries = [encode(GenerationQuery(number))[LENGTH_BYTES:] for number in range(count)]
        self.control.session.handle_frames(queries)


def test_burst_of_runs_is_spread_over_iterations(monkeypatch) -> None:
    receiver = Receiver(monkeypatch)
    receiver.receive_batches(7, "run")
    for handled in (3, 6):
        assert (len(receiver.data.frames), receiver.data.reading) == (handled, False)
        receiver.harness.advance(1)
    assert (len(receiver.data.frames), receiver.data.reading) == (7, True)


def test_batches_of_requests_do_not_use_up_the_time(monkeypatch) -> None:
    receiver = Receiver(monkeypatch)
    receiver.receive_batches(7, "put")
    assert len(receiver.data.frames) == 7


def test_connections_share_the_time_but_small_batches_never_wait(monkeypatch) -> None:
    receiver = Receiver(monkeypatch)
    receiver.receive_messages(3)
    receiver.receive_batches(2, "get")
    receiver.receive_batches(1, "run")
    assert len(receiver.data.frames) == 2


def test_later_frames_do_not_overtake_waiting_ones(monkeypatch) -> None:
    receiver = Receiver(monkeypatch)
    receiver.receive_messages(5)
    receiver.receive_messages(1)
    assert len(receiver.control.frames) == 3
    receiver.harness.advance(1)
    responses = [decode_control(payload).partition for payload in receiver.control.take()]
    assert responses == [0, 1, 2, 3, 4, 0]


def test_waiting_frames_get_as_much_time_as_requests_have_taken(monkeypatch) -> None:
    receiver = Receiver(monkeypatch)
    receiver.receive_batches(20, "run")
    receiver.requests_us += 10 * FRAME_US
    receiver.harness.advance(1)
    assert len(receiver.data.frames) == 3 + 10


def test_earlier_requests_do_not_lengthen_the_first_iteration_of_a_burst(monkeypatch) -> None:
    receiver = Receiver(monkeypatch)
    receiver.requests_us += 10 * FRAME_US
    receiver.receive_batches(20, "run")
    assert len(receiver.data.frames) == 3
