"""Tests the forwarding of requests for keys that this node does not own, including retries."""

import pytest

from kvorum.config import NodeConfig
from kvorum.errors import NOT_OWNER, OVERLOADED, QUORUM_NOT_MET
from kvorum.protocol.replicas.partition_state import Partition, ReplicaState
from kvorum.wire.client_frames import (
    FIRST_SENT_OFFSET,
    FORWARDED,
    REPEATABLE,
    get_ok_frame,
    put_ok_frame,
    refused_frame,
    unpack_put,
    unpack_request_number,
)
from kvorum.wire.framing import LENGTH_BYTES, FrameInvalid
from tests.support.fakes.recording import OneNode, Outcome, RecordingPort, Refusal, Unknown
from tests.support.fakes.wired_nodes import Cluster

NONE = 0
DEADLINE = 5_000_000


def foreign_key(one: OneNode) -> bytes:
    """Return a partition key that this node does not own."""
    for number in range(1000):
        key = b"%d" % number
        if one.me not in one.ring.owners_of_engine_key(one.key(key)):
            return key
    raise AssertionError("this node owns everything")


def unserved(one: OneNode, state: ReplicaState) -> Partition:
    """Put the default key's partition into ``state``, in which it is not served, and return it."""
    partition = one.node.partitions.get(one.ring.partition_of_engine_key(one.key()))
    one.node.partitions.set_state(partition, state)
    return partition


class Outsider:
    """A node in a cluster of four, with a key that only the other three nodes own."""

    def __init__(self, config: NodeConfig | None = None) -> None:
        self.one = OneNode(count=4, config=config).connect()
        self.key = foreign_key(self.one)
        self.ports: dict[int, RecordingPort] = {}
        self.forwarder = self.one.node.forwarder

    @property
    def wanted(self) -> int:
        """The owner to which the node most recently requested a forwarding connection."""
        return self.one.env.forward_wanted[-1]

    def open(self, member: int, clock_offset: int = 0) -> RecordingPort:
        port = self.ports[member] = RecordingPort()
        self.one.env.forward_ports[member] = port
        self.forwarder.on_open(member, clock_offset)
        return port

    def open_all(self, clock_offset: int = 0) -> None:
        """Open a forwarding connection to each owner."""
        for member in (2, 3, 4):
            self.open(member, clock_offset)

    def close(self, member: int) -> None:
        """Close the connection to ``member``, or fail the attempt to open it."""
        if self.one.env.forward_ports.pop(member, None) is None:
            self.forwarder.on_not_opened(member)
        else:
            self.forwarder.on_closed(member)

    def answer(self, frame: bytes) -> bool:
        return self.forwarder.on_response(frame[LENGTH_BYTES:])

    def outcome(self) -> Outcome:
        assert self.one.client.in_flight == 0
        return self.one.client.outcome()


def number_in(payload: bytes) -> int:
    return int(unpack_request_number(payload, 4)[0])


def test_a_forwarded_request_for_a_key_not_owned_is_refused() -> None:
    outsider = Outsider()
    for send in (outsider.one.put, outsider.one.get):
        send(key=outsider.key, flags=FORWARDED, sloppy=0)
        refusal = outsider.one.client.refused()
        assert refusal.code == NOT_OWNER


def test_requests_wait_for_the_connection_that_they_made_the_driver_open() -> None:
    outsider = Outsider()
    outsider.one.get(key=outsider.key)
    assert outsider.one.client.take() == []
    target = outsider.wanted
    outsider.forwarder.on_open(target, 0)
    port = outsider.open(target)
    (payload,) = port.take()
    outsider.answer(get_ok_frame(number_in(payload), 0, target, b"", b"", 0, b""))
    outsider.one.client.found()


def test_where_no_connection_can_be_made_the_next_owner_is_tried_and_at_last_nobody() -> None:
    outsider = Outsider()
    outsider.one.put(key=outsider.key, sloppy=0)
    tried = []
    for _ in range(3):
        tried.append(outsider.wanted)
        outsider.close(outsider.wanted)
    assert sorted(tried) == [2, 3, 4]
    refusal = outsider.one.client.refused()
    assert refusal.code == QUORUM_NOT_MET


def test_a_put_whose_owner_is_lost_is_unknown_and_a_get_goes_to_the_next() -> None:
    outsider = Outsider()
    outsider.open_all()
    outsider.one.put(key=outsider.key)
    target = outsider.wanted
    outsider.close(5 if target != 5 else 2)
    assert outsider.one.client.take() == [], "another member's connection"
    outsider.close(target)
    outcome = outsider.one.client.unknown()
    assert "closed before it responded" in outcome.text

    outsider.open(target)
    outsider.one.get(key=outsider.key)
    first = outsider.wanted
    assert len(outsider.ports[first].take()) == 1
    outsider.close(first)
    second = outsider.wanted
    assert second != first
    (payload,) = outsider.ports[second].take()
    outsider.answer(get_ok_frame(number_in(payload), 0, second, b"", b"", 0, b""))
    outsider.one.client.found()


@pytest.mark.parametrize("flags", [0, REPEATABLE], ids=["not begun", "repeatable"])
def test_a_put_that_is_not_unknown_when_its_owner_ends_goes_to_the_next(flags: int) -> None:
    """A retry is safe if the owner has not started the put, or if the put is repeatable."""
    outsider = Outsider()
    outsider.open_all()
    outsider.one.put(key=outsider.key, flags=flags)
    first = outsider.wanted
    outsider.forwarder.on_closed(first, begun=bool(flags))
    assert outsider.wanted != first
    (payload,) = outsider.ports[outsider.wanted].take()
    outsider.answer(put_ok_frame(number_in(payload), outsider.wanted, 1, b"", b""))
    outsider.one.client.stored()


def test_a_put_that_was_asked_for_twice_is_not_written_again_when_its_owner_stops() -> None:
    """The owner has started the first attempt, although it responds only to the second."""
    cluster = Cluster(count=4)
    one = cluster[1]
    key = foreign_key(one)
    cluster.cut(2)
    first, second = RecordingPort(), RecordingPort()
    for port in (first, second):
        one.put(key=key, client=port, counter=7, durability=NONE, w=3, sloppy=0)
        cluster.settle()
    (owner,) = (member for member in (3, 4) if cluster[member].env.counters.retries_known)
    cluster.heal(2)
    cluster.settle()
    stored = second.stored()
    one.put(key=key, value=b"next", context=stored.context, client=second, durability=NONE)
    cluster.settle()
    one.node.forwarder.on_closed(owner, begun=False)
    cluster.settle()
    assert [cluster.values(member, key) for member in (2, 3, 4)] == [[b"next"]] * 3
    first.unknown()


@pytest.mark.parametrize("kind", ["put", "get"])
@pytest.mark.parametrize("sent", [True, False])
def test_the_deadline_ends_what_is_not_answered(kind: str, sent: bool) -> None:
    outsider = Outsider()
    if sent:
        outsider.open_all()
    getattr(outsider.one, kind)(key=outsider.key, sloppy=0)
    target = outsider.wanted
    outsider.one.advance(DEADLINE - 100_000)
    getattr(outsider.one, kind)(key=outsider.key, sloppy=0)
    outsider.one.advance(110_000)
    ((_, outcome),) = outsider.one.client.outcomes()
    assert isinstance(outcome, Unknown if kind == "put" and sent else Refusal)
    assert "in time" in outcome.text
    assert outsider.one.client.in_flight == 1
    assert outsider.forwarder.busy
    outsider.one.advance(DEADLINE)
    assert not outsider.forwarder.busy
    port = outsider.open(target)
    assert port.take() == [], "what has been given up is not sent"


def test_what_is_no_answer_ends_the_connection() -> None:
    with pytest.raises(FrameInvalid, match="kind 48"):
        Outsider().forwarder.on_response(b"\x30" + bytes(20))


def test_a_puts_age_is_told_on_the_clock_of_its_coordinator() -> None:
    outsider = Outsider()
    outsider.open_all(clock_offset=-300_000)
    one = outsider.one
    one.put(key=outsider.key, age=1_000)
    one.get(key=outsider.key)
    puts = [each for port in outsider.ports.values() for each in port.take() if each[0] == 0x30]
    first_sent = unpack_put(puts[0], 0)[14]
    assert first_sent == one.node.handshakes.steady - 1_000 - 300_000
    assert int.from_bytes(puts[0][FIRST_SENT_OFFSET : FIRST_SENT_OFFSET + 8], "little") > 0
    outsider.open_all(clock_offset=-(1 << 62))
    one.put(key=outsider.key)
    puts = [each for port in outsider.ports.values() for each in port.take()]
    assert unpack_put(puts[0], 0)[14] == 0, "no clock goes below nought"


def test_a_put_that_an_owner_has_passed_on_is_not_written_by_it_when_it_comes_again() -> None:
    """A newly started owner forwards the put, and the client later retries on the same node."""
    cluster = Cluster()
    one = cluster[1]
    partition = unserved(one, ReplicaState.VERIFYING)
    port, other = RecordingPort(), RecordingPort()
    one.put(value=b"first", client=port, counter=1, durability=0, w=3)
    cluster.settle()
    cluster.advance(DEADLINE + 100_000)
    one.node.partitions.open(partition)
    port.unknown()
    cluster[2].get(client=other)
    cluster.settle()
    found = other.found()
    cluster[2].put(value=b"next", context=found.context, client=other, client_id=b"client 2")
    cluster.settle()
    one.put(value=b"first", client=port, counter=1, durability=0, w=3)
    cluster.settle()
    port.unknown()
    assert [cluster.values(member) for member in cluster.nodes] == [[b"next"]] * 3


def test_a_put_that_an_owner_has_tried_itself_first_is_passed_on_all_the_same() -> None:
    """The local replica is still initializing, and the other owners' responses are overdue."""
    one = OneNode().connect()
    partition = unserved(one, ReplicaState.INITIALIZING)
    port = RecordingPort()
    one.env.forward_ports = {2: port, 3: port}
    one.get(client=RecordingPort())
    one.advance(1_000_000)
    port.take()
    one.put(counter=1, durability=0)
    assert port.take()
    one.advance(DEADLINE + 100_000)
    assert isinstance(one.client.outcome(), Unknown)
    one.node.partitions.open(partition)
    one.put(counter=1, durability=0)
    assert isinstance(one.client.outcome(), Unknown)


def test_a_put_does_not_go_where_answers_are_overdue() -> None:
    """A network partition may have stalled the forwarding connection but not the data link."""
    outsider = Outsider()
    outsider.open_all()
    outsider.one.put(key=outsider.key)
    first = outsider.wanted
    outsider.one.advance(300_000)
    outsider.one.put(key=outsider.key)
    assert outsider.wanted != first
    (payload,) = outsider.ports[first].take()
    outsider.answer(put_ok_frame(number_in(payload), first, 2, b"", b""))
    outsider.one.put(key=outsider.key)
    assert outsider.wanted == first


def test_an_owner_that_has_just_started_serves_what_no_other_can() -> None:
    """The node's replicas are verified within a second, which the client can wait for."""
    one = OneNode()
    partition = unserved(one, ReplicaState.VERIFYING)
    one.put(durability=0, w=1)
    for _ in (2, 3):
        one.node.forwarder.on_not_opened(one.env.forward_wanted[-1])
    one.advance(100_000)
    assert not one.client.take()
    one.node.partitions.open(partition)
    one.advance(100_000)
    one.client.stored()


def test_a_put_that_was_refused_where_an_owner_had_passed_it_on_may_come_again() -> None:
    """A refused put wrote nothing, so a retry with the same id is a first attempt."""
    one = OneNode().connect()
    partition = unserved(one, ReplicaState.VERIFYING)
    port = RecordingPort()
    one.env.forward_ports = {2: port, 3: port}
    for counter in (1, 2):
        one.put(counter=counter, durability=0, client_id=b"client 2")
    for payload in port.take():
        refused = refused_frame(number_in(payload), OVERLOADED, "too many")
        one.node.forwarder.on_response(refused[LENGTH_BYTES:])
        assert one.client.outcome() == Refusal(OVERLOADED, "too many")
    assert one.node.requests.put_ids.count == 0
    one.node.partitions.open(partition)
    for counter in (1, 2):
        one.put(counter=counter, durability=0, client_id=b"client 2")
        one.accepts(2)
        one.client.stored()
    assert one.node.requests.put_ids.count == 2


@pytest.mark.parametrize(
    "config",
    [NodeConfig(requests_in_flight_max=2), NodeConfig(peer_queue_bytes_max=2500)],
    ids=["number", "bytes"],
)
def test_what_is_passed_on_is_bounded_whoever_asks(config: NodeConfig) -> None:
    """Otherwise a slow owner would make this node buffer incoming requests without limit."""
    outsider = Outsider(config)
    clients = [RecordingPort() for _ in range(3)]
    for client in clients:
        outsider.one.put(key=outsider.key, value=b"x" * 1000, client=client, sloppy=0)
    refusal = clients[2].refused()
    assert refusal.code == OVERLOADED
    outsider.one.advance(DEADLINE + 10_000)
    assert all(isinstance(client.outcome(), Refusal) for client in clients[:2])
    assert not outsider.forwarder.is_full(2500), "there is room again"


@pytest.mark.parametrize("then", ["open", "sent", "close"])
def test_once_one_owner_has_answered_no_other_is_asked_or_waited_for(then: str) -> None:
    """The first owner was slow, so the node had begun to try a second owner."""
    outsider = Outsider()
    outsider.one.get(key=outsider.key)
    first = outsider.wanted
    port = outsider.open(first)
    while outsider.wanted == first:
        outsider.one.advance(10_000)
    second = outsider.wanted
    if then == "sent":
        outsider.open(second)
    (payload,) = port.take()
    outsider.answer(get_ok_frame(number_in(payload), 0, first, b"", b"", 0, b""))
    outsider.one.client.found()
    wanted = len(outsider.one.env.forward_wanted)
    if then == "open":
        assert outsider.open(second).take() == []
    else:
        outsider.close(second)
        assert len(outsider.one.env.forward_wanted) == wanted
    assert outsider.one.client.take() == []
