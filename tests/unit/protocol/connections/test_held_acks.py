"""When a replica holds an ack for its sync ack, and what releases it."""

import pytest

from kvorum.protocol.connections.held_acks import HOLD_US_MAX, QUICK_SYNC_US
from kvorum.protocol.connections.session import RefusedWrites
from kvorum.wire.batch_client import RESPONSE_CAN_WAIT, WANTS_SYNC_ACK
from kvorum.wire.framing import BATCH_RESPONSE, LENGTH_BYTES, SYNC_ACK
from kvorum.wire.messages import ROLE_DATA
from tests.support.fakes.recording import OneNode, RecordingHandler, generation_of
from tests.unit.protocol.connections.test_sessions import STORED_RECORD, TOPOLOGY, AcceptingNode


class Replica:
    """Member 2, which receives the batches of member 1, and has synced some in ``sync_us`` each."""

    def __init__(self, sync_us: int = QUICK_SYNC_US // 2) -> None:
        acceptor, sender = AcceptingNode(), OneNode(1, topology=TOPOLOGY).connect()
        self.harness, self.sessions, self.link = (
            acceptor.harness,
            acceptor.sessions,
            sender.env.links[2],
        )
        self.connection = acceptor.accept(sender.node.handshakes.hello(2, ROLE_DATA))
        self.generation = generation_of(self.harness.node, self.harness.key())
        for _ in range(10):
            self.receive("put")
            self.harness.advance(sync_us)
            self.sync()

    def receive(self, *operations: str) -> list[int]:
        """Deliver one batch, and return the kinds of the frames that the replica has queued."""
        self.connection.take()
        arguments = self.harness.ring.epoch, self.generation
        for operation in operations:
            if operation == "get":
                self.link.get(self.harness.key(), *arguments, RecordingHandler())
            else:
                record = STORED_RECORD if operation == "put" else b"malformed"
                self.link.put(self.harness.key(), record, *arguments, RecordingHandler(True))
        self.harness.store.put(b"\xfftest", b"")  # The duplicate record itself needs no sync.
        (frame,) = self.link.take_frames(0)
        self.flags = frame[LENGTH_BYTES + 1]
        self.connection.session.handle_frames([frame[LENGTH_BYTES:]])
        return self.sent()

    def sync(self) -> list[int]:
        self.harness.sync()
        self.sessions.on_durable()
        return self.sent()

    def sent(self) -> list[int]:
        return [payload[0] for payload in self.connection.take()]


def test_ack_is_sent_together_with_a_quick_sync_ack() -> None:
    replica = Replica()
    assert replica.receive("put", "put") == []
    assert replica.flags == WANTS_SYNC_ACK | RESPONSE_CAN_WAIT
    assert replica.sync() == [BATCH_RESPONSE, SYNC_ACK]
    assert replica.harness.node.next_deadline() > replica.harness.env.now + HOLD_US_MAX


def test_slow_disk_does_not_hold_acks() -> None:
    assert Replica(2 * QUICK_SYNC_US).receive("put") == [BATCH_RESPONSE]


@pytest.mark.parametrize("operation", ["get", "refused put"])
def test_batch_with_a_get_or_a_refusal_is_not_held(operation: str) -> None:
    assert Replica().receive("put", operation) == [BATCH_RESPONSE]


def test_later_response_does_not_overtake_a_held_ack() -> None:
    replica = Replica()
    assert replica.receive("put") == []
    assert replica.receive("get") == [BATCH_RESPONSE, BATCH_RESPONSE]
    assert replica.sync() == [SYNC_ACK]


def test_ack_is_released_if_the_sync_is_late() -> None:
    replica = Replica()
    replica.receive("put")
    replica.harness.advance(HOLD_US_MAX - 1)
    assert replica.receive("put") == []
    replica.harness.advance(1)
    assert replica.sent() == [BATCH_RESPONSE, BATCH_RESPONSE]


def test_failed_append_finds_the_held_ack_among_the_queued_output() -> None:
    replica = Replica()
    replica.receive("put")
    connection = replica.connection
    RefusedWrites().on_refused(replica.harness.node, (one for one in [connection] if one.frames))
    assert connection.closed


def test_closed_connection_leaves_no_held_ack() -> None:
    replica = Replica()
    replica.receive("put")
    replica.connection.abort()
    replica.harness.advance(HOLD_US_MAX)
    assert replica.sent() == []
