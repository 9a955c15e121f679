"""Gives the other owners everything that a damaged node has, before the node gives up its files.

Only the damaged node can know what its peers lack. It may have acknowledged writes while they were
down, behind a network partition, or out of disk space. It therefore runs anti-entropy with each of
them, starting at a time when all of them accept writes.
"""

from kvorum.protocol.core import Core
from kvorum.protocol.health.verdict import Files


class Handover:
    """The handover of a running node's data. The survey advances it once in each round."""

    def __init__(self, core: Core) -> None:
        self._core = core
        # The other owners that are being compared with this node. The list is cleared when the
        # handover is interrupted, so that the comparisons begin again.
        self._owners: list[int] = []
        # The result of ``is_finished`` in the previous round.
        self._was_finished = False
        # A description of the data that keeps the handover from finishing, or an empty string.
        self.obstacle = ""
        # Whether the survey has seen a partition of which no other owner had a complete replica.
        self.had_last_replica = False

    @property
    def _needs_review(self) -> bool:
        """Whether records that were set aside may be the only replicas of live values.

        A node that has forgotten a reap round sets aside deleted values. But only a complete
        replica shows that a value was deleted.
        """
        core = self._core
        is_rolled_back = core.refills.has_lost_state or core.rollbacks.detected_at
        return bool(core.stale_copies.count) and (self.had_last_replica or not is_rolled_back)

    @property
    def files(self) -> Files:
        store = self._core.store
        if store.failed:
            return Files.FAILED
        return Files.PARTLY_READABLE if store.buffer.has_unreadable_records else Files.READABLE

    def interrupt(self) -> None:
        self._owners, self._was_finished = [], False

    def advance(self, owners: list[int]) -> bool:
        core = self._core
        if owners != self._owners or not self._are_responsive():
            self._owners, self._was_finished = owners, False
            for owner in owners:
                core.anti_entropy.on_open(owner)
        elif core.stale_copies.count:
            core.stale_copies.discard_superseded()
        # The owners sync the records only after receiving them, and confirm that in the next round.
        was_finished, self._was_finished = self._was_finished, self.is_finished()
        return was_finished and self._was_finished

    def _are_responsive(self) -> bool:
        links = [self._core.env.links.get(owner) for owner in self._owners]
        return not any(link is not None and link.is_overdue for link in links)

    def is_finished(self) -> bool:
        """Return whether the other owners have all records and hints of this node."""
        core, self.obstacle = self._core, ""
        sessions = [core.anti_entropy.sessions.get(owner) for owner in self._owners]
        if any(session and session.uncompared for session in sessions):
            return False
        if core.ring.member(core.me) is None:
            # With new files, the node would forget that it has left, and would keep running.
            self.obstacle = "this node is about to leave the cluster"
        elif core.hints.count or not core.hints.loaded:
            self.obstacle = "this node must first deliver its hinted writes"
        elif self._needs_review:
            self.obstacle = (
                "this node has set records aside that no other owner has; review them with "
                "`kvorum aside list`, and then restore or discard them"
            )
        return not self.obstacle and self._are_responsive()
