"""The history stored in a topology: which changes were made, when, and by which member.

The description of a change is derived by comparing two topologies, so callers do not supply it.
Each requested change gets one note. The epochs that carry out the change extend that note instead
of adding their own, because a rebalancing takes dozens of epochs.

The texts of notes are stored in the topology, and nodes of all releases search them, for example
for the time at which a region was declared lost. Reword them only with that in mind.
"""

import re
from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import EpochNote, Member, Topology

NOTES_MAX: Final = 200  # The history keeps at most this many entries. The oldest are dropped first.
_STEP: Final = re.compile(r"copies (move to|go on)|the disks of members|\S+ is gone(; |$)")
RECOVERY: Final = "recovered without most voters"
STATES: Final = {"leaving": "leaves", "lost": "is given up as lost", "": "stays"}


def with_note(before: Topology, after: Topology, wall: int) -> Topology:
    """Return ``after`` with its changes added to the history.

    ``wall`` is the current time in microseconds.
    """
    by = next((member.name for member in before.members if member.id == after.planner), "")
    lost = after.removals[len(before.removals) :]
    members = [member for member in after.members if member.region not in lost]
    changes = [removal_note(region) for region in lost]
    changes += _member_changes(before.members, members)
    changes += [note.why for note in after.history[len(before.history) :]]
    if after.epoch > before.epoch + 1:
        changes.insert(0, RECOVERY)
    notes = before.history
    if changes:
        notes = (*notes, EpochNote(after.epoch, wall, by, "; ".join(changes)))
    elif notes:
        extended = msgspec.structs.replace(notes[-1], last_epoch=after.epoch, until=wall)
        notes = (*notes[:-1], extended)
    return msgspec.structs.replace(after, history=notes[-NOTES_MAX:])


def with_remark(successor: Topology, text: str) -> Topology:
    """Return a proposed topology with a change that no comparison reveals, for ``with_note``."""
    remark = EpochNote(successor.epoch, 0, "", text)
    return msgspec.structs.replace(successor, history=(*successor.history, remark))


def removal_note(region: str) -> str:
    """Return the text with which the history records that a region was declared lost."""
    return f"the region {region_name(region)} {STATES['lost']}"


def last_state(topology: Topology, name: str) -> str:
    """Return the last ``Member.state`` that the history has for a current or former member."""
    # Text as a code: the history has no other record of a former member.
    states = {f"{name} {text}": state for state, text in STATES.items()}
    changes = [change for note in topology.history for change in note.why.split("; ")]
    return next((states[change] for change in reversed(changes) if change in states), "")


def past_sizes(topology: Topology) -> list[int]:
    """Return the numbers of staying members throughout the history, oldest first."""
    # Text as a code: the history has no other record of joins and leaves.
    staying = {member.name for member in topology.staying}
    sizes = [len(staying)]
    changes = [change for note in topology.history for change in note.why.split("; ")]
    for change in reversed(changes):
        name, _, event = change.partition(" ")
        if event.startswith("joins at ") or event == STATES[""]:
            staying.discard(name)
        elif event in STATES.values():
            staying.add(name)
        sizes.append(len(staying))
    return sizes[::-1]


def is_step(note: EpochNote) -> bool:
    """Return whether a history entry describes only an intermediate step of a change.

    Only older releases wrote such entries.
    """
    return _STEP.match(note.why) is not None


def _member_changes(before: Sequence[Member], after: Sequence[Member]) -> list[str]:
    old_members = {member.id: member for member in before}
    changes = []
    for member in after:
        old = old_members.get(member.id)
        if old is None:
            changes.append(f"{member.name} joins at {member.address}")
            continue
        if old.state != member.state:
            changes.append(f"{member.name} {STATES[member.state]}")
        if old.address != member.address:
            changes.append(f"{member.name} moves to {member.address}")
        if old.zone != member.zone:
            changes.append(f"{member.name} moves to zone {member.zone or 'none'}")
        if old.weight != member.weight:
            changes.append(f"{member.name} gets weight {member.weight}")
    return changes
