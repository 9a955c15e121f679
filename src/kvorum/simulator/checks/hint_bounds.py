"""Checks that the hints of a node keep their bounds."""

from typing import TYPE_CHECKING

from kvorum.model.records.hint import Hint

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process


def judge_hint_bounds(
    process: "Process", key: bytes, before: Hint | None, hint: Hint | None
) -> None:
    """Check that a node's hints keep their bounds, now that one of them has changed."""
    config = process.world.plan.config
    hints = process.node.hints
    most = max((backlog.bytes for backlog in hints.backlogs.values()), default=0)
    full = most > config.hint_bytes_per_peer_max
    if full and process.world.moved_at:
        # What was kept for a former owner is owed to the present ones, whatever waits for them
        # already. Nothing else may be added.
        full = hint is not None and _adds_to_full(process, key, before, hint)
    if hints.bytes > config.hint_bytes_max or full:
        process.world.fail(
            f"hint bounds: {process.machine.name} holds {hints.bytes} bytes of hints, {most} "
            "of them for one owner"
        )


def _adds_to_full(process: "Process", key: bytes, before: Hint | None, hint: Hint) -> bool:
    """Return whether a hint is new or longer for an owner whose hints exceed their bound."""
    former = before.owners if before is not None else ()
    takers = process.node.ring.takers(process.node.ring.partition_of_engine_key(key))
    if any(owner not in takers for owner in former):
        return False  # It is addressed anew.
    size = len(hint.encode())
    held = len(before.encode()) if before is not None else 0
    hints = process.node.hints
    most = process.world.plan.config.hint_bytes_per_peer_max
    return any(
        hints.backlog(owner).bytes > most and size > (held if owner in former else 0)
        for owner in hint.owners
    )
