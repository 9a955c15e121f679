"""Tests that a node frees old reference cycles even if it allocates little."""

import gc
import weakref

from kvorum.server.garbage_collection import (
    FULL_INTERVAL_US,
    YOUNG_OBJECTS_MIN,
    collect_young_objects,
    schedule_full_collections,
)
from tests.support.fakes.recording import OneNode


class Cycle:
    def __init__(self):
        self.itself = self


def test_old_reference_cycle_is_freed_in_every_interval():
    node = OneNode().node
    schedule_full_collections(node)
    for _ in range(2):
        cycle = Cycle()
        gc.collect()  # Move the cycle to the oldest generation.
        reference = weakref.ref(cycle)
        del cycle
        node.advance()
        assert reference() is not None
        node.env.now += FULL_INTERVAL_US
        node.advance()
        assert reference() is None


def test_young_objects_are_collected_only_if_there_are_enough():
    gc.collect()
    gc.disable()
    try:
        reference = weakref.ref(Cycle())
        collect_young_objects()
        assert reference() is not None
        for _ in range(YOUNG_OBJECTS_MIN):
            Cycle()
        collect_young_objects()
        assert reference() is None
    finally:
        gc.enable()
