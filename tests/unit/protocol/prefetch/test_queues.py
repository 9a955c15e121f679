"""On a cold store, requests and batches wait in order, without delaying other connections."""

import pytest

from kvorum.model.merkle import leaf_of
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.connections.inbound import InboundSession, InboundSessions
from kvorum.protocol.prefetch.queues import FRAMES_AHEAD, GET_WAIT_US
from kvorum.protocol.requests.replica_handler import POSTPONED_READ_US
from kvorum.wire import batch_client as batches
from kvorum.wire.client_frames import REQUEST_NUMBER_OFFSET, get_frame, unpack_request_number
from kvorum.wire.codec import encode
from kvorum.wire.framing import BATCH, GET, LENGTH_BYTES, PUT, WELCOME, FrameInvalid
from kvorum.wire.messages import ROLE_CLIENT, ROLE_DATA, Hello
from kvorum.wire.messages.backup import CopyQuery
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery
from kvorum.wire.record_runs import pack_run
from tests.support.fakes.cold_disk import ColdDisk
from tests.support.fakes.http_node import HttpNode, request
from tests.support.fakes.recording import OneNode, RecordingPort
from tests.support.records import BOOK
from tests.unit.protocol.connections.test_sessions import FakeConnection

COPY = encode_stored_record(NO_LOCAL_DOT, b"cold", BOOK)


class Connection(FakeConnection):
    def __init__(self, one: OneNode, hello: Hello | None = None) -> None:
        super().__init__()
        self.is_scheduled = False
        self.session = InboundSession(InboundSessions(one.node, one.config), self)
        self.session.begin()
        self.session.handle_frames([encode(hello or Hello(1, 1, ROLE_CLIENT))[LENGTH_BYTES:]])
        assert self.take()[0][0] == WELCOME

    def schedule_held_frames(self) -> None:
        self.is_scheduled = True

    def responses(self, *payloads: bytes) -> list[bytes]:
        if payloads or self.is_scheduled:
            self.is_scheduled = False
            self.session.handle_frames(list(payloads))
        return self.take()


def cold_node() -> tuple[OneNode, ColdDisk]:
    one = OneNode().connect()
    one.advance(100_000)
    one.hold(b"cold")
    disk = ColdDisk(one.store.buffer)
    one.hold(b"warm")
    return one, disk


def peer_of(one: OneNode) -> Connection:
    return Connection(one, OneNode(me=2).node.handshakes.hello(1, ROLE_DATA))


def get(number: int, key: bytes) -> bytes:
    return get_frame(number, 0, DEFAULT_TABLE_ID, key, b"", 1, 1)[LENGTH_BYTES:]


def numbers(responses: list[bytes]) -> list[int]:
    return [unpack_request_number(one, REQUEST_NUMBER_OFFSET)[0] for one in responses]


def generation(one: OneNode) -> int:
    return one.node.partitions.current[0]


def peer_get(one: OneNode, name: bytes) -> bytes:
    key = one.key(name)
    return batches.pack_op_header(batches.OP_GET, 0, len(key), 0, 1, generation(one)) + key


def batch(number: int, operation: bytes) -> bytes:
    return batches.pack_head(BATCH, 0, 1, number) + operation


def statuses(responses: list[bytes]) -> list[int]:
    return [response[batches.HEAD_BYTES] for response in responses]


def test_cold_get_delays_only_its_own_connection() -> None:
    one, disk = cold_node()
    client = Connection(one)
    assert not client.responses(get(1, b"cold"), get(2, b"warm"), get(3, b"absent"))
    assert client.reading
    assert numbers(Connection(one).responses(get(9, b"warm"))) == [9]
    disk.finish(1)
    assert not client.responses()
    disk.finish()
    assert numbers(client.responses()) == [1, 2, 3]


def test_connection_is_not_read_while_many_frames_wait() -> None:
    one, disk = cold_node()
    peer = peer_of(one)
    assert not peer.responses(*[batch(n, peer_get(one, b"%d" % n)) for n in range(1, 100)])
    assert (peer.reading, len(disk.reads)) == (False, FRAMES_AHEAD)


@pytest.mark.parametrize("payload", [bytes([GET]), bytes([PUT]), bytes([BATCH]) + bytes(20)])
def test_malformed_frame_is_rejected_in_its_turn(payload: bytes) -> None:
    one, disk = cold_node()
    client = Connection(one)
    assert not client.responses(get(1, b"cold"), payload)
    disk.finish()
    with pytest.raises(FrameInvalid):
        client.responses()
    assert numbers(client.take()) == [1]


def test_client_cannot_start_reads_with_a_batch() -> None:
    one, disk = cold_node()
    with pytest.raises(FrameInvalid):
        Connection(one).responses(batch(1, peer_get(one, b"cold")))
    assert not disk.reads


def test_slow_get_of_a_peer_is_postponed_for_a_limited_time() -> None:
    one, disk = cold_node()
    peer, cold, warm = peer_of(one), peer_get(one, b"cold"), peer_get(one, b"warm")
    assert not peer.responses(batch(1, cold), batch(2, warm))
    one.advance(GET_WAIT_US)
    assert statuses(peer.responses()) == [batches.LATER, batches.RECORD]
    one.advance(POSTPONED_READ_US)
    assert not peer.responses(batch(3, cold), batch(4, warm))
    one.advance(GET_WAIT_US)
    assert not peer.responses()
    disk.finish()
    assert statuses(peer.responses()) == [batches.RECORD] * 2


@pytest.mark.parametrize("is_run", [False, True])
def test_write_of_a_peer_is_not_overtaken(is_run: bool) -> None:
    one, disk = cold_node()
    peer, key = peer_of(one), one.key(b"cold")
    write = batches.pack_put(key, COPY, 1, generation(one))
    if is_run:
        write = pack_run([(key, COPY)], 1, generation(one))
    assert not peer.responses(batch(1, write), batch(2, peer_get(one, b"warm")))
    for _ in range(1 + is_run):
        one.advance(GET_WAIT_US)
        assert not peer.responses()
        disk.finish()
    assert statuses(peer.responses()) == [batches.OK, batches.RECORD]


def test_http_requests_keep_their_order_when_the_store_becomes_warm() -> None:
    one, disk = cold_node()
    other = RecordingPort()
    one.node.submit(one.client, get(1, b"cold"))
    one.store.buffer.is_cold = False
    one.node.submit(one.client, get(2, b"warm"))
    one.node.submit(other, get(3, b"warm"))
    assert (one.client.take(), numbers(other.take())) == ([], [3])
    assert one.node.has_pending_requests
    disk.finish()
    assert numbers(one.client.take()) == [1, 2]
    assert not one.node.has_pending_requests


@pytest.mark.parametrize("resolution", ["siblings", "atomic"])
def test_http_put_writes_nothing_until_its_record_has_been_read(resolution: str) -> None:
    one = OneNode(count=1, n=1)
    one.create("carts", resolution=resolution)
    one.sync()
    client = HttpNode(one).client()
    disk, position = ColdDisk(one.store.buffer), one.store.position
    client.send(request("PUT", "/tables/carts/keys/cold", b"book"))
    assert (one.store.position, len(disk.reads)) == (position, 1)
    disk.finish()
    for _ in range(5):
        one.sync()
        one.advance(10_000)
    assert [reply.status for reply in client.take_now()] == [204]


def test_background_scan_waits_for_its_chunk() -> None:
    one, disk = cold_node()
    one.question(CopyQuery(1, [leaf_of(one.key(b"cold"))], b""))
    one.advance(10_000)
    assert not one.client.take()
    disk.finish()
    one.advance(50_000)
    assert one.key(b"cold") in one.client.take()[0]


def test_range_read_waits_for_its_chunk() -> None:
    one, disk = cold_node()
    one.question(RangeQuery(1, DEFAULT_TABLE_ID, b"cold", b"", None, False, 10, True, 1))
    assert not one.client.take()
    disk.finish()
    assert len(one.client.message(RangeAnswer).rows) == 1
