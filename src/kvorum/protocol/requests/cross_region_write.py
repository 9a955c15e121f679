"""Streams a write to another region. No client waits for this.

A write crosses once. The first owner there that answers merges it into its record, and passes that
on to the other owners of its region (``Replica.on_crossing``). No hints are kept for remote owners:
if none of them confirms the write, anti-entropy delivers it later. The outcome of each write is
noted for the replication lag (``protocol/anti_entropy/region_stream.py``).
"""

from typing import Final

from mypy_extensions import mypyc_attr

from kvorum.protocol.core import Core
from kvorum.protocol.replicas.record_sender import LOST, Delivery
from kvorum.protocol.requests.replica_set import Owner
from kvorum.wire.batch_client import OK, OP_CROSSING, STALE_GENERATION, pack_put

TRIED_MAX: Final = 3  # owners that one write is sent to
RETRIES_MAX: Final = 3  # of one write, after an owner has answered "later"


@mypyc_attr(allow_interpreted_subclasses=True)
class Crossing(Delivery):
    """One record on its way to the owners of another region, of which one is enough.

    The record counts as delivered once it is on that owner's disk, so that a power loss there
    cannot make the reported lag untrue.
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

    def __init__(self, core: Core, key: bytes, owners: list[Owner]) -> None:
        super().__init__(core, 0, key, core.ring.epoch)
        self._generation = 0
        self._owners = owners
        self._tried = 0  # number of owners
        self._retries = 0
        self._was_sent = False
        self._began_at = core.env.now
        self._stream = core.anti_entropy.lag.stream_to(owners[0].member)
        self._stream.begin(self._began_at)

    def begin(self, copy: bytes, generation: int) -> None:
        """Send ``copy``, read under ``generation``, to the next owner that answers, if any does."""
        self.copy, self._generation = copy, generation
        while self._tried < len(self._owners) and self._tried < TRIED_MAX:
            owner = self._owners[self._tried]
            self._tried += 1
            self.peer = owner.member
            if owner.answers and self.send(copy, generation):
                return
        if not self._was_sent:
            # An owner that is only slow is better than none: a missed write stops the lag's
            # watermark until the regions have been compared.
            for owner in self._owners:
                self.peer = owner.member
                if owner.link.alive and self.send(copy, generation):
                    return
        self._finish(False)

    def send(self, copy: bytes, generation: int) -> bool:
        """Send ``copy`` to the present owner; return whether the link has taken it."""
        env = self._core.env
        self.copy, self._generation = copy, generation
        links = env.large_links if len(copy) > env.large_bytes else env.links
        link = links.get(self.peer)
        if link is None:
            return False  # The owner has left the cluster.
        self.wants_disk = not self._core.peer_features.volatile.get(self.peer, False)
        entry = pack_put(self.key, copy, self._epoch, generation, OP_CROSSING)
        if not link.put_entry(entry, self):
            return False
        self._was_sent = True
        return True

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

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == STALE_GENERATION:
            # A record that is not here any more has not been delivered: it may be in a hint.
            held, generation = self._core.generations.read_again(self.key, payload, False)
            if held and not self._ended and self.send(held, generation):
                return
        self.end(status)

    def on_later(self, peer: int) -> None:
        """Ask the same owner again, which may have been waiting for a new reap generation."""
        self._retries += 1
        if self._ended or self._retries > RETRIES_MAX or not self.send(self.copy, self._generation):
            self.end(LOST)

    def on_unresponsive(self, peer: int) -> None:
        if peer == self.peer:
            self.end(LOST)


def cross(core: Core, key: bytes, copy: bytes, generation: int, regions: list[list[Owner]]) -> None:
    """Stream a record to each other region; ``regions`` has the owners in each."""
    for owners in regions:
        Crossing(core, key, owners).begin(copy, generation)
