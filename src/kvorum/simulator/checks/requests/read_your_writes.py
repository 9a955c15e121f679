"""Checks read-your-writes, which holds for as long as any node still has the writes.

- A get with ``after=`` must include the writes in that context.
- The get of an update in a last-write-wins table must include the writes of its client that
  fallback nodes have acknowledged. ``invariants.py`` checks the writes that owners have.
"""

from typing import TYPE_CHECKING

from kvorum.client.results import Found
from kvorum.model.records.causal_context import context_clock, context_dots
from kvorum.simulator.checks.key_history import KeyHistory, WrittenVersion

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


def check_get_after(
    world: "World", key: bytes, name: str, started_at: int, after: bytes, found: Found
) -> None:
    """Check that the response to a get of ``key`` includes every write in the context ``after``."""
    history = world.history.keys.get(key)
    if history is None or name.partition("/")[0] in world.checks.drop_begun:
        return
    for version in _missing(history, started_at, after, found.context):
        holders = [
            machine
            for machine in world.all_machines.values()
            if machine.process is not None and world.history.holds(machine.process, version)
        ]
        holders += [
            copy.machine for copy in version.write.copies if copy.version is version and copy.alive
        ]
        names = [machine.name for machine in holders if not machine.is_declared_lost]
        if names:
            world.fail_unless(
                world.data_loss.unnoticed(key, version.created_at),
                name,
                f"unseen: a get of {name} after {version.write.text} did not see that write on the "
                f"replicas {found.replicas}, although {names[0]} has it",
            )


def check_update(
    world: "World", key: bytes, name: str, client: str, started_at: int, found: Found
) -> None:
    """Check that the get of a last-write-wins update includes its client's hinted writes."""
    history = world.history.keys.get(key)
    if history is None or name.partition("/")[0] in world.checks.drop_begun:
        return
    for write, stored in world.history.order.acknowledged(name):
        is_hinted = stored.primaries_acked < min(stored.w, len(stored.acks))
        if write.client != client or write.acked_at > started_at or not is_hinted:
            continue
        missing = _missing(history, started_at, stored.context, found.context)
        coordinator = world.all_machines[stored.coordinator]
        if any(
            copy.alive and copy.version in missing and copy.machine is coordinator
            for copy in write.copies
        ):
            world.fail(f"own write missed: an update of {name} has not seen {write.text}")


def _missing(
    history: KeyHistory, started_at: int, after: bytes, shown: bytes
) -> list[WrittenVersion]:
    """Return the writes that are in the context ``after`` but not in ``shown``.

    Writes that were deleted and whose tombstones have been removed do not count.
    """
    reaped = history.reaped_since(started_at)
    if history.lww:
        times = range(context_clock(shown) + 1, context_clock(after) + 1)
        return [
            version
            for version in history.versions
            if version.order[0] in times and not version.bit & reaped
        ]
    missing = history.mask_of(context_dots(after)) & ~history.mask_of(context_dots(shown)) & ~reaped
    return [version for version in history.versions if version.bit & missing]
