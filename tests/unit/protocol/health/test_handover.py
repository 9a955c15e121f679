"""A damaged node gives up its files only if it can do without everything in them."""

from kvorum.protocol.health.handover import Handover
from kvorum.protocol.health.verdict import Files
from kvorum.storage.engine import EngineDamaged
from tests.support.fakes.recording import OneNode
from tests.support.members import next_epoch, some_topology


def test_node_that_has_been_removed_keeps_the_files_that_say_so():
    """With new files, the node would start from its first topology, and would never exit."""
    remaining = some_topology(3)
    members = some_topology(4).members
    harness = OneNode(me=4, topology=next_epoch(remaining, members=members))
    harness.advance(100_000)
    handover = Handover(harness.node)
    assert handover.is_finished()
    harness.node.ring.apply_topology(next_epoch(harness.topology, members=remaining.members))
    assert not handover.is_finished()


def test_files_with_unreadable_records_do_not_count_as_ready_for_a_handover():
    """Anti-entropy cannot finish on them, so the node and its peers would wait for each other."""
    harness = OneNode()
    handover = Handover(harness.node)
    assert handover.files is Files.READABLE
    harness.store.buffer.on_engine_error(
        EngineDamaged("a block has a wrong checksum"), harness.key()
    )
    assert handover.files is Files.PARTLY_READABLE
