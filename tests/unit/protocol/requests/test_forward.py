"""Tests the forwarding of requests for keys that this node does not own, including retries."""

from functools import partial

import pytest

from kvorum.base.config import NodeConfig
from kvorum.errors import NOT_OWNER, OVERLOADED, QUORUM_NOT_MET, TOO_MANY_IN_FLIGHT
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.environment import begin_request
from kvorum.protocol.replicas.partition_state import Partition, ReplicaState
from kvorum.wire.batch_client import OVERDUE
from kvorum.wire.client_frames import (
    FIRST_SENT_OFFSET,
    FORWARDED,
    READ_FIRST,
    REPEATABLE,
    get_frame,
    get_ok_frame,
    put_frame,
    put_ok_frame,
    refused_frame,
    unpack_put,
    unpack_request_number,
)
from kvorum.wire.framing import LENGTH_BYTES, FrameInvalid
from kvorum.wire.put_deadlines import CODE_MAX
from tests.support.fakes.recording import OneNode, Outcome, RecordingPort, Refusal, Unknown
from tests.support.fakes.wired_nodes import Cluster

NONE = 0
DEADLINE_US = 5_000_000


def foreign_key(harness: OneNode) -> bytes:
    """Return a partition key that this node does not own."""
    for number in range(1000):
        key = b"%d" % number
        if harness.me not in harness.ring.owners_of_engine_key(harness.key(key)):
            return key
    raise AssertionError("this node owns everything")


def stop_serving(harness: OneNode, state: ReplicaState) -> Partition:
    """Put the default key's partition into ``state``, in which it is not served, and return it."""
    partition = harness.node.partitions.get(harness.ring.partition_of_engine_key(harness.key()))
    harness.node.partitions.set_state(partition, state)
    return partition


class Outsider:
    """A node in a cluster of four, with a key that only the other three nodes own."""

    def __init__(self, config: NodeConfig | None = None) -> None:
        self.harness = OneNode(count=4, config=config).connect()
        self.key = foreign_key(self.harness)
        self.ports: dict[int, RecordingPort] = {}
        self.forwarder = self.harness.node.forwarder

    @property
    def target(self) -> int:
        """The owner to which the node most recently requested a forwarding connection."""
        return self.harness.env.forward_wanted[-1]

    def open(self, member: int, clock_offset: int = 0) -> RecordingPort:
        port = self.ports[member] = RecordingPort()
        self.harness.env.forward_ports[member] = port
        self.forwarder.on_open(member, clock_offset)
        return port

    def open_all(self, clock_offset: int = 0) -> None:
        """Open a forwarding connection to each owner."""
        for member in (2, 3, 4):
            self.open(member, clock_offset)

    def close(self, member: int) -> None:
        """Close the connection to ``member``, or fail the attempt to open it."""
        if self.harness.env.forward_ports.pop(member, None) is None:
            self.forwarder.on_not_opened(member)
        else:
            self.forwarder.on_closed(member)

    def respond(self, frame: bytes) -> bool:
        return self.forwarder.on_response(frame[LENGTH_BYTES:])

    def outcome(self) -> Outcome:
        assert self.harness.client.in_flight == 0
        return self.harness.client.outcome()


def request_number(payload: bytes) -> int:
    return int(unpack_request_number(payload, 4)[0])


def test_non_owner_refuses_request_that_was_already_forwarded() -> None:
    outsider = Outsider()
    for send in (outsider.harness.put, outsider.harness.get):
        send(key=outsider.key, flags=FORWARDED, sloppy=0)
        refusal = outsider.harness.client.refused()
        assert refusal.code == NOT_OWNER


def test_request_is_queued_until_the_forwarding_connection_opens() -> None:
    outsider = Outsider()
    outsider.harness.get(key=outsider.key)
    assert outsider.harness.client.take() == []
    target = outsider.target
    outsider.forwarder.on_open(target, 0)
    port = outsider.open(target)
    (payload,) = port.take()
    outsider.respond(get_ok_frame(request_number(payload), 0, target, b"", b"", 0, b""))
    outsider.harness.client.found()


@pytest.mark.parametrize("only_while_preferred", [False, True])
def test_get_for_one_member_can_stop_waiting_when_the_member_falls_silent(only_while_preferred):
    outsider = Outsider()
    outsider.open(2)
    harness, forwarder = outsider.harness, outsider.forwarder
    payload = get_frame(1, 0, DEFAULT_TABLE_ID, outsider.key, b"", 1, 0)[LENGTH_BYTES:]
    begin_request(harness.client)
    get = forwarder.forward(harness.client, 1, payload, [2])
    if only_while_preferred:
        forwarder.wait_only_while_preferred(get, 2)
    forwarder.sweep(-1)
    assert not get.is_finished
    harness.env.links[2].state = OVERDUE
    forwarder.sweep(-1)
    assert get.is_finished == only_while_preferred
    if only_while_preferred:
        assert harness.client.refused().code == QUORUM_NOT_MET


def test_put_is_refused_after_connections_to_all_owners_fail() -> None:
    outsider = Outsider()
    outsider.harness.put(key=outsider.key, sloppy=0)
    tried = []
    for _ in range(3):
        tried.append(outsider.target)
        outsider.close(outsider.target)
    assert sorted(tried) == [2, 3, 4]
    refusal = outsider.harness.client.refused()
    assert refusal.code == QUORUM_NOT_MET


def test_lost_forwarding_connection_retries_gets_but_leaves_puts_with_unknown_outcome() -> None:
    outsider = Outsider()
    outsider.open_all()
    outsider.harness.put(key=outsider.key)
    target = outsider.target
    outsider.close(5 if target != 5 else 2)
    assert outsider.harness.client.take() == [], "closing another member's connection has no effect"
    outsider.close(target)
    outcome = outsider.harness.client.unknown()
    assert "closed before it responded" in outcome.text

    outsider.open(target)
    outsider.harness.get(key=outsider.key)
    first = outsider.target
    assert len(outsider.ports[first].take()) == 1
    outsider.close(first)
    second = outsider.target
    assert second != first
    (payload,) = outsider.ports[second].take()
    outsider.respond(get_ok_frame(request_number(payload), 0, second, b"", b"", 0, b""))
    outsider.harness.client.found()


@pytest.mark.parametrize("flags", [0, REPEATABLE], ids=["not begun", "repeatable"])
def test_forwarded_put_fails_over_to_the_next_owner_when_retrying_is_safe(flags: int) -> None:
    """A retry is safe if the owner has not started the put, or if the put is repeatable."""
    outsider = Outsider()
    outsider.open_all()
    outsider.harness.put(key=outsider.key, flags=flags)
    first = outsider.target
    outsider.forwarder.on_closed(first, begun=bool(flags))
    assert outsider.target != first
    (payload,) = outsider.ports[outsider.target].take()
    outsider.respond(put_ok_frame(request_number(payload), outsider.target, 1, b"", b""))
    outsider.harness.client.stored()


def test_owner_shutdown_does_not_duplicate_a_put_that_was_forwarded_twice() -> None:
    """The owner has started the first attempt, although it responds only to the second."""
    cluster = Cluster(count=4)
    harness = cluster[1]
    key = foreign_key(harness)
    cluster.cut(2)
    first, second = RecordingPort(), RecordingPort()
    for port in (first, second):
        harness.put(key=key, client=port, counter=7, durability=NONE, w=3, sloppy=0)
        cluster.settle()
    (owner,) = (member for member in (3, 4) if cluster[member].env.counters.retries_known)
    cluster.heal(2)
    cluster.settle()
    stored = second.stored()
    harness.put(key=key, value=b"next", context=stored.context, client=second, durability=NONE)
    cluster.settle()
    harness.node.forwarder.on_closed(owner, begun=False)
    cluster.settle()
    assert [cluster.values(member, key) for member in (2, 3, 4)] == [[b"next"]] * 3
    first.unknown()


@pytest.mark.parametrize("kind", ["put", "get"])
@pytest.mark.parametrize("sent", [True, False])
def test_forwarded_request_fails_at_its_deadline(kind: str, sent: bool) -> None:
    outsider = Outsider()
    if sent:
        outsider.open_all()
    getattr(outsider.harness, kind)(key=outsider.key, sloppy=0)
    target = outsider.target
    outsider.harness.advance(DEADLINE_US - 100_000)
    outsider.harness.put(key=outsider.key, sloppy=0)  # By now, a get would be refused at once.
    outsider.harness.advance(110_000)
    ((_, outcome),) = outsider.harness.client.outcomes()
    assert isinstance(outcome, Unknown if kind == "put" and sent else Refusal)
    assert "in time" in outcome.text
    assert outsider.harness.client.in_flight == 1
    assert outsider.forwarder.busy
    outsider.harness.advance(DEADLINE_US)
    assert not outsider.forwarder.busy
    port = outsider.open(target)
    assert port.take() == [], "expired requests are not sent"


@pytest.mark.parametrize("outage_us", [0, DEADLINE_US])
def test_request_waits_for_unreachable_owners_only_early_in_an_outage(outage_us: int) -> None:
    outsider = Outsider()
    harness = outsider.harness
    harness.advance(1)
    for member in harness.others:
        harness.disconnect(member)
    harness.advance(outage_us)
    harness.put(key=outsider.key, sloppy=0)
    for _ in range(20):
        harness.advance(50_000)
    outcomes = [type(outcome) for _, outcome in harness.client.outcomes()]
    assert outcomes == ([Refusal] if outage_us else [])


def test_forwarder_rejects_frame_that_is_not_a_response() -> None:
    with pytest.raises(FrameInvalid, match="kind 48"):
        Outsider().forwarder.on_response(b"\x30" + bytes(20))


def test_send_time_of_forwarded_put_is_converted_to_the_clock_of_the_owner() -> None:
    outsider = Outsider()
    outsider.open_all(clock_offset=-300_000)
    harness = outsider.harness
    harness.put(key=outsider.key, age=1_000)
    harness.get(key=outsider.key)
    puts = [
        payload for port in outsider.ports.values() for payload in port.take() if payload[0] == 0x30
    ]
    first_sent = unpack_put(puts[0], 0)[14]
    assert first_sent == harness.node.handshakes.steady - 1_000 - 300_000
    assert int.from_bytes(puts[0][FIRST_SENT_OFFSET : FIRST_SENT_OFFSET + 8], "little") > 0
    outsider.open_all(clock_offset=-(1 << 62))
    harness.put(key=outsider.key)
    puts = [payload for port in outsider.ports.values() for payload in port.take()]
    assert unpack_put(puts[0], 0)[14] == 0, "the send time is never negative"


def test_retry_of_a_previously_forwarded_put_is_not_also_written_locally() -> None:
    """A newly started owner forwards the put, and the client later retries on the same node."""
    cluster = Cluster()
    harness = cluster[1]
    partition = stop_serving(harness, ReplicaState.VERIFYING)
    port, other = RecordingPort(), RecordingPort()
    harness.put(value=b"first", client=port, counter=1, durability=0, w=3)
    cluster.settle()
    cluster.advance(DEADLINE_US + 100_000)
    harness.node.partitions.open(partition)
    port.unknown()
    cluster[2].get(client=other)
    cluster.settle()
    result = other.found()
    cluster[2].put(value=b"next", context=result.context, client=other, client_id=b"client 2")
    cluster.settle()
    harness.put(value=b"first", client=port, counter=1, durability=0, w=3)
    cluster.settle()
    port.unknown()
    assert [cluster.values(member) for member in cluster.nodes] == [[b"next"]] * 3


def test_retry_is_not_forwarded_while_its_put_waits_for_a_connection() -> None:
    """Otherwise, one of the two could be executed after the other has been overwritten."""
    harness, retry, port = OneNode(count=4), RecordingPort(), RecordingPort()
    key, forwarder = foreign_key(harness), harness.node.forwarder
    first = harness.owners_of(key)[0]
    put = partial(harness.put, key, counter=1, w=3, lifetime=CODE_MAX)
    harness.connect(first)
    put()
    # This fallback node now attempts the put itself, but reaches too few nodes.
    forwarder.on_not_opened(first)
    harness.advance(200_000)
    assert harness.client.take() == []
    second = harness.env.forward_wanted[-1]
    assert second != first
    harness.env.forward_ports[first] = port
    put(client=retry)
    harness.env.forward_ports[second] = port
    forwarder.on_open(second, 0)
    assert len(port.take()) == 1
    retry.unknown()


@pytest.mark.parametrize("is_acknowledged", [False, True])
def test_put_is_not_forwarded_after_a_retry_has_overtaken_the_nodes_own_attempt(is_acknowledged):
    """Otherwise, a delete could be executed again, and remove a later write of its client."""
    harness, retry, port = OneNode(count=4), RecordingPort(), RecordingPort()
    key, forwarder = foreign_key(harness), harness.node.forwarder
    owners = harness.owners_of(key)
    put = partial(harness.put, key, counter=1, w=3, lifetime=CODE_MAX, flags=READ_FIRST)
    harness.connect(owners[0])
    put()
    # This fallback node now attempts the put itself, and waits for more nodes.
    forwarder.on_not_opened(owners[0])
    harness.env.forward_ports |= dict.fromkeys(owners, port)
    put(client=retry)
    [sent] = port.take()
    if is_acknowledged:
        ack = put_ok_frame(request_number(sent), owners[0], 1, b"", b"")
        assert forwarder.on_response(ack[LENGTH_BYTES:])
    harness.disconnect(owners[0])
    harness.advance(3_000_000)
    assert port.take() == []
    harness.client.unknown()
    put()
    assert port.take() == []


def test_non_owner_does_not_forward_a_resent_put_that_may_not_move() -> None:
    """A client with an outdated topology takes this node for an owner, and resends to it."""
    outsider = Outsider()
    outsider.open_all()
    outsider.harness.put(key=outsider.key, counter=1, lifetime=CODE_MAX)
    (payload,) = [payload for port in outsider.ports.values() for payload in port.take()]
    outsider.respond(put_ok_frame(request_number(payload), 2, 2, b"", b""))
    outsider.outcome()  # The client does not receive this response.
    outsider.harness.put(key=outsider.key, counter=1, lifetime=CODE_MAX)
    assert not any(port.take() for port in outsider.ports.values())
    assert isinstance(outsider.outcome(), Unknown)


def test_owner_that_cannot_coordinate_a_put_forwards_it_even_to_slow_owners() -> None:
    """The local replica is still initializing, and the other owners' responses are overdue."""
    harness = OneNode().connect()
    partition = stop_serving(harness, ReplicaState.INITIALIZING)
    port = RecordingPort()
    harness.env.forward_ports = {2: port, 3: port}
    harness.get(client=RecordingPort())
    harness.advance(1_000_000)
    port.take()
    harness.put(counter=1, durability=0)
    assert port.take()
    harness.advance(DEADLINE_US + 100_000)
    assert isinstance(harness.client.outcome(), Unknown)
    harness.node.partitions.open(partition)
    harness.put(counter=1, durability=0)
    assert isinstance(harness.client.outcome(), Unknown)


def test_put_is_not_forwarded_to_owner_with_overdue_responses() -> None:
    """A network partition may have stalled the forwarding connection but not the data link."""
    outsider = Outsider()
    outsider.open_all()
    outsider.harness.put(key=outsider.key)
    first = outsider.target
    outsider.harness.advance(300_000)
    outsider.harness.put(key=outsider.key)
    assert outsider.target != first
    (payload,) = outsider.ports[first].take()
    outsider.respond(put_ok_frame(request_number(payload), first, 2, b"", b""))
    outsider.harness.put(key=outsider.key)
    assert outsider.target == first


def test_newly_started_owner_coordinates_a_request_if_no_other_owner_is_reachable() -> None:
    """The node's replicas are verified within a second, which the client can wait for."""
    harness = OneNode()
    partition = stop_serving(harness, ReplicaState.VERIFYING)
    harness.put(durability=0, w=1)
    for _ in (2, 3):
        harness.node.forwarder.on_not_opened(harness.env.forward_wanted[-1])
    harness.advance(100_000)
    assert not harness.client.take()
    harness.node.partitions.open(partition)
    harness.advance(100_000)
    harness.client.stored()


def test_newly_started_owner_tries_a_waiting_get_again_when_it_reaches_a_replica() -> None:
    harness = OneNode()
    partition = stop_serving(harness, ReplicaState.VERIFYING)
    harness.get()
    harness.node.partitions.open(partition)
    for _ in range(20):
        harness.advance(50_000)
    assert not harness.client.take()
    assert not harness.node.requests.open
    harness.env.links[2].open(harness.env.now)
    harness.node.on_data_open(2)
    assert harness.node.requests.open


def test_forwarded_put_that_was_refused_can_be_retried_with_the_same_id() -> None:
    """A refused put wrote nothing, so a retry with the same id is a first attempt."""
    harness = OneNode().connect()
    partition = stop_serving(harness, ReplicaState.VERIFYING)
    port = RecordingPort()
    harness.env.forward_ports = {2: port, 3: port}
    for counter in (1, 2):
        harness.put(counter=counter, durability=0, client_id=b"client 2")
    for payload in port.take():
        refused = refused_frame(request_number(payload), OVERLOADED, TOO_MANY_IN_FLIGHT)
        harness.node.forwarder.on_response(refused[LENGTH_BYTES:])
        assert harness.client.outcome() == Refusal(OVERLOADED, TOO_MANY_IN_FLIGHT)
    assert harness.node.requests.put_ids.count == 0
    harness.node.partitions.open(partition)
    for counter in (1, 2):
        harness.put(counter=counter, durability=0, client_id=b"client 2")
        harness.accepts(2)
        harness.client.stored()
    assert harness.node.requests.put_ids.count == 2


@pytest.mark.parametrize(
    "config",
    [NodeConfig(requests_in_flight_max=2), NodeConfig(peer_queue_bytes_max=2500)],
    ids=["number", "bytes"],
)
def test_forwarded_requests_are_limited_in_number_and_bytes_across_clients(
    config: NodeConfig,
) -> None:
    """Otherwise a slow owner would make this node buffer incoming requests without limit."""
    outsider = Outsider(config)
    clients = [RecordingPort() for _ in range(3)]
    for client in clients:
        outsider.harness.put(key=outsider.key, value=b"x" * 1000, client=client, sloppy=0)
    refusal = clients[2].refused()
    assert refusal.code == OVERLOADED
    outsider.harness.advance(DEADLINE_US + 10_000)
    assert all(isinstance(client.outcome(), Refusal) for client in clients[:2])
    assert not outsider.forwarder.is_full(2500), "there is room again"


@pytest.mark.parametrize("then", ["open", "sent", "close"])
def test_hedged_get_is_canceled_once_the_first_owner_responds(then: str) -> None:
    """The first owner was slow, so the node had begun to try a second owner."""
    outsider = Outsider()
    outsider.harness.get(key=outsider.key)
    first = outsider.target
    port = outsider.open(first)
    while outsider.target == first:
        outsider.harness.advance(10_000)
    second = outsider.target
    if then == "sent":
        outsider.open(second)
    (payload,) = port.take()
    outsider.respond(get_ok_frame(request_number(payload), 0, first, b"", b"", 0, b""))
    outsider.harness.client.found()
    wanted = len(outsider.harness.env.forward_wanted)
    if then == "open":
        assert outsider.open(second).take() == []
    else:
        outsider.close(second)
        assert len(outsider.harness.env.forward_wanted) == wanted
    assert outsider.harness.client.take() == []


@pytest.mark.parametrize("begun", [False, True])
def test_put_of_a_deposed_leader_is_routed_again_if_its_successor_stops(begun: bool) -> None:
    """The put is in doubt from the start, which is no reason to give it up early."""
    outsider, client, retries = Outsider(), RecordingPort(), []
    outsider.open(2)
    frame = put_frame(
        1, 0, bytes(8), outsider.key, b"", b"", b"book", b"", b"client 1", 1, 0, 1, 2, 0, 255, 0
    )
    begin_request(client)
    outsider.forwarder.forward(
        client, 1, frame[LENGTH_BYTES:], [2], in_doubt=True, retry=lambda: retries.append(1)
    )
    outsider.forwarder.on_closed(2, begun)
    assert len(retries) == client.in_flight == (not begun)
