"""Tests reap generations: entering a generation, adopting it on a new store, and stale replicas."""

import sys

import pytest

from kvorum.base.durations import REAP_REPORT_WAIT
from kvorum.client.results import Stored
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.reap_generations import make_generation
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


def receive_record(harness: OneNode, generation: int) -> int:
    """Deliver a record that a coordinator read under ``generation``, and return the status code."""
    replica = harness.node.replica_handler
    replica.begin()
    return replica.on_put(harness.key(), STORED_RECORD, 1, generation)


def enter_generation(
    harness: OneNode, generation: int = FIFTH, dropped: int = FIRST_GENERATION
) -> None:
    harness.node.on_control(2, GenerationState(harness.partition_of(), generation, dropped))


def test_replica_defers_writes_while_it_may_have_missed_a_tombstone_purge() -> None:
    harness = OneNode()
    assert receive_record(harness, FIFTH) == LATER
    assert (
        receive_record(harness, FIFTH) == LATER
    )  # The second record does not trigger another query.
    query = GenerationQuery(harness.partition_of())
    assert sorted(harness.env.sent, key=lambda sent: sent[0]) == [(2, query), (3, query)]
    enter_generation(harness)
    assert receive_record(harness, FIFTH) == OK


def test_node_that_cannot_write_ends_a_round_but_still_reports_its_generation() -> None:
    harness = OneNode(durable=True)
    partition = harness.partition_of()
    enter_generation(harness)
    harness.disk.free_bytes = 0
    assert not harness.store.end_turn()
    harness.env.sent.clear()
    assert harness.node.on_control(2, GenerationQuery(partition)) is None
    assert harness.env.sent == [
        (2, GenerationState(partition, FIFTH, FIRST_GENERATION, adopted))
        for adopted in (False, True)
    ]


def test_node_ignores_tombstone_purges_in_partitions_that_it_does_not_own() -> None:
    """Otherwise the node would set aside a replica that it never had, at every start."""
    harness = OneNode(count=9)
    generations = harness.node.reap_generations
    partition = next(
        number
        for number in range(harness.ring.partitions)
        if 1 not in harness.ring.preference_list(number)
    )
    before = harness.env.counters.partitions_set_aside
    raised = make_generation(9, 2)
    assert not generations.learn(partition, raised, raised)
    harness.advance(1_000_000)
    assert harness.env.counters.partitions_set_aside == before
    assert generations.known(partition) < raised


# New stores.


def test_new_node_learns_of_tombstone_purges_from_a_fallback_if_no_owner_responds() -> None:
    harness = OneNode(count=4, adopts=False)
    partition = next(p for p in range(harness.ring.partitions) if harness.ring.is_owner(1, p))
    (fallback,) = harness.ring.fallbacks(partition)
    harness.node.on_control(fallback, GenerationStates([(partition, FIFTH, FIRST_GENERATION)]))
    harness.advance(2 * REAP_REPORT_WAIT.us)
    assert harness.node.partitions.current[partition] == FIFTH


def test_fallback_node_rejects_record_that_is_not_sent_as_a_hint() -> None:
    harness = OneNode(count=4)
    for number in range(100):
        key = harness.key(b"%d" % number)
        if not harness.ring.is_owner(1, harness.ring.partition_of_engine_key(key)):
            harness.node.replica_handler.begin()
            assert (
                harness.node.replica_handler.on_put(key, STORED_RECORD, 1, FIRST_GENERATION)
                == NOT_ASSIGNED
            )
            return
    raise AssertionError("every partition has all four members as owners")


# Stores that missed a reap round.


def test_hints_of_a_stale_partition_are_quarantined() -> None:
    harness = OneNode(count=4)
    name = harness.owned_key(owned=False)
    key = harness.key(name)
    partition = harness.ring.partition_of_engine_key(key)
    stored = encode_stored_record(NO_LOCAL_DOT, name, RECORD)
    assert harness.node.hints.keep_hint(key, harness.owners_of(name)[0], 1, 0, stored) == OK
    harness.node.on_control(2, GenerationState(partition, SIXTH, FIFTH))
    harness.advance(20_000)
    assert generation_of(harness.node, key) == SIXTH
    assert harness.node.hints.count == 0
    (set_aside,) = records_set_aside(harness)
    assert (set_aside.partition_key, set_aside.hint_for) == (name, [harness.owners_of(name)[0]])


def records_set_aside(harness: OneNode) -> list[CopyAside]:
    harness.client.take()
    response = harness.answer_to(AsideQuery(1, b"", 9), AsideAnswer)
    return response.copies


# Consequences of finding that a replica is stale or incomplete.


@pytest.mark.parametrize("late", [True, False], ids=["an ack comes late", "the put is retried"])
def test_write_to_a_stale_local_replica_does_not_count_toward_the_quorum(late: bool) -> None:
    harness = OneNode().connect()
    harness.put(w=2, durability=0, counter=9)
    if not late:
        harness.answers(2, (OVERLOADED, b""))
        harness.answers(3, (OVERLOADED, b""))
        harness.client.unknown()
    enter_generation(harness, SIXTH, dropped=FIFTH)
    harness.advance(20_000)
    assert harness.store.get(harness.key()) is None
    if not late:
        harness.put(w=2, durability=0, counter=9)
    outcome = harness.client.unknown()
    assert "found to be stale" in outcome.text
    if late:
        harness.accepts(2)
    assert harness.client.take() == []
    assert harness.asked(3) == [] or late, "a stale record is never replicated"
    harness.put(w=2, durability=0)
    harness.accepts(2)
    assert isinstance(harness.client.outcome(), Stored), "a new put is not affected"


def test_marking_all_partitions_stale_takes_linear_time() -> None:
    """All partitions are found to be stale in one event loop iteration, which blocks the node."""
    calls = []
    for partitions in (64, 1024):
        harness = OneNode(topology=some_topology(3, partitions=partitions))
        states = GenerationStates([(number, FIFTH, FIFTH) for number in range(partitions)])
        calls.append(0)

        def count(*_: object) -> None:
            calls[-1] += 1

        sys.setprofile(count)
        try:
            harness.node.reap_generations.on_states(2, states)
        finally:
            sys.setprofile(None)
        assert len(harness.node.partitions.stale) == partitions
    assert calls[1] < 2 * calls[0] * 1024 // 64


def test_node_that_lost_a_write_must_catch_up_on_all_partitions() -> None:
    harness = OneNode()
    catch_up = harness.node.catch_up
    for member in harness.others:
        catch_up.on_synced(member, list(range(harness.ring.partitions)))
    harness.node.version_writer.renew_store_id_soon(
        "another replica has a write by this node that is missing from this node's disk"
    )
    assert all(harness.node.partitions.behind)
    assert not any(partition.complete for partition in harness.node.partitions.held())
