"""Tracks the members that may have the last replica of a write, because another disk was lost.

A write that two nodes have acknowledged survives the loss of one disk. The other node must then
not be forgotten (``forgetting.py``) before it has passed the write on. Every node keeps its own
durable list of such survivors, so the list outlives restarts and changes of the planner.
"""

from collections.abc import Iterable

import msgspec

from kvorum.model.cluster.regions import holders
from kvorum.model.cluster.topology import Member, Topology
from kvorum.model.cluster.topology_history import last_state
from kvorum.model.keyspace import KEY_SURVIVORS
from kvorum.model.placement.legacy_fallbacks import entries_with_fallbacks
from kvorum.protocol.core import Core


def members_with_lost_disks(before: Topology, after: Topology) -> list[Member]:
    """Return the members that got another disk, or were declared lost, between two topologies."""
    remaining = {member.id: member for member in after.members}

    def has_lost_disk(old: Member) -> bool:
        new = remaining.get(old.id)
        if new is None:
            return last_state(after, old.name) == "lost"
        return new.state == "lost" or old.disk not in ("", new.disk)

    return [old for old in before.members if old.state != "lost" and has_lost_disk(old)]


def sharing_partitions(topology: Topology, member: int) -> list[int]:
    """Return the other members that may store records of the same partitions as ``member``."""
    others: set[int] = set()
    for assigned in map(holders, entries_with_fallbacks(topology)):
        if member in assigned:
            others.update(assigned)
    return sorted(others - {member})


class DiskLosses:
    """This node's list of survivors. It is empty while ``forget_after_s`` is off."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._topology = core.ring.topology
        stored = core.store.get(KEY_SURVIVORS) if core.config.forget_after_s else None
        # For each survivor's id, the name of the member that has lost its data.
        self.survivors = msgspec.msgpack.decode(stored, type=dict[int, str]) if stored else {}
        self._stored = dict(self.survivors)
        self._reachable_since: dict[int, int] = {}

    def on_topology(self) -> None:
        before, self._topology = self._topology, self._core.ring.topology
        if self._core.config.forget_after_s:
            for member in members_with_lost_disks(before, self._topology):
                # This node may have skipped epochs, in which the member had other partitions.
                for topology in (before, self._topology):
                    self._add(sharing_partitions(topology, member.id), member.name)

    def on_own_loss(self) -> None:
        """Record that this node has lost data without getting a new disk, as in a rollback."""
        if self._core.config.forget_after_s:
            self._add(self._core.peer_ids, self._core.name)

    def release_survivors(self) -> None:
        """Remove the survivors that have passed their writes on.

        Anti-entropy proves that for an owner. A fallback node delivers its hints by itself, so a
        survivor must also have been reachable for ``replace_after_s``.
        """
        core = self._core
        limit = core.env.now - core.config.replace_after_s * 1_000_000
        for member in list(self.survivors):
            if core.ring.member(member) is not None:
                if member in core.members.gone or not core.env.reaches(member):
                    self._reachable_since.pop(member, None)
                    continue
                since = self._reachable_since.setdefault(member, core.env.now)
                if since > limit or self._is_syncing_with(member):
                    continue
            del self.survivors[member]
            self._reachable_since.pop(member, None)
        self._store()

    def _is_syncing_with(self, member: int) -> bool:
        session = self._core.anti_entropy.sessions.get(member)
        return self._core.catch_up.waits_for(member) or bool(session and session.uncompared)

    def _add(self, members: Iterable[int], lost: str) -> None:
        for member in members:
            if member != self._core.me:
                self.survivors[member] = lost
                self._reachable_since.pop(member, None)
        self._store()

    def _store(self) -> None:
        if self.survivors != self._stored and self._core.store.writable:
            self._core.store.put(KEY_SURVIVORS, msgspec.msgpack.encode(self.survivors))
            self._stored = dict(self.survivors)
