"""Replicates a write to other regions asynchronously. Clients never wait for this.

A write is sent to each remote region only once. The first owner there that responds merges it into
its record, and passes the result on to the other owners in its region (see ``replica_handler.py``).
No hints are stored for remote owners. If none of them confirms the write, anti-entropy delivers it
later. The outcome of each write is recorded in order to compute the replication lag
(``protocol/anti_entropy/region_stream.py``).
"""

from functools import partial
from typing import Final

from mypy_extensions import mypyc_attr

from kvorum.base.durations import TRANSFER_PAUSE
from kvorum.base.overrides import override
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.record_sender import LOST, RecordSender
from kvorum.protocol.requests.replica_set import RemoteReplica
from kvorum.wire.batch_client import (
    LARGE_BATCH_BYTES,
    OK,
    OP_CROSS_REGION_PUT,
    OVERDUE,
    STALE_GENERATION,
    Link,
    pack_put,
)

# Maximum number of owners in another region that are tried for one write.
OWNERS_TRIED_MAX: Final = 3
# How often a write is retried if the remote owner responds that it is temporarily unable to accept
# the write (``LATER``).
RETRIES_MAX: Final = 3


@mypyc_attr(allow_interpreted_subclasses=True)
class CrossRegionWrite(RecordSender):
    """Sends one record to any one of the key's owners in another region.

    The record counts as delivered only when it is on that owner's disk, so that a power loss there
    cannot invalidate the reported lag.
    """

    __slots__ = (
        "_began_at",
        "_generation",
        "_owners",
        "_retries",
        "_stream",
        "_tried",
        "_was_sent",
    )

    def __init__(self, core: Core, key: bytes, owners: list[RemoteReplica]) -> None:
        super().__init__(core, core.reap_generations, 0, key, core.ring.epoch)
        self._generation = 0
        self._owners = owners
        self._tried = 0  # The number of owners that have been tried.
        self._retries = 0
        self._was_sent = False
        self._began_at = core.env.now
        self._stream = core.anti_entropy.lag.stream_to(owners[0].member)
        self._stream.begin(self._began_at)

    def begin(self, copy: bytes, generation: int) -> None:
        """Send the record to the next responsive owner in the other region.

        ``generation`` is the reap generation under which the record was read.
        """
        self.copy, self._generation = copy, generation
        while self._tried < len(self._owners) and self._tried < OWNERS_TRIED_MAX:
            owner = self._owners[self._tried]
            self._tried += 1
            self.peer = owner.member
            if owner.link.is_preferred and self.send(copy, generation):
                return
        if not self._was_sent:
            # No owner in the other region is responding in time, so try a slow one. If the write
            # were not sent at all, the reported replication lag would grow until anti-entropy had
            # compared the regions.
            for owner in self._owners:
                self.peer = owner.member
                if owner.link.state >= OVERDUE and self.send(copy, generation):
                    return
        self._finish(False)

    @override
    def send(self, copy: bytes, generation: int) -> bool:
        """Send the record to the current owner. Return whether the record could be queued."""
        self.copy, self._generation = copy, generation
        link = self._link()
        if link is None:
            return False  # The owner has left the cluster.
        self.wants_disk = not self._shared.peer_features.volatile.get(self.peer, False)
        entry = pack_put(self.key, copy, self._epoch, generation, OP_CROSS_REGION_PUT)
        if not link.send_put_op(entry, self):
            return False
        self._was_sent = True
        return True

    @override
    def end(self, status: int) -> None:
        """Finish if an owner has the record, and otherwise try the next owner."""
        if self._ended:
            return
        if status == OK:
            self._finish(True)
        else:
            self.begin(self.copy, self._generation)

    def _finish(self, is_delivered: bool) -> None:
        self._ended = True
        self._stream.end(self._began_at, is_delivered)

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == STALE_GENERATION:
            # The owner might have removed tombstones since the record was read, so read the record
            # again and resend it. If this node no longer finds the record, the write counts as
            # undelivered, because the record could exist only in a hint.
            stored, generation = self._generations.read_again(self.key, payload, False)
            if stored and not self._ended and self.send(stored, generation):
                return
        self.end(status)

    @override
    def on_later(self, peer: int) -> None:
        """Retry the same owner, which was not ready to accept the record.

        For example, the owner can be waiting to learn the partition's new reap generation.
        """
        self._retries += 1
        if self._ended or self._retries > RETRIES_MAX or not self.send(self.copy, self._generation):
            self.end(LOST)

    @override
    def on_unresponsive(self, peer: int) -> None:
        if peer != self.peer:
            return
        link = self._link()
        if link is not None and link.unanswered_bytes >= LARGE_BATCH_BYTES:
            # On a full link, a transfer can take seconds to get its first packets through. Sending
            # all its records to another owner would fill the link further.
            check = partial(self._leave_if_unresponsive, link)
            self._shared.timers.at(self._shared.env.now + TRANSFER_PAUSE.us, check)
        else:
            self.end(LOST)

    def _leave_if_unresponsive(self, link: Link) -> None:
        if link.peer == self.peer and link.state < OVERDUE:
            self.end(LOST)

    def _link(self) -> Link | None:
        env = self._shared.env
        return (env.large_links if len(self.copy) > env.large_bytes else env.links).get(self.peer)


def replicate_to_regions(
    core: Core, key: bytes, copy: bytes, generation: int, regions: list[list[RemoteReplica]]
) -> None:
    """Replicate a record to each remote region. ``regions`` lists the owners by region."""
    for owners in regions:
        CrossRegionWrite(core, key, owners).begin(copy, generation)
