"""Batched requests between two nodes: batch limits, responses, timeouts and malformed frames."""

from collections.abc import Callable

import pytest

from kvorum.wire import batch_client as module
from kvorum.wire.batch_client import (
    DIFFERS,
    HEAD_BYTES,
    LATER,
    NOT_ASSIGNED,
    OK,
    OP_BULK,
    OP_GET,
    OP_HEADER_BYTES,
    OP_PUT,
    PEER_WAIT_US,
    RECORD,
    RECORD_DAMAGED,
    RESPONSE_BYTES_MAX,
    STALLED_AFTER_US,
    UNRESPONSIVE_AFTER_US,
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


class Asking:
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


def test_numbers_wrap() -> None:
    asking = Asking()
    asking.link._number = 0xFFFFFFFE
    handlers = [RecordingHandler(wants_disk=True) for _ in range(2)]
    numbers = []
    for handler in handlers:
        asking.put(handler)
        (batch,) = asking.take()
        numbers.append(number_of(batch))
        asking.link.on_responses(answers_payload(numbers[-1], [OK]), 10)
    assert numbers == [0xFFFFFFFF, 0]
    asking.link.on_sync_ack(mark_payload(0xFFFFFFFF))
    assert [handler.calls[-1][0] for handler in handlers] == ["disk", "ok"]
    asking.link.on_sync_ack(mark_payload(0))
    assert handlers[1].calls[-1] == ("disk", PEER)


def test_a_batch_is_closed_at_as_many_entries_as_it_can_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "COUNT_MAX", 3)
    asking = Asking()
    for _ in range(4):
        asking.put(RecordingHandler())
        asking.get(RecordingHandler())
    assert [len(entries_of(batch)) for batch in asking.take()] == [3, 3, 2]


@pytest.mark.parametrize("ask", [Asking.put, Asking.get])
def test_what_is_owed_is_bounded(ask: Callable[..., bool]) -> None:
    asking = Asking(queue_bytes_max=2 * (OP_HEADER_BYTES + len(KEY) + 7))
    assert ask(asking, RecordingHandler())
    assert ask(asking, RecordingHandler())
    refused = RecordingHandler()
    assert not asking.put(refused)
    asking.take()
    assert not asking.put(refused), "sent is owed until it is answered"
    asking.link.on_responses(answers_payload(1, [OK, OK]), 10)
    assert asking.put(refused)
    assert refused.calls == []


def test_nobody_can_be_asked_without_a_connection() -> None:
    asking = Asking()
    asking.link.close()
    assert not asking.put(RecordingHandler())
    assert not asking.get(RecordingHandler())
    assert asking.dirty == []
    asking.link.probe()
    assert asking.dirty == []
    asking.link.close()


def test_slowness_silence_and_muteness_come_one_after_the_other_and_once() -> None:
    asking = Asking()
    handler, other = RecordingHandler(), RecordingHandler()
    link = asking.link
    asking.get(handler)
    asking.take(1_000)
    hedge, timeout = link.latency.hedge_after, link.latency.timeout
    link.sweep(1_000 + hedge - 1)
    assert handler.calls == []
    asking.get(other)
    asking.take(1_000 + hedge)
    for now in (hedge, hedge + 1, timeout - 1):
        link.sweep(1_000 + now)
    assert handler.calls == [("slow", PEER)]
    assert not link.silent
    for now in (timeout, timeout + 1):
        link.sweep(1_000 + now)
    assert handler.calls == [("slow", PEER), ("silence", PEER)]
    assert link.silent
    assert link.alive
    link.sweep(1_000 + UNRESPONSIVE_AFTER_US)
    assert not link.alive
    assert other.calls == [("slow", PEER), ("silence", PEER)]
    link.on_responses(answers_payload(1, [OK]), UNRESPONSIVE_AFTER_US)
    assert not link.silent
    assert link.alive
    assert handler.calls[-1] == ("ok", PEER), "a late answer is an answer"
    link.on_responses(answers_payload(2, [OK]), UNRESPONSIVE_AFTER_US)
    link.sweep(10 * UNRESPONSIVE_AFTER_US)


def test_a_connection_hangs_if_nothing_comes_for_longer_than_the_peer_usually_takes() -> None:
    asking = Asking()
    link = asking.link
    asking.get(RecordingHandler())
    asking.take(0)
    assert not link.is_stalled(STALLED_AFTER_US), "nobody has noticed a silence"
    link.sweep(STALLED_AFTER_US - 1)
    assert not link.is_stalled(STALLED_AFTER_US - 1)
    assert link.is_stalled(STALLED_AFTER_US)
    link.on_responses(answers_payload(1, [OK]), STALLED_AFTER_US)
    assert not link.is_stalled(2 * STALLED_AFTER_US)


def test_who_waits_for_a_peer_is_told_once_when_it_is_back_or_the_time_is_up() -> None:
    asking = Asking()
    link = asking.link
    link.close()
    early, late = RecordingHandler(), RecordingHandler()
    link.wait(early, 0)
    link.wait(late, 10)
    assert link in asking.dirty, "the driver tries to connect"
    assert asking.take() == []
    link.sweep(PEER_WAIT_US - 1)
    assert early.calls == []
    assert link in asking.dirty, "and goes on"
    link.sweep(PEER_WAIT_US)
    assert (early.calls, late.calls) == ([("lost", PEER)], [])
    link.open(PEER_WAIT_US)
    link.sweep(PEER_WAIT_US)
    link.sweep(2 * PEER_WAIT_US)
    assert (early.calls, late.calls) == ([("lost", PEER)], [("refusal", PEER, LATER, b"")])


def test_a_link_rests_when_nobody_waits_for_anything() -> None:
    asking = Asking(queue_bytes_max=2 * OP_HEADER_BYTES + 2 * len(KEY))
    link = asking.link
    asking.get(RecordingHandler())
    assert asking.in_use == {PEER: None}
    assert not link.is_idle, "it is yet to be sent"
    asking.take()
    assert not link.is_idle, "it has no answer"
    assert not asking.put(RecordingHandler(), b"too long")
    link.on_responses(answers_payload(1, [LATER]), 10)
    assert not link.is_idle, "it is to be asked again"
    link.sweep(10)
    assert not link.is_idle, "the put may be sent now"
    assert link.check_recovered()
    assert link.is_idle
    asking.in_use.clear()
    link.wait(RecordingHandler(), 10)
    assert asking.in_use == {PEER: None}
    assert not link.is_idle


INVALID = {
    "nothing": b"",
    "another number": answers_payload(2, [OK, OK]),
    "another count": answers_payload(1, [OK]),
    "statuses cut short": answers_payload(1, [OK, OK])[:-1],
}


@pytest.mark.parametrize("payload", INVALID.values(), ids=INVALID.keys())
def test_answers_to_something_else_end_the_connection_and_answer_nobody(payload: bytes) -> None:
    asking = Asking()
    handlers = [RecordingHandler(), RecordingHandler()]
    for handler in handlers:
        asking.get(handler)
    asking.take()
    with pytest.raises(FrameInvalid):
        asking.link.on_responses(payload, 10)
    asking.link.close()
    assert [handler.calls for handler in handlers] == [[("lost", PEER)]] * 2


CUT = {
    "its length": answers_payload(1, [OK, OK, (RECORD_DAMAGED, b"why"), OK])[:-14],
    "its text": answers_payload(1, [OK, OK, (RECORD_DAMAGED, b"why"), OK])[:-1],
    "the record": answers_payload(1, [OK, OK, (RECORD, b"record"), OK])[:-1],
}


@pytest.mark.parametrize("wants_disk", [True, False])
@pytest.mark.parametrize("payload", CUT.values(), ids=CUT.keys())
def test_answers_that_are_cut_short_are_lost_from_there_on(
    payload: bytes, wants_disk: bool
) -> None:
    asking = Asking()
    handlers = [
        RecordingHandler(),
        RecordingHandler(wants_disk),
        RecordingHandler(),
        RecordingHandler(),
    ]
    for handler in handlers:
        asking.put(handler)
    asking.take()
    with pytest.raises(FrameInvalid, match="truncated"):
        asking.link.on_responses(payload, 10)
    asking.link.close()
    acked = [("ok", PEER)]
    lost = [("lost", PEER)]
    assert [handler.calls for handler in handlers] == [
        acked,
        acked + lost if wants_disk else acked,
        lost,
        lost,
    ]


def test_a_mark_of_another_length_ends_the_connection() -> None:
    with pytest.raises(FrameInvalid, match="wrong length"):
        Asking().link.on_sync_ack(mark_payload(1) + b"x")


class Scripted(BatchHandler):
    """A batch handler that returns preset statuses and records the requests."""

    def __init__(self, *statuses: int) -> None:
        super().__init__()
        self.statuses = list(statuses)
        self.asked: list[tuple[object, ...]] = []
        self.written = 0

    def position(self) -> int:
        return self.written

    def on_put(self, key: bytes, copy: bytes, epoch: int, generation: int) -> int:
        self.asked.append((key, copy, epoch, generation))
        self.written += 1
        self.payload = b"refused"
        return self.statuses.pop(0)

    on_hint = on_put

    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        self.asked.append((key, epoch, generation, large))
        self.payload = b"record"
        self.generation = 7
        return self.statuses.pop(0)


class Heavy(Scripted):
    """A batch handler that responds to every get with a 3 MiB record."""

    def __init__(self) -> None:
        super().__init__()
        self.record = bytes(3 << 20)

    def on_get(self, key: bytes, epoch: int, generation: int, large: bool) -> int:
        self.asked.append((key, epoch, generation, large))
        self.payload = self.record
        return RECORD


def test_records_that_do_not_fit_into_one_frame_are_asked_for_again() -> None:
    answers = Heavy()
    server = BatchServer(answers, large=True)
    asking = Asking()
    handlers = [RecordingHandler() for _ in range(8)]
    for handler in handlers:
        asking.get(handler)
    frames = []
    while waiting := [handler for handler in handlers if not handler.calls]:
        (batch,) = asking.take()
        frame = server.on_batch(batch)
        frames.append(len(frame))
        asking.link.on_responses(frame[LENGTH_BYTES:], 10)
        asking.link.sweep(20)
        for handler in waiting:
            if handler.calls == [("refusal", PEER, LATER, b"")]:
                handler.calls.clear()
                asking.get(handler)
    assert len(frames) == 3
    assert max(frames) < RESPONSE_BYTES_MAX + (3 << 20) + 1000
    assert len(answers.asked) == 8, "what is put off is not read before its time"
    assert {handler.calls[0][0] for handler in handlers} == {"record"}


@pytest.mark.parametrize("numbers", [(2,), (0,), (1, 1), (1, 3), (1, 2, 1)], ids=str)
def test_a_batch_out_of_its_order_ends_the_connection(numbers: tuple[int, ...]) -> None:
    answers = Scripted(OK, OK, OK)
    server = BatchServer(answers, large=False)
    for number in numbers[:-1]:
        server.on_batch(batch_payload(entry(), number=number))
    text = f"received batch {numbers[-1]}, but expected batch {len(numbers)}"
    with pytest.raises(FrameInvalid, match=text):
        server.on_batch(batch_payload(entry(), number=numbers[-1]))
    assert len(answers.asked) == len(numbers) - 1, "nothing of it was done"


@pytest.mark.parametrize(("status", "durable"), [(UNWRITABLE, True), (OK, False)])
def test_what_never_comes_to_a_disk_is_kept_at_neither_end(status: int, durable: bool) -> None:
    """A member that has no disk, or whose disk has failed, never sends a sync acknowledgment."""
    answers = Scripted(*[status] * 100)
    answers.durable = durable
    server = BatchServer(answers, large=False)
    asking = Asking()
    for _ in range(100):
        asking.put(RecordingHandler(wants_disk=True))
        (batch,) = asking.take()
        asking.link.on_responses(server.on_batch(batch)[LENGTH_BYTES:], 0)
    assert not server._waiting
    assert not asking.link.awaiting_sync_ack


def batch_payload(*entries: bytes, count: int = -1, number: int = 1) -> bytes:
    head = pack_head(0x10, 0, len(entries) if count < 0 else count, number)
    return b"".join([head, *entries])


def entry(op: int = OP_GET, key: bytes = KEY, length: int = 0) -> bytes:
    return pack_op_header(op, 0, len(key), length, 0, 0) + key


def test_an_older_node_hears_that_records_of_its_bulk_put_may_differ(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The older node then treats this owner as unread, and leaves the rows to its client."""
    answers = Scripted()
    statuses = [OK, NOT_ASSIGNED]
    monkeypatch.setattr(answers, "on_run", lambda *run: statuses.pop(0))
    frame = BatchServer(answers, large=False).on_batch(batch_payload(*[entry(OP_BULK)] * 2))
    assert list(frame[LENGTH_BYTES + HEAD_BYTES :][:2]) == [DIFFERS, NOT_ASSIGNED]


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
def test_a_malformed_batch_ends_the_connection(payload: bytes) -> None:
    with pytest.raises(FrameInvalid):
        BatchServer(Scripted(OK, OK), large=False).on_batch(payload)


def test_who_has_no_room_for_hints_is_remembered_by_owner_and_for_a_while() -> None:
    link = Asking().link
    for owner in range(1, 100):
        link.on_hint_refused(owner, now=owner, until=owner + 10)
    assert link.refuses_hints(99, 100)
    assert not link.refuses_hints(99, 109)
    assert not link.refuses_hints(100, 100)
    assert len(link.hints_refused_until) == 10  # Expired entries are removed.
    link.close()
    link.open(100)
    assert not link.refuses_hints(99, 100)


def test_a_probe_is_an_empty_batch_and_only_sent_when_nothing_else_is() -> None:
    asking = Asking()
    asking.link.probe()
    asking.link.probe()
    (batch,) = asking.take()
    assert entries_of(batch) == []
    asking.link.probe()
    assert asking.take() == []
    asking.link.on_responses(answers_payload(1, []), 300)
    assert asking.link.last_response_at == 300
    asking.put(RecordingHandler())
    asking.link.probe()
    assert len(asking.take()) == 1
