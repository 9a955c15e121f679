"""Checks gets that must have seen a write: none misses it while any node still has it."""

from typing import TYPE_CHECKING

from kvorum.client.results import Found
from kvorum.model.records.causal_context import context_clock, context_seen
from kvorum.simulator.checks.key_history import KeyHistory, Mint

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


def judge_after(
    world: "World", key: bytes, name: str, started_at: int, after: bytes, found: Found
) -> None:
    """Check the answer to a get of ``key`` that must have seen what the context ``after`` has."""
    history = world.history.keys.get(key)
    if history is None or world.may_lie_about_disks or world.checks.drop_begun:
        return
    for mint in _missing(history, started_at, after, found.context):
        holders = [
            machine
            for machine in world.everybody.values()
            if machine.process is not None and world.history.holds(machine.process, mint)
        ]
        holders += [copy.machine for copy in mint.write.copies if copy.mint is mint and copy.alive]
        names = [machine.name for machine in holders if not machine.is_given_up]
        if names:
            world.fail(
                f"unseen: a get of {name} after {mint.write.text} was answered without it by "
                f"{found.replicas}, and {names[0]} has it"
            )


def _missing(history: KeyHistory, started_at: int, after: bytes, shown: bytes) -> list[Mint]:
    """Return the writes that the one context has seen and the other has not, unless reaped."""
    gone = history.reaped_since(started_at)
    if history.lww:
        times = range(context_clock(shown) + 1, context_clock(after) + 1)
        return [one for one in history.mints if one.order[0] in times and not one.bit & gone]
    missing = history.mask_of(context_seen(after)) & ~history.mask_of(context_seen(shown)) & ~gone
    return [one for one in history.mints if one.bit & missing]
