"""Computes and applies the difference between two topologies.

The topology of a large cluster is about a megabyte, but most epochs change only a few partitions.
Each partition's entry records the epoch that last changed it. The diff since an epoch can therefore
be computed from just the newest topology and that epoch's members, and it also applies to all
epochs in between.

A diff contains the hash of the resulting topology. A receiver that computes a different hash
started from a different topology than the sender assumed, and must fetch the complete document.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.model.cluster.lost_regions import removals_after
from kvorum.model.cluster.regions import rearrange_regions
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
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks
from kvorum.wire.messages.gossip import AssignmentDelta, PromotionDelta, TopologyDelta

# Cache of the latest results of ``apply_change``. The cache helps when several nodes run in one
# process, because they all apply the same diff to the same topology.
_APPLIED: Final[deque[tuple[Topology, bytes, Topology]]] = deque(maxlen=2)


def make_change(since: int, members: Sequence[Member], after: Topology) -> TopologyDelta:
    """Return the diff to ``after`` from the topology of epoch ``since``, which had ``members``.

    ``after`` must be a topology that the cluster has agreed on by vote. Only those are guaranteed
    to have the newest format.
    """
    assert after.format >= TOPOLOGY_FORMAT
    before = {member.id: member for member in members}
    remaining = {member.id: None for member in after.members}
    changed: dict[PartitionEntry, list[int]] = {}
    for number, entry in enumerate(after.partitions):
        if entry.epoch > since:
            changed.setdefault(entry, []).append(number)
    diff = TopologyDelta(
        since,
        after.epoch,
        topology_hash(after),
        after.previous,
        after.planner,
        after.voters,
        after.next_member,
        [member for member in after.members if before.get(member.id) != member],
        [member for member in before if member not in remaining],
        [_row(entry, numbers) for entry, numbers in changed.items()],
        [note for note in after.history if max(note.epoch, note.last_epoch) > since],
    )
    if after.home_change is None:
        return diff
    fields = (*msgspec.structs.astuple(diff), after.home_change)
    return PromotionDelta(*fields)


def _row(entry: PartitionEntry, numbers: list[int]) -> AssignmentDelta:
    steps = [number - last for last, number in zip([0, *numbers], numbers, strict=False)]
    return AssignmentDelta(
        steps,
        entry.epoch,
        entry.owners,
        entry.fallbacks or (),
        entry.keepers,
        entry.next_owners,
        entry.last_owners,
        entry.passed,
    )


def apply_change(before: Topology, change: TopologyDelta) -> Topology:
    """Apply a diff. Raises ``TopologyInvalid`` if it does not apply to ``before``."""
    for known, known_hash, result in _APPLIED:
        if known is before and known_hash == change.hash:
            return result
    after = _changed(before, change)
    if topology_hash(after) != change.hash:
        raise TopologyInvalid(
            "the received topology update is based on a different topology than this node has"
        )
    check_topology(after, checked=before)
    _APPLIED.append((before, change.hash, after))
    return after


def _changed(before: Topology, change: TopologyDelta) -> Topology:
    members = {
        member.id: member for member in before.members if member.id not in change.removed_members
    }
    members.update((member.id, member) for member in change.members)
    new_members = tuple(members.values())
    entries = list(rearrange_regions(entries_with_fallbacks(before), before.members, new_members))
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
        for step in row.partition_gaps:
            number += step
            if not 0 <= number < len(entries):
                raise TopologyInvalid(f"there is no partition {number}")
            entries[number] = entry
    # Derive the list of removed regions, assuming that the new topology directly follows
    # ``before``. If that assumption is wrong, the result has the wrong hash and is rejected.
    removals = removals_after(before, new_members)
    notes = change.history
    home_change = change.home_change if isinstance(change, PromotionDelta) else None
    older = [note for note in before.history if not notes or note.epoch < notes[0].epoch]
    return Topology(
        before.cluster_id,
        before.hash_key,
        change.epoch,
        change.planner,
        before.n,
        new_members,
        tuple(entries),
        before.default_r,
        before.default_w,
        before.default_durability,
        needed_format(new_members, removals),
        change.previous,
        change.voters,
        change.next_member,
        tuple([*older, *notes][-NOTES_MAX:]),
        removals,
        home_change,
    )
