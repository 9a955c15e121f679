"""Configures Python's garbage collector for a node.

A collection pauses the node in proportion to the objects that it visits, so the two young
generations are kept small. To keep full collections short, state that grows with the data or the
traffic is stored as bytes. The automatic threshold must exceed the objects of the requests in
flight, or a saturated node would collect all the time. That many objects take several milliseconds
if they have accumulated slowly, so ``collect_young_objects`` normally comes first.

A full collection runs at least every five minutes, to free reference cycles such as closed
connections.
"""

import gc
from typing import Final

from kvorum.protocol.node import Node

THRESHOLDS: Final = (5_000, 1, 1_000)
# With these thresholds, Python can wait for hours before a full collection. Only a full collection
# frees old reference cycles, such as closed connections, so a timer starts one at least this often.
FULL_INTERVAL_US: Final = 300_000_000
# After each such period of work, the young objects are collected if there are enough of them.
YOUNG_INTERVAL_US: Final = 50_000
YOUNG_OBJECTS_MIN: Final = 500


def configure_garbage_collection(node: Node) -> None:
    """Call this at the end of startup. Later collections skip the objects that exist by then."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    schedule_full_collections(node)


def collect_young_objects() -> None:
    if gc.get_count()[0] >= YOUNG_OBJECTS_MIN:
        gc.collect(1)


def schedule_full_collections(node: Node) -> None:
    """Use random intervals, so that replicas that started together do not pause together."""

    def collect() -> None:
        schedule_full_collections(node)
        gc.collect()

    delay_us = node.env.random.randint(FULL_INTERVAL_US // 2, FULL_INTERVAL_US)
    node.timers.at(node.env.now + delay_us, collect)
