"""Reads from another region when the owners in this region may be missing writes.

This is needed only if too few local owners count toward the quorum, because their disks or the
whole region are new, or because they have just started. One remote owner with a complete replica is
enough. Its record is merged into the result but does not count toward ``r``, so the response tells
the client that it may miss acknowledged writes.
"""

from typing import TYPE_CHECKING

from kvorum.base.overrides import override
from kvorum.protocol.requests.replica_set import RemoteReplica
from kvorum.wire.batch_client import STALE_GENERATION, USE_LARGE_CONNECTION, ReplyHandler

if TYPE_CHECKING:
    from kvorum.protocol.requests.quorum_read import QuorumRead


class RemoteRegionRead(ReplyHandler):
    """Tries the owners in other regions one after another on behalf of a read."""

    __slots__ = ("_epoch", "_owner", "_untried_owners", "get")

    def __init__(self, get: "QuorumRead", partition: int) -> None:
        self.wants_disk = False
        self.get = get
        # The owners and the epoch must come from the same topology, which can be newer than the
        # read. A former owner would accept a newer epoch, and respond that the key has no value.
        self._epoch = get.core.ring.epoch
        regions = get.core.requests.replica_sets.remote_owners(partition)
        self._untried_owners: list[RemoteReplica] = [
            owner for owners in regions for owner in owners
        ]
        self._owner: RemoteReplica | None = None  # The owner whose response is currently expected.

    def try_next_owner(self) -> None:
        """Send the read to the next responsive owner, or report failure if none is left."""
        while self._untried_owners:
            owner = self._owner = self._untried_owners.pop(0)
            if owner.link.is_preferred and self.get.send_remote_read(owner.link, self._epoch, self):
                return
        self._owner = None
        self.get.on_remote_read_failed()

    @override
    def on_ok(self, peer: int) -> None:
        self._succeed()

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        if self.get.answered:
            return
        if not record or self.get.merge_remote(generation, record):
            self._succeed()
        else:
            self._fail(peer)

    def _succeed(self) -> None:
        self._owner = None
        self._untried_owners = []
        self.get.on_remote_read_done()

    @override
    def on_later(self, peer: int) -> None:
        """Retry the read on a busy owner, because the result could otherwise lack its records."""
        owner = self._owner
        if owner is None or owner.member != peer or self.get.answered:
            return
        if not self.get.send_remote_read(owner.link, self._epoch, self):
            self.try_next_owner()

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        owner = self._owner
        if status == USE_LARGE_CONNECTION and owner is not None and owner.member == peer:
            self.get.on_remote_record_large()
            link = owner.large_link
            if link.connect_across_regions(self, self.get.env.now):
                return
            if self.get.send_remote_read(link, self._epoch, self):
                return
        if status == STALE_GENERATION:
            # Stop waiting for this owner. The owner might have removed tombstones since the read
            # began, so the records read so far could be outdated, and the whole read starts again.
            self._owner = None
            self.get.on_refusal(peer, status, payload)
            return
        self._fail(peer)

    @override
    def on_lost(self, peer: int) -> None:
        self._fail(peer)

    @override
    def on_unresponsive(self, peer: int) -> None:
        self._fail(peer)

    def _fail(self, peer: int) -> None:
        if self._owner is not None and self._owner.member == peer:
            self.try_next_owner()
