"""Checks that the hints on a node stay within their size limits."""

from typing import TYPE_CHECKING

from kvorum.model.records.hint import Hint
from kvorum.simulator.exemptions import Exemption

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process


def check_hint_bounds(
    process: "Process", key: bytes, before: Hint | None, hint: Hint | None, *, has_moved: bool
) -> None:
    """Check a node's hint size limits after one of its hints has changed.

    ``has_moved`` says whether any partition has moved during the run.
    """
    config = process.world.plan.config
    hints = process.node.hints
    largest_backlog = max((backlog.bytes for backlog in hints.backlogs.values()), default=0)
    full = largest_backlog > config.hint_bytes_per_peer_max
    if full and has_moved:
        # Each node limits the size of the hints that it keeps for one owner. The only exception is
        # a partition move: hints for a former owner are then readdressed to the current owners,
        # even if that exceeds their limit.
        full = hint is not None and _grows_full_backlog(process, key, before, hint)
        process.world.exemptions.use(Exemption.READDRESSED_HINTS.when(not full))
    if hints.bytes > config.hint_bytes_max or full:
        process.world.fail(
            f"hint bounds: {process.machine.name} holds {hints.bytes} bytes of hints, "
            f"{largest_backlog} of them for one owner"
        )


def _grows_full_backlog(process: "Process", key: bytes, before: Hint | None, hint: Hint) -> bool:
    """Return whether a hint is new or has grown for an owner whose hints exceed the limit."""
    former = before.owners if before is not None else ()
    write_replicas = process.node.ring.write_replicas(
        process.node.ring.partition_of_engine_key(key)
    )
    if any(owner not in write_replicas for owner in former):
        # The limit does not apply, because the hint is being readdressed to the current owners.
        return False
    size = len(hint.encode())
    previous_size = len(before.encode()) if before is not None else 0
    hints = process.node.hints
    limit = process.world.plan.config.hint_bytes_per_peer_max
    return any(
        hints.backlog(owner).bytes > limit and size > (previous_size if owner in former else 0)
        for owner in hint.owners
    )
