"""Sends one record to one peer, until the peer stores it, refuses it or disconnects.

Read repair, anti-entropy and hinted handoff send records this way. (A put instead sends one record
to several peers and counts their acks; see ``requests/put.py``.) The record carries the reap
generation under which it was read. If the peer reports a higher generation
(``reap_generations.py``), this node enters that generation, reads the record again and resends it.
A record that has been reaped in the meantime is not sent.
"""

from typing import Final

from mypy_extensions import mypyc_attr

from kvorum.base.overrides import override
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.batch_client import LATER, OK, STALE_GENERATION, ReplyHandler

# A local status, never sent by a peer, which means that the connection was lost before the response
# arrived.
LOST: Final = -1


@mypyc_attr(allow_interpreted_subclasses=True)
class RecordSender(ReplyHandler):
    """Sends one record as an ordinary replica put, and calls ``on_end`` exactly once.

    The default ``on_end`` does nothing. That is enough for read repair, because anti-entropy finds
    any replicas that still differ.
    """

    __slots__ = ("_ended", "_epoch", "_generations", "_hinted", "_shared", "copy", "key", "peer")

    def __init__(
        self,
        shared: SharedState,
        generations: ReapGenerations,
        peer: int,
        key: bytes,
        epoch: int,
        hinted: bool = False,
        wants_disk: bool = False,
    ) -> None:
        """Prepare to send a key's record to a peer.

        ``epoch`` is the topology epoch in which the partition's owners last changed. ``hinted``
        says that the record comes from a hint. With ``wants_disk``, the transfer completes only
        when the record is on the peer's disk, which an in-memory peer never reports.
        """
        self.wants_disk = wants_disk
        self._shared = shared
        self._generations = generations
        self._epoch = epoch
        self._hinted = hinted
        self._ended = False
        self.peer = peer
        self.key = key
        self.copy = b""  # The record that was sent last, in the form that is sent to peers.

    def send(self, copy: bytes, generation: int) -> bool:
        """Send a record, tagged with the reap generation under which it was read.

        Return whether the record could be queued for the peer.
        """
        env = self._shared.env
        self.copy = copy
        links = env.large_links if len(copy) > env.large_bytes else env.links
        return links[self.peer].put(self.key, copy, self._epoch, generation, self)

    def on_end(self, status: int) -> None:
        """Called once with the result, which is the status of a refusal or one of the following.

        ``OK`` means that the peer has the record, or that the record has been removed from this
        node in the meantime. ``LOST`` means that the peer may or may not have it.
        """

    def end(self, status: int) -> None:
        """Finish with this status, unless the transfer has already finished."""
        if not self._ended:
            self._ended = True
            self.on_end(status)

    # Callbacks for the peer's response.

    @override
    def on_ok(self, peer: int) -> None:
        if not self.wants_disk:
            self.end(OK)

    @override
    def on_disk(self, peer: int) -> None:
        self.end(OK)

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Treat a record as a refusal, because a record is not a valid response to a put."""
        self.end(LATER)

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == STALE_GENERATION:
            generations = self._generations
            stored, generation = generations.read_again(self.key, payload, self._hinted)
            if stored is None:
                self.end(OK)
                return
            if stored and self.send(stored, generation):
                return
        self.end(status)

    @override
    def on_lost(self, peer: int) -> None:
        self.end(LOST)
