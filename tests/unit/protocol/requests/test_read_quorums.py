"""Which responses complete a read, if nodes share machines or the data may be in another region."""

import pytest
from msgspec.structs import replace

from kvorum.protocol.requests.replica_set import ReplicaSets
from tests.support.fakes.recording import OneNode, a_record
from tests.support.machine_topologies import machines_topology
from tests.support.members import some_topology
from tests.support.records import BOOK


def test_two_owners_are_a_quorum_even_on_one_machine():
    topology = machines_topology(3, 2)
    entries = tuple(replace(one, owners=(1, 2, 3), fallbacks=(5,)) for one in topology.partitions)
    harness = OneNode(topology=replace(topology, partitions=entries)).connect(2)
    harness.get(r=2)
    harness.answers(2, a_record(BOOK))
    assert harness.client.found()


def test_late_owner_and_the_fallback_on_its_machine_count_once():
    harness = OneNode(topology=machines_topology(3, 2)).connect()
    harness.get(harness.owned_key(), r=3)
    while not all(map(harness.asked, (3, 4, 5, 6))):
        assert not harness.client.payloads
        harness.advance(1_000)
    for member in (3, 4, 5):
        assert not harness.client.payloads
        harness.answers(member, a_record(BOOK))
    assert harness.client.found()


def test_fallback_node_reads_another_region_if_no_local_owner_responds():
    harness = OneNode(topology=some_topology(4, 1, regions=("eu", "us"))).connect(2, 4)
    harness.get(harness.owned_key(owned=False), r=1)
    assert not harness.client.payloads
    (remote,) = filter(harness.asked, (2, 4))
    harness.answers(remote, a_record(BOOK))
    assert harness.client.found()


def test_read_that_an_owner_has_answered_asks_no_other_region():
    harness = OneNode(topology=some_topology(4, 2, regions=("eu", "us"))).connect()
    partitions = list(range(harness.ring.partitions))
    for member in harness.others:
        harness.node.catch_up.on_synced(member, partitions, whole=partitions)
    harness.get(r=2)
    harness.answers(3, a_record(BOOK))
    assert harness.client.found()


@pytest.mark.parametrize(
    ("machines", "owners", "responding", "r", "needs_all", "missing"),
    [
        (3, (1, 3, 5), (1, 2), 2, False, 1),
        (3, (1, 3, 5), (1, 4), 2, False, 0),
        (2, (1, 3, 4), (1, 2), 2, False, 0),
        (2, (1, 3, 4), (1, 2), 2, True, 1),
        (2, (1, 3, 4), (1, 2, 3), 3, True, 0),
    ],
)
def test_read_with_a_fallback_node_spans_enough_machines_to_overlap_with_every_put(
    machines, owners, responding, r, needs_all, missing
):
    topology = machines_topology(machines, 2)  # Nodes 1 and 2 share a machine, and so on.
    fallbacks = tuple(one.id for one in topology.members if one.id not in owners)
    entries = tuple(replace(one, owners=owners, fallbacks=fallbacks) for one in topology.partitions)
    harness = OneNode(topology=replace(topology, partitions=entries))
    replicas = ReplicaSets(harness.node).of(harness.key())
    nodes = sum(replicas.bits[member] for member in responding)
    assert replicas.missing_for_read(nodes, r, needs_all) == missing
