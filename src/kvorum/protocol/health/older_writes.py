"""Tracks whether this node may hold an acknowledged write that no other machine has.

A backup can do without a machine, because every write quorum spans several machines. Releases up to
0.4.0 counted nodes instead, so an owner and the fallback beside it could acknowledge a write. A
backup therefore needs to know that a missing machine has no such *older writes*, and cannot ask it.
Each node announces this beforehand in its disk marks (``disk_marks.py``), which its peers store.

A node may have older writes if an older release has run on its directory. It has none left once it
has delivered all hints, and the owners of every partition are settled on different machines. Until
then, backups count its machine's nodes.
"""

from kvorum.protocol.health.disk_marks import DiskMarks
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.shared_state import SharedState


# Compatibility with data of 0.4.0: its puts counted nodes.
class OlderWrites:
    """Sets ``DiskProgress.has_no_older_writes``, and reports that flag of all peers to backups."""

    def __init__(self, shared: SharedState, hints: Hints, marks: DiskMarks) -> None:
        self._shared = shared
        self._hints = hints
        self._marks = marks
        self._crowded_epoch = 0  # The last topology in which owners were found on one machine.
        # An older release does not store this node's own mark, and so leaves a gap in the starts.
        own, starts = marks.of(shared.me), shared.store.start_count
        self._may_exist = starts > 1 and not (
            own is not None
            and marks.has_no_older_writes[shared.me]
            and own.start_count == starts - 1
        )
        self._publish()

    def update(self) -> None:
        """Check whether the older writes have reached other machines."""
        ring, hints = self._shared.ring, self._hints
        if self._may_exist and hints.loaded and not hints.count and ring.is_stable:
            self._may_exist = self._is_crowded()
        self._publish()

    def _is_crowded(self) -> bool:
        ring = self._shared.ring
        if not ring.machines.are_shared:
            return False
        if self._crowded_epoch != ring.epoch and any(
            ring.machines.count(entry.owners) < len(entry.owners) for entry in ring.entries
        ):
            self._crowded_epoch = ring.epoch
        return self._crowded_epoch == ring.epoch

    def _publish(self) -> None:
        # Without shared machines, nodes and machines are the same, and nothing needs to be stored.
        are_shared = self._shared.ring.machines.are_shared
        self._marks.set_has_no_older_writes(are_shared and not self._may_exist)

    def report(self) -> dict[int, bool]:
        """Return which members have no older writes, as far as this node has heard from them."""
        shared = self._shared
        if not shared.ring.machines.are_shared:
            return {}
        # A member that is connected only on demand sends no marks, so its last one may be outdated.
        known = {
            member: flag
            for member, flag in self._marks.has_no_older_writes.items()
            if member not in shared.env.on_demand and shared.ring.member(member)
        }
        return known | {shared.me: not self._may_exist}
