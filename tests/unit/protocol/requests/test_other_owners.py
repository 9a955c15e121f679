"""Tests in-flight and retried requests whose partition moves to other owners."""

from struct import pack
from typing import Any

import msgspec
import pytest

from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import PartitionEntry
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.wire.batch_client import (
    LATER,
    OK,
    OP_HINT,
    OP_PUT,
    OTHER_EPOCH,
    STALE_GENERATION,
    unpack_hint,
)
from tests.support.fakes.recording import CLIENT_ID, OneNode
from tests.support.members import some_topology, with_entry


class MoveScenario:
    """Five nodes: members 1, 2 and 3 own the key "alice", and 4 and 5 are its fallback nodes."""

    def __init__(self, me: int = 1) -> None:
        topology = some_topology(5)
        self.partition = Ring(topology).partition_of_engine_key(OneNode(topology=topology).key())
        entries = list(topology.partitions)
        entries[self.partition] = PartitionEntry((1, 2, 3), fallbacks=(4, 5))
        topology = msgspec.structs.replace(topology, partitions=tuple(entries))
        self.harness = OneNode(me, topology=topology).connect()

    def reassign(self, **changes: Any) -> int:
        """Apply a topology in which the key's partition is reassigned, and return its epoch."""
        topology = with_entry(self.harness.node.ring.topology, self.partition, **changes)
        self.harness.learn(topology)
        return topology.epoch

    def asked(self, member: int) -> list[int]:
        return [entry.op for entry in self.harness.asked(member)]


def test_put_is_sent_to_future_owners_but_does_not_wait_for_an_overdue_one() -> None:
    scenario = MoveScenario()
    harness = scenario.harness
    harness.put(w=2, durability=0)
    harness.end_turn()
    scenario.reassign(next_owners=(1, 4, 5), fallbacks=())
    assert scenario.asked(4) == scenario.asked(5) == [OP_PUT]
    harness.answers(2, OK)
    assert harness.client.take() == [], "no other next owner has the write yet"
    link = harness.env.links[4]
    for batch in link.in_flight:
        batch.sent_at -= link.latency.timeout
    link.sweep(harness.env.now)
    stored = harness.client.stored()
    assert {ack.member for ack in stored.acks} == {1, 2}


@pytest.mark.parametrize("owners_respond", [True, False])
def test_future_owner_is_reported_as_a_fallback_node_if_it_replaces_an_owner(
    owners_respond: bool,
) -> None:
    scenario = MoveScenario()
    harness = scenario.harness
    scenario.reassign(next_owners=(1, 2, 4), fallbacks=())
    harness.put(w=2, durability=0)
    harness.end_turn()
    harness.answers(4, OK)
    if owners_respond:
        harness.answers(3, OK)
    else:
        link = harness.env.links[2]
        for batch in link.in_flight:
            batch.sent_at -= link.latency.timeout
        link.sweep(harness.env.now)
    acks = {ack.member: ack.fallback for ack in harness.client.stored().acks}
    assert acks == ({1: False, 3: False, 4: False} if owners_respond else {1: False, 4: True})


@pytest.mark.parametrize("response", [LATER, (OTHER_EPOCH, b"\2\0\0\0"), None])
def test_put_is_not_resent_to_former_owner_that_became_a_fallback_node(response: Any) -> None:
    """A fallback node accepts only hints, and no hint is needed while all owners respond."""
    scenario = MoveScenario()
    harness = scenario.harness
    harness.put(w=3, durability=0)
    harness.end_turn()
    if response is None:
        harness.disconnect(3)
    assert scenario.reassign(owners=(1, 2, 4), fallbacks=(3, 5)) == 2
    if response is None:
        harness.connect(3)
    else:
        harness.answers(3, response)
        harness.advance(20_000)
    assert scenario.asked(3) == scenario.asked(5) == []
    harness.accepts(2)
    harness.accepts(4)
    harness.client.stored()


def test_large_record_is_not_retained_to_resend_it_to_a_former_owner() -> None:
    scenario = MoveScenario()
    harness = scenario.harness
    harness.put(value=bytes(3000), w=2, durability=0, counter=7)
    harness.end_turn()
    scenario.reassign(owners=(1, 2, 4), fallbacks=(3, 5))
    harness.answers(2, OK)
    harness.client.stored()
    harness.answers(3, (STALE_GENERATION, pack("<QQ", make_generation(6, 3), FIRST_GENERATION)))
    put = harness.node.requests.put_ids.find(CLIENT_ID, 7)
    assert isinstance(put, PutCoordinator)
    assert put.version.copy == b""


@pytest.mark.parametrize(("owners", "wanted"), [((1, 2, 5), (1, 2, 5)), ((1, 2, 3), (3,))])
def test_resent_hint_is_addressed_to_a_current_owner(
    owners: tuple[int, ...], wanted: tuple[int, ...]
) -> None:
    scenario = MoveScenario()
    harness = scenario.harness
    harness.disconnect(3)
    harness.put(w=3, durability=0)
    assert scenario.asked(4) == [OP_HINT]
    harness.disconnect(4)
    rest = tuple(member for member in (3, 5) if member not in owners)
    scenario.reassign(owners=owners, fallbacks=(4,), keepers=rest)
    harness.connect(4)
    hint = harness.asked(4)[-1]
    assert hint.op == OP_HINT
    assert unpack_hint(hint.body, 0)[0] in wanted


def test_retried_put_is_sent_to_the_current_owners() -> None:
    scenario = MoveScenario()
    harness = scenario.harness
    harness.put(w=2, durability=0, counter=7)
    harness.answers(2, OK)
    harness.client.stored()
    scenario.reassign(owners=(1, 4, 5), fallbacks=(3,), keepers=(2,))
    harness.put(w=2, durability=0, counter=7)
    assert scenario.asked(4) == scenario.asked(5) == [OP_PUT]
    harness.answers(4, OK)
    stored = harness.client.stored()
    assert {ack.member for ack in stored.acks} >= {1, 4}


@pytest.mark.parametrize("is_retried", [False, True])
def test_strict_put_does_not_count_a_former_owner_that_became_a_fallback_node(
    is_retried: bool,
) -> None:
    scenario = MoveScenario()
    harness = scenario.harness
    harness.put(w=2, durability=0, counter=7, sloppy=0)
    harness.end_turn()
    if is_retried:
        harness.answers(3, OK)
        harness.client.stored()
    scenario.reassign(owners=(1, 2, 4), fallbacks=(3, 5))
    if is_retried:
        harness.put(w=2, durability=0, counter=7, sloppy=0)
    else:
        harness.answers(3, OK)
    assert harness.client.take() == [], "only one of the current owners has the write"
    harness.answers(4, OK)
    acks = harness.client.stored().acks
    assert {ack.member for ack in acks} >= {1, 4}
    assert not any(ack.fallback for ack in acks)


def test_fallback_node_queries_the_new_owners_after_a_topology_change() -> None:
    scenario = MoveScenario(me=4)
    harness = scenario.harness
    for owner in (1, 2, 3):
        harness.disconnect(owner)
    harness.get(r=2)
    assert len(harness.asked(5)) == 1
    scenario.reassign(fallbacks=(5, 4))
    assert len(harness.asked(5)) == 2
    harness.accepts(5)
    result = harness.client.found()
    assert {*result.replicas} <= {4, 5}


def test_read_repair_skips_a_future_owner() -> None:
    """Repairs would otherwise fill the disk of a node whose transfer is waiting for space."""
    scenario = MoveScenario()
    harness = scenario.harness
    harness.hold()
    scenario.reassign(next_owners=(1, 2, 4), fallbacks=(5,))
    harness.disconnect(3)
    harness.get(r=3)
    for member in (2, 4):
        harness.answers(member, OK)
    assert harness.client.found().values == (b"book",)
    assert (scenario.asked(2), scenario.asked(4)) == ([OP_PUT], [])
