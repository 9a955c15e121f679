"""Connects a running node to its ``SpaceReclaimer``."""

from functools import partial
from time import monotonic
from typing import Final

from kvorum.features.atomic.feature import AtomicTables
from kvorum.protocol.node import Node
from kvorum.server.disk.space_reclaimer import SpaceReclaimer
from kvorum.server.node_driver import NodeDriver

CHECK_SECONDS: Final = 1.0
URGENT_CHECK_SECONDS: Final = 0.1  # The interval while writes may be waiting for a compaction.


def start_space_checks(driver: NodeDriver) -> None:
    """Begin the checks that return the node's disk space. They end when the driver stops."""
    node, space = driver.node, driver.node.space
    data_bytes = partial(stored_bytes, node)
    reclaimer = SpaceReclaimer(node.store.buffer, space.meter, data_bytes, driver.committer)

    def is_urgent() -> bool:
        return space.meter.needs_room or space.meter.level > space.meter.lasting_level

    def check() -> None:
        if is_urgent():
            driver.begin()
            space.measure()
        reclaimer.check(monotonic())

    driver.begin()
    space.measure()  # Only now can the meter tell obsolete rows from data.
    check()
    driver.repeat(lambda: URGENT_CHECK_SECONDS if is_urgent() else CHECK_SECONDS, check)


def stored_bytes(node: Node) -> int | None:
    """Return the size of the node's records, hints and Raft logs, or None while it is unknown."""
    tables = node.records.table_stats
    size = tables.size_bytes
    if size is None:
        return None
    # Only the number of the records that were set aside is known.
    aside = node.stale_copies.count * size // max(tables.records, 1)
    return size + aside + node.hints.bytes + node.feature(AtomicTables).groups.stored_bytes
