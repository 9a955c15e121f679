"""Finds out whether the other owners can elect a leader without a node whose disk hangs.

An election needs a sync on a majority of the owners, but reads need none. If several disks hang, as
when they share a device, a leader that gave up its role would therefore only stop the reads. An
idle node cannot know that its disk hangs, so the node whose disk hangs asks its peers for a sync.
A leader asks too before a routine transfer, if the election would need every reachable disk.

The question cannot be a log entry, because reads would wait for that entry to be committed.
"""

from collections.abc import Callable
from typing import Final

from kvorum.model.keyspace import KEY_DISK_PROBE
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.actions import SYNC
from kvorum.wire.messages.raft import DiskProbe, DiskProbeResponse

VALID_INTERVALS: Final = 2  # A probe or a response counts for this many probe intervals.


class HungDisks:
    """Tracks whether this node's disk and the disks of the other owners hang."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._valid_us = VALID_INTERVALS * core.config.probe_interval_ms * 1000
        # By member: until when its disk is known to work, and until when it is known to hang.
        self._works_until: dict[int, int] = {}
        self._hangs_until: dict[int, int] = {}
        # The members whose probes await this node's disk, including this node itself.
        self._syncing_for: set[int] = set()

    @property
    def is_own_hung(self) -> bool:
        return self._core.conditions.find(SYNC) is not None

    def works(self, member: int) -> bool:
        """Return whether a member has just finished a sync that this node has asked for."""
        env = self._core.env
        return env.now < self._works_until.get(member, 0) and env.reaches(member)

    def hangs(self, member: int) -> bool:
        return self._core.env.now < self._hangs_until.get(member, 0)

    def send_probes(self) -> None:
        """Ask the other owners for a sync."""
        core = self._core
        for member in core.anti_entropy.sessions:
            if not core.ring.is_remote(member) and core.peer_features.handles(member, DiskProbe):
                core.env.send(member, DiskProbe(self.is_own_hung))

    def check_all(self, members: list[int]) -> bool:
        """Return whether the disks of this node and of some others have just worked.

        This also starts the next check. The probes follow a local sync, so that a response shows
        that both disks work.
        """
        self._after_sync(self._core.me, self.send_probes)
        return all(self.works(member) for member in members)

    def on_probe(self, member: int, probe: DiskProbe) -> None:
        env = self._core.env
        if probe.is_hung:
            self._hangs_until[member] = env.now + self._valid_us
        self._after_sync(member, lambda: env.send(member, DiskProbeResponse()))

    def _after_sync(self, member: int, call: Callable[[], object]) -> None:
        """Write and sync something, unless such a sync is already running for this member."""
        core = self._core

        def on_durable() -> None:
            self._syncing_for.discard(member)
            call()

        if core.store.writable and member not in self._syncing_for:
            self._syncing_for.add(member)
            core.store.delete(KEY_DISK_PROBE)
            core.when_durable.then(on_durable)

    def on_response(self, member: int, response: DiskProbeResponse) -> None:
        self._works_until[member] = self._core.env.now + self._valid_us
