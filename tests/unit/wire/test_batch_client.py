"""Batched requests between two nodes: batch limits, responses, timeouts and malformed frames."""

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from kvorum.base.durations import PEER_WAIT, STALLED_AFTER, UNRESPONSIVE_AFTER
from kvorum.wire import batch_client as module
from kvorum.wire.batch_client import (
    HEAD_BYTES,
    LATER,
    OK,
    OP_GET,
    OP_HEADER_BYTES,
    OP_PUT,
    OVERDUE,
    RECORD,
    RECORD_DAMAGED,
    RESPONSE_BYTES_MAX,
    RESPONSIVE,
    UNRESPONSIVE,
    UNWRITABLE,
    Link,
    pack_head,
    pack_op_header,
)
from kvorum.wire.batch_server import BatchHandler, BatchServer
from kvorum.wire.framing import LENGTH_BYTES, FrameInvalid
from tests.support.fakes.recording import (
    RecordingHandler,
    answers_payload,
    entries_of,
    mark_payload,
    number_of,
)

KEY = b"\1" + b"k" * 32
PEER = 2


class OpenLink:
    """An open link, with access to the frames that it sends."""

    def __init__(self, batch_bytes_max: int = 1 << 20, queue_bytes_max: int = 1 << 20) -> None:
        self.dirty: list[Link] = []
        self.in_use: dict[int, None] = {}
        self.link = Link(PEER, self.dirty, self.in_use, batch_bytes_max, queue_bytes_max)
        self.link.open(0)

    def put(self, handler: RecordingHandler, copy: bytes = b"copy") -> bool:
        return self.link.put(KEY, copy, 5, 6, handler)

    def get(self, handler: RecordingHandler) -> bool:
        return self.link.get(KEY, 5, 6, handler)

    def take(self, now: int = 0) -> list[bytes]:
        self.dirty.clear()
        return [frame[LENGTH_BYTES:] for frame in self.link.take_frames(now)]


def test_batch_numbers_wrap_around() -> None:
    sender = OpenLink()
    sender.link._number = 0xFFFFFFFE
    handlers = [RecordingHandler(wants_disk=True) for _ in range(2)]
    numbers = []
    for handler in handlers:
        sender.put(handler)
        (batch,) = sender.take()
        numbers.append(number_of(batch))
        sender.link.on_responses(answers_payload(numbers[-1], [OK]), 10)
    assert numbers == [0xFFFFFFFF, 0]
    sender.link.on_sync_ack(mark_payload(0xFFFFFFFF), 0)
    assert [handler.calls[-1][0] for handler in handlers] == ["disk", "ok"]
    sender.link.on_sync_ack(mark_payload(0), 0)
    assert handlers[1].calls[-1] == ("disk", PEER)


def test_batch_is_split_at_the_maximum_operation_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "COUNT_MAX", 3)
    sender = OpenLink()
    for _ in range(4):
        sender.put(RecordingHandler())
        sender.get(RecordingHandler())
    assert [len(entries_of(batch)) for batch in sender.take()] == [3, 3, 2]


@pytest.mark.parametrize("ask", [OpenLink.put, OpenLink.get])
def test_bytes_of_unanswered_requests_are_limited(ask: Callable[..., bool]) -> None:
    sender = OpenLink(queue_bytes_max=2 * (OP_HEADER_BYTES + len(KEY) + 7))
    assert ask(sender, RecordingHandler())
    assert ask(sender, RecordingHandler())
    refused = RecordingHandler()
    assert not sender.put(refused)
    sender.take()
    assert not sender.put(refused), "sent requests count until their response arrives"
    sender.link.on_responses(answers_payload(1, [OK, OK]), 10)
    assert sender.put(refused)
    assert refused.calls == []


def test_closed_link_rejects_requests() -> None:
    sender = OpenLink()
    sender.link.close()
    assert not sender.put(RecordingHandler())
    assert not sender.get(RecordingHandler())
    assert sender.dirty == []
    sender.link.probe()
    assert sender.dirty == []
    sender.link.close()


def test_each_stage_of_a_request_timeout_fires_once_and_in_order() -> None:
    sender = OpenLink()
    handler, other = RecordingHandler(), RecordingHandler()
    link = sender.link
    sender.get(handler)
    sender.take(1_000)
    hedge, timeout = link.latency.hedge_after, link.latency.timeout
    link.sweep(1_000 + hedge - 1)
    assert handler.calls == []
    sender.get(other)
    sender.take(1_000 + hedge)
    for now in (hedge, hedge + 1, timeout - 1):
        link.sweep(1_000 + now)
    assert handler.calls == [("slow", PEER)]
    assert link.state == RESPONSIVE
    for now in (timeout, timeout + 1):
        link.sweep(1_000 + now)
    assert handler.calls == [("slow", PEER), ("silence", PEER)]
    assert link.state == OVERDUE
    link.sweep(1_000 + UNRESPONSIVE_AFTER.us)
    assert link.state == UNRESPONSIVE
    assert other.calls == [("slow", PEER), ("silence", PEER)]
    link.on_responses(answers_payload(1, [OK]), UNRESPONSIVE_AFTER.us)
    assert link.state == RESPONSIVE
    assert handler.calls[-1] == ("ok", PEER), "a late response is still delivered"
    link.on_responses(answers_payload(2, [OK]), UNRESPONSIVE_AFTER.us)
    link.sweep(10 * UNRESPONSIVE_AFTER.us)


def test_slow_peer_connection_counts_as_stalled_until_a_response_arrives() -> None:
    sender = OpenLink()
    link = sender.link
    sender.get(RecordingHandler())
    sender.take(0)
    assert not link.is_stalled(STALLED_AFTER.us), "no sweep has run yet"
    link.sweep(STALLED_AFTER.us - 1)
    assert not link.is_stalled(STALLED_AFTER.us - 1)
    assert link.is_stalled(STALLED_AFTER.us)
    link.on_responses(answers_payload(1, [OK]), STALLED_AFTER.us)
    assert not link.is_stalled(2 * STALLED_AFTER.us)


def test_request_waiting_for_a_connection_is_notified_once_on_reconnect_or_timeout() -> None:
    sender = OpenLink()
    link = sender.link
    link.close()
    early, late = RecordingHandler(), RecordingHandler()
    link.wait(early, 0)
    link.wait(late, 10)
    assert link in sender.dirty, "the driver tries to connect"
    assert sender.take() == []
    link.sweep(PEER_WAIT.us - 1)
    assert early.calls == []
    assert link in sender.dirty, "the driver keeps trying to connect"
    link.sweep(PEER_WAIT.us)
    assert (early.calls, late.calls) == ([("lost", PEER)], [])
    link.open(PEER_WAIT.us)
    link.sweep(PEER_WAIT.us)
    link.sweep(2 * PEER_WAIT.us)
    assert (early.calls, late.calls) == ([("lost", PEER)], [("refusal", PEER, LATER, b"")])


def test_link_is_idle_only_without_pending_requests_or_waiters() -> None:
    sender = OpenLink(queue_bytes_max=2 * OP_HEADER_BYTES + 2 * len(KEY))
    link = sender.link
    sender.get(RecordingHandler())
    assert sender.in_use == {PEER: None}
    assert not link.is_idle, "the get has not been sent"
    sender.take()
    assert not link.is_idle, "the get has no response"
    assert not sender.put(RecordingHandler(), b"too long")
    link.on_responses(answers_payload(1, [LATER]), 10)
    assert not link.is_idle, "the get must be retried"
    link.sweep(10)
    assert not link.is_idle, "the put may be sent now"
    assert link.check_recovered()
    assert link.is_idle
    sender.in_use.clear()
    link.wait(RecordingHandler(), 10)
    assert sender.in_use == {PEER: None}
    assert not link.is_idle


INVALID = {
    "nothing": b"",
    "another number": answers_payload(2, [OK, OK]),
    "another count": answers_payload(1, [OK]),
    "statuses cut short": answers_payload(1, [OK, OK])[:-1],
}


@pytest.mark.parametrize("payload", INVALID.values(), ids=INVALID.keys())
def test_mismatched_response_frame_is_rejected_and_completes_no_request(payload: bytes) -> None:
    sender = OpenLink()
    handlers = [RecordingHandler(), RecordingHandler()]
    for handler in handlers:
        sender.get(handler)
    sender.take()
    with pytest.raises(FrameInvalid):
        sender.link.on_responses(payload, 10)
    sender.link.close()
    assert [handler.calls for handler in handlers] == [[("lost", PEER)]] * 2


TRUNCATED = {
    "its length": answers_payload(1, [OK, OK, (RECORD_DAMAGED, b"why"), OK])[:-14],
    "its text": answers_payload(1, [OK, OK, (RECORD_DAMAGED, b"why"), OK])[:-1],
    "the record": answers_payload(1, [OK, OK, (RECORD, b"record"), OK])[:-1],
}


@pytest.mark.parametrize("wants_disk", [True, False])
@pytest.mark.parametrize("payload", TRUNCATED.values(), ids=TRUNCATED.keys())
def test_truncated_response_frame_fails_the_remaining_requests(
    payload: bytes, wants_disk: bool
) -> None:
    sender = OpenLink()
    handlers = [
        RecordingHandler(),
        RecordingHandler(wants_disk),
        RecordingHandler(),
        RecordingHandler(),
    ]
    for handler in handlers:
        sender.put(handler)
    sender.take()
    with pytest.raises(FrameInvalid, match="truncated"):
        sender.link.on_responses(payload, 10)
    sender.link.close()
    acked = [("ok", PEER)]
    lost = [("lost", PEER)]
    assert [handler.calls for handler in handlers] == [
        acked,
        acked + lost if wants_disk else acked,
        lost,
        lost,
    ]


def test_sync_ack_with_wrong_length_is_rejected() -> None:
    with pytest.raises(FrameInvalid, match="wrong length"):
        OpenLink().link.on_sync_ack(mark_payload(1) + b"x", 0)


class ScriptedHandler(BatchHandler):
    """A batch handler that returns preset statuses and records the requests."""

    def __init__(self, *statuses: int) -> None:
        super().__init__()
        self.statuses = list(statuses)
        self.requests: list[tuple[object, ...]] = []
        self.written = 0

    def position(self) -> int:
        return self.written

    def on_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        self.requests.append((key, copy, epoch, generation))
        self.written += 1
        self.payload = b"refused"
        return self.statuses.pop(0)

    on_hint = on_put

    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        self.requests.append((key, epoch, generation, large))
        self.payload = b"record"
        self.generation = 7
        return self.statuses.pop(0)


class LargeRecordHandler(ScriptedHandler):
    """A batch handler that responds to every get with a 3 MiB record."""

    def __init__(self) -> None:
        super().__init__()
        self.record = bytes(3 << 20)

    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        self.requests.append((key, epoch, generation, large))
        self.payload = self.record
        return RECORD


def test_gets_that_do_not_fit_into_the_response_frame_are_deferred() -> None:
    responder = LargeRecordHandler()
    server = BatchServer(responder, large=True)
    sender = OpenLink()
    handlers = [RecordingHandler() for _ in range(8)]
    for handler in handlers:
        sender.get(handler)
    frames = []
    while waiting := [handler for handler in handlers if not handler.calls]:
        (batch,) = sender.take()
        frame = server.on_batch(batch)
        frames.append(len(frame))
        sender.link.on_responses(frame[LENGTH_BYTES:], 10)
        sender.link.sweep(20)
        for handler in waiting:
            if handler.calls == [("refusal", PEER, LATER, b"")]:
                handler.calls.clear()
                sender.get(handler)
    assert len(frames) == 3
    assert max(frames) < RESPONSE_BYTES_MAX + (3 << 20) + 1000
    assert len(responder.requests) == 8, "deferred gets are read only once"
    assert {handler.calls[0][0] for handler in handlers} == {"record"}


@pytest.mark.parametrize("numbers", [(2,), (0,), (1, 1), (1, 3), (1, 2, 1)], ids=str)
def test_out_of_order_batch_is_rejected(numbers: tuple[int, ...]) -> None:
    responder = ScriptedHandler(OK, OK, OK)
    server = BatchServer(responder, large=False)
    for number in numbers[:-1]:
        server.on_batch(batch_payload(entry(), number=number))
    text = f"received batch {numbers[-1]}, but expected batch {len(numbers)}"
    with pytest.raises(FrameInvalid, match=text):
        server.on_batch(batch_payload(entry(), number=numbers[-1]))
    assert len(responder.requests) == len(numbers) - 1, "the failed batch had no effect"


@pytest.mark.parametrize(("status", "durable"), [(UNWRITABLE, True), (OK, False)])
def test_writes_that_never_reach_disk_do_not_wait_for_sync_acks(status: int, durable: bool) -> None:
    """A member that has no disk, or whose disk has failed, never sends a sync acknowledgment."""
    responder = ScriptedHandler(*[status] * 100)
    responder.durable = durable
    server = BatchServer(responder, large=False)
    sender = OpenLink()
    for _ in range(100):
        sender.put(RecordingHandler(wants_disk=True))
        (batch,) = sender.take()
        sender.link.on_responses(server.on_batch(batch)[LENGTH_BYTES:], 0)
    assert not server._waiting
    assert not sender.link.awaiting_sync_ack


def batch_payload(*entries: bytes, count: int = -1, number: int = 1) -> bytes:
    head = pack_head(0x10, 0, len(entries) if count < 0 else count, number)
    return b"".join([head, *entries])


def entry(op: int = OP_GET, key: bytes = KEY, length: int = 0) -> bytes:
    return pack_op_header(op, 0, len(key), length, 0, 0) + key


BAD_BATCHES = {
    "no head": b"\x10",
    "an entry too few": batch_payload(entry(), count=2),
    "an entry cut short": batch_payload(entry())[:-1],
    "an entry's head cut short": batch_payload(entry())[: HEAD_BYTES + 3],
    "a body that is not there": batch_payload(entry(OP_PUT, length=9)),
    "a key too short to be one": batch_payload(entry(key=KEY[1:])),
    "an unknown kind": batch_payload(entry(op=9)),
    "more than was announced": batch_payload(entry()) + b"x",
}


@pytest.mark.parametrize("payload", BAD_BATCHES.values(), ids=BAD_BATCHES.keys())
def test_malformed_batch_is_rejected(payload: bytes) -> None:
    with pytest.raises(FrameInvalid):
        BatchServer(ScriptedHandler(OK, OK), large=False).on_batch(payload)


def test_hint_rejections_are_remembered_per_owner_until_they_expire() -> None:
    link = OpenLink().link
    for owner in range(1, 100):
        link.on_hint_refused(owner, now=owner, until=owner + 10)
    assert link.refuses_hints(99, 100)
    assert not link.refuses_hints(99, 109)
    assert not link.refuses_hints(100, 100)
    assert len(link.hints_refused_until) == 10  # Expired entries are removed.
    link.close()
    link.open(100)
    assert not link.refuses_hints(99, 100)


def test_liveness_probe_is_sent_only_when_no_request_is_pending() -> None:
    sender = OpenLink()
    sender.link.probe()
    sender.link.probe()
    (batch,) = sender.take()
    assert entries_of(batch) == []
    sender.link.probe()
    assert sender.take() == []
    sender.link.on_responses(answers_payload(1, []), 300)
    assert sender.link.last_response_at == 300
    sender.put(RecordingHandler())
    sender.link.probe()
    assert len(sender.take()) == 1


def test_read_waits_two_slow_round_trips_for_a_new_connection_to_another_region() -> None:
    link, read = Link(PEER, [], {}, 1 << 20, 1 << 20), Mock()
    link.on_demand = True
    assert link.connect_across_regions(read, 0)
    link.sweep(2 * UNRESPONSIVE_AFTER.us - 1)
    read.on_lost.assert_not_called()
    link.sweep(2 * UNRESPONSIVE_AFTER.us)
    read.on_lost.assert_called_once_with(PEER)
