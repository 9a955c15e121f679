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


class Story:
    """Five nodes: members 1, 2 and 3 own the key "alice", and 4 and 5 are its fallback nodes."""

    def __init__(self, me: int = 1) -> None:
        founded = some_topology(5)
        self.partition = Ring(founded).partition_of_engine_key(OneNode(topology=founded).key())
        entries = list(founded.partitions)
        entries[self.partition] = PartitionEntry((1, 2, 3), fallbacks=(4, 5))
        founded = msgspec.structs.replace(founded, partitions=tuple(entries))
        self.one = OneNode(me, topology=founded).connect()

    def follow(self, **changes: Any) -> int:
        """Apply a topology in which the key's partition is reassigned, and return its epoch."""
        topology = with_entry(self.one.node.ring.topology, self.partition, **changes)
        self.one.learn(topology)
        return topology.epoch

    def asked(self, member: int) -> list[int]:
        return [entry.op for entry in self.one.asked(member)]


def test_a_put_asks_the_next_owners_too_and_lets_others_count_for_a_silent_one() -> None:
    story = Story()
    one = story.one
    one.put(w=2, durability=0)
    one.end_turn()
    story.follow(next_owners=(1, 4, 5), fallbacks=())
    assert story.asked(4) == story.asked(5) == [OP_PUT]
    one.answers(2, OK)
    assert one.client.take() == [], "of the next owners, only this node has it"
    link = one.env.links[4]
    for batch in link.in_flight:
        batch.sent_at -= link.latency.timeout
    link.sweep(one.env.now)
    stored = one.client.stored()
    assert {ack.member for ack in stored.acks} == {1, 2}


@pytest.mark.parametrize("answer", [LATER, (OTHER_EPOCH, b"\2\0\0\0"), None])
def test_a_former_owner_that_is_a_fallback_by_now_is_asked_for_no_record(answer: Any) -> None:
    """A fallback node accepts only hints, and no hint is needed while all owners respond."""
    story = Story()
    one = story.one
    one.put(w=3, durability=0)
    one.end_turn()
    if answer is None:
        one.disconnect(3)
    assert story.follow(owners=(1, 2, 4), fallbacks=(3, 5)) == 2
    if answer is None:
        one.connect(3)
    else:
        one.answers(3, answer)
        one.advance(20_000)
    assert story.asked(3) == story.asked(5) == []
    one.accepts(2)
    one.accepts(4)
    one.client.stored()


def test_a_large_record_is_not_kept_for_a_former_owner_that_finds_it_outdated() -> None:
    story = Story()
    one = story.one
    one.put(value=bytes(3000), w=2, durability=0, counter=7)
    one.end_turn()
    story.follow(owners=(1, 2, 4), fallbacks=(3, 5))
    one.answers(2, OK)
    one.client.stored()
    one.answers(3, (STALE_GENERATION, pack("<QQ", make_generation(6, 3), FIRST_GENERATION)))
    put = one.node.requests.put_ids.find(CLIENT_ID, 7)
    assert isinstance(put, PutCoordinator)
    assert put.version.copy == b""


@pytest.mark.parametrize(("owners", "wanted"), [((1, 2, 5), (1, 2, 5)), ((1, 2, 3), (3,))])
def test_a_hint_is_for_an_owner_that_is_still_one(
    owners: tuple[int, ...], wanted: tuple[int, ...]
) -> None:
    story = Story()
    one = story.one
    one.disconnect(3)
    one.put(w=3, durability=0)
    assert story.asked(4) == [OP_HINT]
    one.disconnect(4)
    rest = tuple(each for each in (3, 5) if each not in owners)
    story.follow(owners=owners, fallbacks=(4,), keepers=rest)
    one.connect(4)
    hint = one.asked(4)[-1]
    assert hint.op == OP_HINT
    assert unpack_hint(hint.body, 0)[0] in wanted


def test_a_put_that_is_asked_for_again_goes_to_the_present_owners() -> None:
    story = Story()
    one = story.one
    one.put(w=2, durability=0, counter=7)
    one.answers(2, OK)
    one.client.stored()
    story.follow(owners=(1, 4, 5), fallbacks=(3,), keepers=(2,))
    one.put(w=2, durability=0, counter=7)
    assert story.asked(4) == story.asked(5) == [OP_PUT]
    one.answers(4, OK)
    stored = one.client.stored()
    assert {ack.member for ack in stored.acks} >= {1, 4}


def test_a_get_that_a_fallback_has_under_way_asks_those_that_are_listed_now() -> None:
    story = Story(me=4)
    one = story.one
    for owner in (1, 2, 3):
        one.disconnect(owner)
    one.get(r=2)
    assert len(one.asked(5)) == 1
    story.follow(fallbacks=(5, 4))
    assert len(one.asked(5)) == 2
    one.accepts(5)
    found = one.client.found()
    assert {*found.replicas} <= {4, 5}
