"""Tests handshakes: which callers are accepted, and how cloned or duplicate nodes are detected."""

import msgspec
import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.durations import DUPLICATE_TIMEOUT
from kvorum.protocol.clock_monitor import ROUND_TRIP_MAX_US
from kvorum.protocol.members.handshake import PeerUnacceptable
from kvorum.wire.framing import PROTOCOL_VERSION
from kvorum.wire.messages import Hello, Reject, StoreStart, Welcome
from kvorum.wire.messages.gossip import Probe
from tests.support.fakes.recording import OneNode
from tests.support.mentions import assert_mentions


def hello_from_member_2(**changes: object) -> Hello:
    hello = OneNode(2).node.handshakes.hello(1, "control")
    return msgspec.structs.replace(hello, **changes)


def welcomed(harness: OneNode, hello: Hello) -> Welcome:
    response = harness.node.handshakes.on_hello(hello)
    assert isinstance(response, Welcome), response
    return response


def complete_handshake(harness: OneNode, hello: Hello) -> Welcome:
    """Complete a handshake like ``welcomed``, and then deliver a control message
    from the member.
    """
    welcome = welcomed(harness, hello)
    harness.node.handshakes.on_control(hello.member, hello.start)
    return welcome


def welcome_error(harness: OneNode, member: int, welcome: Welcome) -> PeerUnacceptable | None:
    """Deliver ``welcome`` without delay, and return the error text, which is empty on success."""
    return harness.node.handshakes.on_welcome(member, welcome, harness.env.now)


def assert_rejected(harness: OneNode, hello: Hello, code: str) -> None:
    response = harness.node.handshakes.on_hello(hello)
    assert isinstance(response, Reject)
    assert response.code == code


def start(count: int, nonce: bytes = b"a nonce!", store_id: bytes = b"a store!") -> StoreStart:
    return StoreStart(store_id, count, nonce)


REJECTED = [
    ("version", {"version_min": 9, "version_max": 9}, "upgrade the older side"),
    ("version", {"version_min": 0, "version_max": 0}, "upgrade the older side"),
    ("cluster", {"cluster_id": b"another!"}, "check the topology files"),
    ("role", {"role": "oracle"}, "does not support the connection role"),
    ("malformed", {"start": None}, "must contain its cluster id"),
    ("malformed", {"cluster_id": b""}, "must contain its cluster id"),
    ("malformed", {"start": start(0)}, "must contain its cluster id"),
    ("malformed", {"start": start(1, b"short")}, "must contain its cluster id"),
    ("target", {"member": 9}, "not in this node's topology"),
    ("target", {"target": 3}, "this is node a, not node c"),
    ("twice", {"member": 1}, "claims to be node a"),
]


@pytest.mark.parametrize(("code", "changes", "text"), REJECTED, ids=range(len(REJECTED)))
def test_invalid_handshake_request_is_rejected_with_an_explanation(
    code: str, changes: dict[str, object], text: str
) -> None:
    harness = OneNode()
    response = harness.node.handshakes.on_hello(hello_from_member_2(**changes))
    assert isinstance(response, Reject)
    assert (response.code, text in response.text) == (code, True)
    assert harness.env.counters.handshakes_refused == 1
    assert harness.env.events == ["handshake_refused"]


def test_node_of_an_unsupported_release_is_refused_in_both_directions() -> None:
    harness, two = OneNode(), OneNode(2)
    welcome = welcomed(two, harness.node.handshakes.hello(2, "control"))
    response = harness.node.handshakes.on_hello(
        hello_from_member_2(software="kvorum 0.8.0 (compiled)")
    )
    assert isinstance(response, Reject)
    terms = ("0.9.0", "Stop all nodes", "upgrade.md")
    assert response.code == "version"
    assert_mentions(response.text, "node b", *terms)
    older = msgspec.structs.replace(welcome, software="kvorum 0.8.0 (compiled)")
    assert_mentions(str(welcome_error(harness, 2, older)), "that address", *terms)
    assert welcome_error(harness, 2, welcome) is None


def test_client_is_refused_only_if_it_names_an_unsupported_release() -> None:
    harness = OneNode()
    response = harness.node.handshakes.on_hello(Hello(1, 1, "client", software="kvorum 0.8.0"))
    assert isinstance(response, Reject)
    assert response.code == "version"
    assert_mentions(response.text, "client", "0.9.0", "Upgrade", "upgrade.md")
    for software in ("", "kvorum-go 0.1.0", "kvorum 0.9.0 (compiled) admin of a"):
        welcomed(harness, Hello(1, 1, "client", software=software))


def test_client_needs_no_cluster_id_and_cannot_impersonate_a_member() -> None:
    """A client that claims to use this node's store id must not be able to stop this node."""
    harness = OneNode()
    hello = Hello(1, 7, "client", member=70_000, start=harness.node.handshakes.own_start())
    assert welcomed(harness, hello).version == PROTOCOL_VERSION
    assert harness.env.stopped == []


def test_node_remembers_a_peers_previous_run_until_it_has_told_that_peer() -> None:
    """The outbound handshake may finish first, and the peer may never read this node's Welcome."""
    harness, two = OneNode(), OneNode(2)
    original, copied = start(2, b"original"), start(9, b"the copy")
    complete_handshake(harness, hello_from_member_2(start=original))
    welcome = welcomed(two, harness.node.handshakes.hello(2, "data"))
    assert welcome_error(harness, 2, msgspec.structs.replace(welcome, start=copied)) is None
    for _ in range(2):
        assert welcomed(harness, hello_from_member_2(start=copied)).remembered == original
    harness.node.handshakes.on_control(2, copied)
    assert welcomed(harness, hello_from_member_2(start=copied)).remembered == copied


def test_handshake_response_with_the_wrong_identity_is_rejected() -> None:
    harness, two = OneNode(), OneNode(2)
    welcome = welcomed(two, harness.node.handshakes.hello(2, "data"))
    for changes, text in (
        ({"cluster_id": b"another!"}, "another cluster"),
        ({"member": 3}, "belongs to node c, not node b"),
        ({"start": start(0)}, "start count"),
    ):
        bad = msgspec.structs.replace(welcome, **changes)
        assert text in str(welcome_error(harness, 2, bad))


def test_cloned_node_refuses_puts_until_it_can_save_a_new_identity() -> None:
    harness, two = OneNode(), OneNode(2).restart()
    welcome = welcomed(harness, two.node.handshakes.hello(1, "control"))
    later = msgspec.structs.replace(two.node.handshakes.own_start(), nonce=b"another!")
    two.connect()
    two.disk.free_bytes = 0
    clone_welcome = msgspec.structs.replace(welcome, remembered=later)
    store_id = two.store.store_id
    assert welcome_error(two, 1, clone_welcome) is None
    assert welcome_error(two, 3, msgspec.structs.replace(welcome, member=3)) is None
    assert "incarnation_not_ended" in two.env.events
    two.put(w=1, durability=0)
    two.client.refused()
    two.disk.free_bytes = 1 << 30
    two.put(w=1, durability=0)
    two.client.stored()
    assert two.store.store_id != store_id


def test_node_stops_if_another_member_has_the_same_storage_identity() -> None:
    harness = OneNode()
    welcomed(harness, hello_from_member_2(start=start(4, store_id=harness.store.store_id)))
    (reason,) = harness.env.stopped
    assert_mentions(reason, "node b", harness.store.store_id.hex(), "copy")


def test_second_process_for_a_member_is_rejected_while_the_first_is_alive() -> None:
    harness = OneNode()
    handshakes = harness.node.handshakes
    first, second = start(1, b"nonce  1"), start(1, b"nonce  2", b"store 2!")
    handshakes.on_control_open(2, first)
    welcomed(harness, hello_from_member_2(start=first))
    harness.env.now += 1_000_000
    handshakes.on_heard(2, first.nonce)
    handshakes.on_heard(2, second.nonce)
    handshakes.on_heard(3, first.nonce)
    harness.env.now += 1_000_000
    assert_rejected(harness, hello_from_member_2(start=second), "twice")


def test_restarted_member_is_accepted_once_its_old_process_fails_a_probe() -> None:
    """In a large cluster, a node may receive nothing from a live member for minutes."""
    harness = OneNode()
    handshakes = harness.node.handshakes
    first, second = start(1, b"nonce  1"), start(1, b"nonce  2", b"store 2!")
    handshakes.on_control_open(2, first)
    harness.env.now += 60_000_000
    assert_rejected(harness, hello_from_member_2(start=second), "twice")
    ((target, probe),) = harness.env.sent
    assert target == 2
    assert isinstance(probe, Probe)
    harness.env.now += 1_000_000
    handshakes.on_heard(2, first.nonce)
    harness.env.now += 60_000_000
    assert_rejected(harness, hello_from_member_2(start=second), "twice")
    assert len(harness.env.sent) == 2, "the first process responded, so it is probed again"
    harness.env.now += 1_499_999
    assert_rejected(harness, hello_from_member_2(start=second), "twice")
    harness.env.now += 1
    welcomed(harness, hello_from_member_2(start=second))


def test_restarted_node_keeps_running_until_peers_time_out_its_previous_process() -> None:
    """Peers may not have noticed that the previous process died, because probes can
    be infrequent.
    """
    config = NodeConfig(probe_interval_ms=2_000)
    harness, other = OneNode(config=config), OneNode(2, config=config)
    last, now = start(1, b"nonce  1"), start(2, b"nonce  2")
    other.node.handshakes.on_control_open(1, last)
    reject = Reject("twice", "another process is already running as node a")
    hello = msgspec.structs.replace(harness.node.handshakes.hello(2, "control"), start=now)
    other.env.now += 3 * 2_000_000 - 1
    waited = 0
    while isinstance(other.node.handshakes.on_hello(hello), Reject):
        harness.node.on_reject(2, reject)
        assert harness.env.stopped == []
        for member in (harness, other):
            member.env.now += 100_000
        waited += 100_000
    assert waited > DUPLICATE_TIMEOUT.us, "the wait must exceed the usual timeout"


def test_node_stops_if_it_keeps_being_rejected_as_a_duplicate() -> None:
    harness = OneNode(config=NodeConfig(probe_interval_ms=100))
    reject = Reject("twice", "another process is already running as node a")
    harness.node.on_reject(2, Reject("version", "too old"))
    harness.node.on_reject(2, reject)
    for _ in range(3):
        harness.env.now += DUPLICATE_TIMEOUT.us // 3
        harness.node.on_reject(2, reject)
        assert harness.env.stopped == []
    harness.env.now += 1
    harness.node.on_reject(2, reject)
    (reason,) = harness.env.stopped
    assert "Stop one of the two" in reason


def test_clock_offset_is_measured_in_the_handshake_unless_the_round_trip_is_slow() -> None:
    harness, two = OneNode(), OneNode(2)
    handshakes = harness.node.handshakes
    welcome = welcomed(two, handshakes.hello(2, "control"))
    skewed_welcome = msgspec.structs.replace(welcome, wall=harness.env.wall - 9)
    assert handshakes.on_welcome(2, skewed_welcome, harness.env.now - ROUND_TRIP_MAX_US - 1) is None
    assert harness.node.peer_clocks.offsets == {}
    assert handshakes.on_welcome(2, skewed_welcome, harness.env.now) is None
    assert harness.node.peer_clocks.offsets == {2: -9}


def test_handshake_request_sets_the_clock_offset_only_if_the_peer_clock_is_ahead() -> None:
    harness = OneNode()
    welcomed(harness, hello_from_member_2(wall=harness.env.wall - 9))
    assert harness.node.peer_clocks.offsets == {}
    welcomed(harness, hello_from_member_2(wall=harness.env.wall + 9))
    assert harness.node.peer_clocks.offsets == {2: 9}


def test_clock_used_for_put_ids_ignores_wall_clock_jumps() -> None:
    harness = OneNode()
    before = harness.node.handshakes.steady
    harness.env.wall -= 3_600_000_000
    harness.env.now += 5
    assert harness.node.handshakes.steady == before + 5


def test_unknown_member_with_newer_topology_may_open_only_a_control_connection() -> None:
    harness = OneNode()
    data = hello_from_member_2(member=9, topology_epoch=5, role="data")
    assert_rejected(harness, data, "target")
    welcomed(harness, msgspec.structs.replace(data, role="control"))


def test_handshake_is_rejected_unless_the_certificate_belongs_to_that_member() -> None:
    harness = OneNode()
    hello = hello_from_member_2()
    assert isinstance(harness.node.handshakes.on_hello(hello, "b"), Welcome)
    for proven, expected_text in (("c", "claims to be b"), ("", "claims to be b")):
        response = harness.node.handshakes.on_hello(hello, proven)
        assert isinstance(response, Reject)
        assert (response.code, expected_text in response.text) == ("certificate", True)
