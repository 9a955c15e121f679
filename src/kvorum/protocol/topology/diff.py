"""What differs between two topologies, for members that have the older one.

The document of a large cluster has a megabyte, of which most epochs change some lines. Each entry
names the epoch that last changed it, so a change since an epoch follows from the newest topology
and the members of that epoch alone, and fits all epochs in between, too.

A change has the hash of the topology that it leads to. Whoever gets another result had another
topology than was assumed, and needs the whole document.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.model.cluster.lost_regions import removals_after
from kvorum.model.cluster.regions import arranged
from kvorum.model.cluster.topology import (
    TOPOLOGY_FORMAT,
    Member,
    PartitionEntry,
    Topology,
    TopologyInvalid,
    check_topology,
    needed_format,
    topology_hash,
)
from kvorum.model.cluster.topology_history import NOTES_MAX
from kvorum.model.placement.legacy_fallbacks import written_down
from kvorum.wire.messages.gossip import EntryChanged, HomeChanged, TopologyChanged

# What was worked out last: the nodes of one process come from the same topology to the same one.
_APPLIED: Final[deque[tuple[Topology, bytes, Topology]]] = deque(maxlen=2)


def make_change(since: int, members: Sequence[Member], after: Topology) -> TopologyChanged:
    """Return what leads to ``after`` from the topology of epoch ``since``, which had ``members``.

    ``after`` must be one that the cluster has decided, so of the newest format.
    """
    assert after.format >= TOPOLOGY_FORMAT
    before = {member.id: member for member in members}
    there = {member.id: None for member in after.members}
    changed: dict[PartitionEntry, list[int]] = {}
    for number, entry in enumerate(after.partitions):
        if entry.epoch > since:
            changed.setdefault(entry, []).append(number)
    made = TopologyChanged(
        since,
        after.epoch,
        topology_hash(after),
        after.previous,
        after.planner,
        after.voters,
        after.next_member,
        [member for member in after.members if before.get(member.id) != member],
        [member for member in before if member not in there],
        [_row(entry, numbers) for entry, numbers in changed.items()],
        [note for note in after.history if max(note.epoch, note.last_epoch) > since],
    )
    if after.home_change is None:
        return made
    fields = (*msgspec.structs.astuple(made), after.home_change)
    return HomeChanged(*fields)


def _row(entry: PartitionEntry, numbers: list[int]) -> EntryChanged:
    steps = [number - last for last, number in zip([0, *numbers], numbers, strict=False)]
    return EntryChanged(
        steps,
        entry.epoch,
        entry.owners,
        entry.fallbacks or (),
        entry.keepers,
        entry.next_owners,
        entry.last_owners,
        entry.passed,
    )


def apply_change(before: Topology, change: TopologyChanged) -> Topology:
    """Return the newer topology. Raises ``TopologyInvalid`` if ``before`` does not lead there."""
    for known, known_hash, made in _APPLIED:
        if known is before and known_hash == change.hash:
            return made
    after = _changed(before, change)
    if topology_hash(after) != change.hash:
        raise TopologyInvalid("it is a change of another topology than this node has")
    check_topology(after, checked=before)
    _APPLIED.append((before, change.hash, after))
    return after


def _changed(before: Topology, change: TopologyChanged) -> Topology:
    members = {member.id: member for member in before.members if member.id not in change.gone}
    members.update((member.id, member) for member in change.members)
    there = tuple(members.values())
    entries = list(arranged(written_down(before), before.members, there))
    for row in change.entries:
        entry = PartitionEntry(
            row.owners,
            row.next_owners,
            row.epoch,
            row.last_owners,
            row.fallbacks,
            row.keepers,
            row.passed,
        )
        number = 0
        for step in row.steps:
            number += step
            if not 0 <= number < len(entries):
                raise TopologyInvalid(f"there is no partition {number}")
            entries[number] = entry
    removals = removals_after(before, there)  # As far as this epoch follows the last one.
    notes = change.history
    home_change = change.home_change if isinstance(change, HomeChanged) else None
    older = [note for note in before.history if not notes or note.epoch < notes[0].epoch]
    return Topology(
        before.cluster_id,
        before.hash_key,
        change.epoch,
        change.planner,
        before.n,
        there,
        tuple(entries),
        before.default_r,
        before.default_w,
        before.default_durability,
        needed_format(there, removals),
        change.previous,
        change.voters,
        change.next_member,
        tuple([*older, *notes][-NOTES_MAX:]),
        removals,
        home_change,
    )
