"""Tracks the **survivors**: the members that may have the only replica of an acknowledged write.

A survivor must not be forgotten (``forgetting.py``) before it has passed its writes on. A member
becomes a survivor in these cases:

- Another node has lost its disk, or has found a corrupt record.
- Another node has crashed. With a durability below ``quorum``, which any request can ask for, that
  node may have acknowledged a write without syncing it.
- A table has ``w=1``, so that a single node acknowledges its writes.
- This node has run without ``forget_after_s``, and so has not watched for the other cases.

Every node keeps its own durable list, which outlives restarts and changes of the planner. Only a
node itself knows that it has crashed, and it may leave the cluster before a dead survivor returns.
Nodes therefore tell each other about the survivors that are down.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from kvorum.model.cluster.regions import holders
from kvorum.model.cluster.topology import Member, Topology
from kvorum.model.cluster.topology_history import last_state
from kvorum.model.keyspace import KEY_SURVIVORS
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks
from kvorum.protocol.core import Core
from kvorum.wire.messages.membership_changes import Survivors

# These take the place of a node's name in the list, if no node is known to have lost data.
SINGLE_ACK: Final = "(w=1)"
UNWATCHED: Final = "(unwatched)"
ANNOUNCE_INTERVAL_US: Final = 10_000_000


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
        stored = core.store.get(KEY_SURVIVORS)
        # For each survivor's id, the name of the member that has lost data, or another cause.
        self.survivors: dict[int, str] = {}
        self._stored: dict[int, str] | None = None
        self._reachable_since: dict[int, int] = {}
        self._corrupt_rows = 0  # The number of corrupt rows that the list accounts for.
        self._announces_at = 0
        if not core.config.forget_after_s:
            if stored is not None and core.store.writable:
                core.store.delete(KEY_SURVIVORS)  # The list is no longer kept up to date.
            return
        if stored:
            self.survivors = msgspec.msgpack.decode(stored, type=dict[int, str])
            self._stored = dict(self.survivors)
        if core.store.start_count > 1:
            if core.catch_up.losses:  # The last process has not shut down cleanly.
                self.on_own_loss()
            elif not stored:
                self._add(core.peer_ids, UNWATCHED)

    def objection(self, member: int) -> str:
        """Return why a member is a survivor, as a text to show after this node's name, or ""."""
        cause = self.survivors.get(member)
        if cause is None:
            return ""
        if cause == SINGLE_ACK:
            event = "has seen a table with w=1"
        elif cause == UNWATCHED:
            event = "has run without forget_after_s, and may have missed a crash"
        else:
            event = f"has seen {cause} crash or lose data"
        return f"{event}, so some writes may have no other replica"

    def on_topology(self) -> None:
        before, self._topology = self._topology, self._core.ring.topology
        if self._core.config.forget_after_s:
            for member in members_with_lost_disks(before, self._topology):
                # This node may have skipped epochs, in which the member had other partitions.
                for topology in (before, self._topology):
                    self._add(sharing_partitions(topology, member.id), member.name)
            self._announce()  # This node may be about to leave.

    def on_own_loss(self) -> None:
        """Record that this node has lost data without getting a new disk, as in a rollback."""
        if self._core.config.forget_after_s:
            self._add(self._core.peer_ids, self._core.name)

    def on_survivors(self, sender: int, message: Survivors) -> None:
        if self._core.config.forget_after_s:
            for member, cause in message.members:
                if member not in self.survivors:
                    self._add([member], cause)

    def on_probe_interval(self) -> None:
        core = self._core
        if not core.config.forget_after_s:
            return
        if self._corrupt_rows < core.store.buffer.quarantine_count:
            self._corrupt_rows = core.store.buffer.quarantine_count
            self.on_own_loss()
        if any(table.settings.w == 1 for table in core.registry.plain.values()):
            self._add(core.peer_ids, SINGLE_ACK)
        self.release_survivors()
        if core.env.now >= self._announces_at:
            self._announce()

    def _announce(self) -> None:
        """Tell the connected members about the survivors that are down."""
        core = self._core
        self._announces_at = core.env.now + ANNOUNCE_INTERVAL_US
        down = [entry for entry in self.survivors.items() if entry[0] in core.members.gone]
        for peer in core.peer_ids if down else ():
            if core.peer_features.handles(peer, Survivors):
                core.env.send(peer, Survivors(down))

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

    def _add(self, members: Iterable[int], cause: str) -> None:
        for member in members:
            if member != self._core.me:
                self.survivors.setdefault(member, cause)
                self._reachable_since.pop(member, None)
        self._store()

    def _store(self) -> None:
        if self.survivors != self._stored and self._core.store.writable:
            self._core.store.put(KEY_SURVIVORS, msgspec.msgpack.encode(self.survivors))
            self._stored = dict(self.survivors)
