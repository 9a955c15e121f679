"""Tests reap generations: entering a generation, adopting it on a new store, and stale replicas."""

import sys

import pytest

from kvorum.client.results import Stored
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.reap_generations import ADOPTION_TIMEOUT_US, make_generation
from kvorum.wire.batch_client import LATER, NOT_ASSIGNED, OK, OVERLOADED
from kvorum.wire.messages.reaping import GenerationQuery, GenerationState, GenerationStates
from kvorum.wire.messages.stale_copies import AsideAnswer, AsideQuery, CopyAside
from tests.support.fakes.recording import OneNode, generation_of
from tests.support.members import some_topology
from tests.support.records import dot, record_of_dots

FIFTH = make_generation(5, 2)
SIXTH = make_generation(6, 3)
RECORD = record_of_dots([dot(1, 1)], [dot(1, 1)])
STORED_RECORD = encode_stored_record(NO_LOCAL_DOT, b"alice", RECORD)


def receive_record(one: OneNode, generation: int) -> int:
    """Deliver a record that a coordinator read under ``generation``, and return the status code."""
    replica = one.node.replica
    replica.begin()
    return replica.on_put(one.key(), STORED_RECORD, 1, generation)


def enter_generation(
    one: OneNode, generation: int = FIFTH, dropped: int = FIRST_GENERATION
) -> None:
    one.node.on_control(2, GenerationState(one.partition_of(), generation, dropped))


def test_record_from_newer_generation_is_deferred_while_replicas_are_queried() -> None:
    one = OneNode()
    assert receive_record(one, FIFTH) == LATER
    assert receive_record(one, FIFTH) == LATER  # The second record does not trigger another query.
    query = GenerationQuery(one.partition_of())
    assert sorted(one.env.sent, key=lambda sent: sent[0]) == [(2, query), (3, query)]
    enter_generation(one)
    assert receive_record(one, FIFTH) == OK


def test_node_ignores_generation_of_a_partition_not_assigned_to_it() -> None:
    """Otherwise the node would set aside a replica that it never had, at every start."""
    one = OneNode(count=9)
    generations = one.node.generations
    partition = next(
        number for number in range(one.ring.partitions) if 1 not in one.ring.preference_list(number)
    )
    before = one.env.counters.partitions_set_aside
    raised = make_generation(9, 2)
    assert not generations.learn(partition, raised, raised)
    one.advance(1_000_000)
    assert one.env.counters.partitions_set_aside == before
    assert generations.known(partition) < raised


# New stores.


def test_new_store_adopts_generation_from_fallback_node_if_no_owner_responds() -> None:
    one = OneNode(count=4, adopts=False)
    partition = next(p for p in range(one.ring.partitions) if one.ring.is_owner(1, p))
    (fallback,) = one.ring.fallbacks(partition)
    one.node.on_control(fallback, GenerationStates([(partition, FIFTH, FIRST_GENERATION)]))
    one.advance(2 * ADOPTION_TIMEOUT_US)
    assert one.node.partitions.current[partition] == FIFTH


def test_fallback_node_rejects_record_that_is_not_sent_as_a_hint() -> None:
    one = OneNode(count=4)
    for number in range(100):
        key = one.key(b"%d" % number)
        if not one.ring.is_owner(1, one.ring.partition_of_engine_key(key)):
            one.node.replica.begin()
            assert one.node.replica.on_put(key, STORED_RECORD, 1, FIRST_GENERATION) == NOT_ASSIGNED
            return
    raise AssertionError("every partition has all four members as owners")


# Stores that missed a reap round.


def test_hints_of_a_stale_partition_are_set_aside() -> None:
    one = OneNode(count=4)
    name = one.owned_key(owned=False)
    key = one.key(name)
    partition = one.ring.partition_of_engine_key(key)
    stored = encode_stored_record(NO_LOCAL_DOT, name, RECORD)
    assert one.node.hints.keep_hint(key, one.owners_of(name)[0], 1, 0, stored) == OK
    one.node.on_control(2, GenerationState(partition, SIXTH, FIFTH))
    one.advance(20_000)
    assert generation_of(one.node, key) == SIXTH
    assert one.node.hints.count == 0
    (set_aside,) = records_set_aside(one)
    assert (set_aside.partition_key, set_aside.hint_for) == (name, [one.owners_of(name)[0]])


def records_set_aside(one: OneNode) -> list[CopyAside]:
    one.client.take()
    response = one.answer_to(AsideQuery(1, b"", 9), AsideAnswer)
    return response.copies


# Consequences of finding that a replica is stale or incomplete.


@pytest.mark.parametrize("late", [True, False], ids=["an ack comes late", "it is asked again"])
def test_put_does_not_count_local_write_after_replica_is_found_stale(late: bool) -> None:
    one = OneNode().connect()
    one.put(w=2, durability=0, counter=9)
    if not late:
        one.answers(2, (OVERLOADED, b""))
        one.answers(3, (OVERLOADED, b""))
        one.client.unknown()
    enter_generation(one, SIXTH, dropped=FIFTH)
    one.advance(20_000)
    assert one.store.get(one.key()) is None
    if not late:
        one.put(w=2, durability=0, counter=9)
    outcome = one.client.unknown()
    assert "found to be stale" in outcome.text
    if late:
        one.accepts(2)
    assert one.client.take() == []
    assert one.asked(3) == [] or late, "what was set aside is never sent on"
    one.put(w=2, durability=0)
    one.accepts(2)
    assert isinstance(one.client.outcome(), Stored), "a new put is none of its business"


def test_marking_all_partitions_stale_takes_linear_time() -> None:
    """All partitions are found to be stale in one event loop iteration, which blocks the node."""
    calls = []
    for partitions in (64, 1024):
        one = OneNode(topology=some_topology(3, partitions=partitions))
        states = GenerationStates([(number, FIFTH, FIFTH) for number in range(partitions)])
        calls.append(0)

        def count(*_: object) -> None:
            calls[-1] += 1

        sys.setprofile(count)
        try:
            one.node.generations.on_states(2, states)
        finally:
            sys.setprofile(None)
        assert len(one.node.partitions.stale) == partitions
    assert calls[1] < 2 * calls[0] * 1024 // 64


def test_store_that_lost_a_write_must_catch_up_on_all_partitions() -> None:
    one = OneNode()
    catch_up = one.node.catch_up
    for member in one.others:
        catch_up.on_synced(member, list(range(one.ring.partitions)))
    one.node.version_writer.renew_store_id_soon(
        "another replica has a write by this node that is missing from this node's disk"
    )
    assert all(one.node.partitions.behind)
    assert not any(partition.complete for partition in one.node.partitions.held())
