"""Reads the hints for a read's owners from the fallback nodes that hold them.

``protocol/hints/holders.py`` knows those nodes. Their responses are merged into the result, but do
not count toward ``r``. They are read **before** the owners, because a hint that is delivered in
between would otherwise be missed on both nodes.

A holder that does not respond is on the other side of a network partition, or down. The read then
continues without it.
"""

from abc import abstractmethod

from kvorum.base.durations import UNRESPONSIVE_AFTER
from kvorum.base.overrides import override
from kvorum.protocol.environment import Environment
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.wire.batch_client import (
    NOT_READY,
    OTHER_EPOCH,
    OVERDUE,
    STALE_GENERATION,
    USE_LARGE_CONNECTION,
    Link,
    ReplyHandler,
)


class HintReader(ReplyHandler):
    """A read that can include hints (``quorum_read.py``)."""

    __slots__ = ("answered", "env", "hint_read", "replicas")

    def __init__(self, env: Environment, replicas: ReplicaSet) -> None:
        self.wants_disk = False
        self.env = env
        self.replicas = replicas
        self.answered = False  # Whether the read has ended.
        self.hint_read: HintRead | None = None  # The read of the hints, while it is in progress.

    @abstractmethod
    def send_remote_read(self, link: Link, epoch: int, handler: ReplyHandler) -> bool:
        """Send the read to a holder of hints, or to an owner in another region.

        ``handler`` receives the response.
        """

    @abstractmethod
    def merge_remote(self, generation: int, record: bytes) -> bool:
        """Merge the response to ``send_remote_read``. Return False if it is unusable."""

    @abstractmethod
    def on_stale_generation(self, stale: bytes) -> None:
        """Read again, because a peer reports that tombstones may have been removed.

        ``stale`` is the payload of the peer's refusal, which contains its higher reap generation.
        """

    @abstractmethod
    def on_hints_read(self) -> None:
        """Continue, now that each holder has responded or failed."""


class HintRead(ReplyHandler):
    """Asks several holders of hints at once, on behalf of a read."""

    __slots__ = ("_awaited", "_read", "_started_at")

    def __init__(self, read: HintReader) -> None:
        self.wants_disk = False
        self._read = read
        self._started_at = read.env.now
        # The link on which each holder was asked, until it has responded.
        self._awaited: dict[int, Link] = {}

    def start(self, holders: list[int]) -> None:
        """Ask the holders other than this node, and then let the read continue."""
        env = self._read.env
        self._awaited = {member: env.links[member] for member in holders if member in env.links}
        for link in self._awaited.values():
            self._send(link)
        if not self._awaited:
            self._read.on_hints_read()

    def _send(self, link: Link) -> None:
        read = self._read
        self._awaited[link.peer] = link
        if link.state < OVERDUE or not read.send_remote_read(link, read.replicas.epoch, self):
            link.wait(self, read.env.now)

    def _awaits(self, peer: int) -> bool:
        """Return False if the read has ended, or has started again with another ``HintRead``."""
        return peer in self._awaited and self._read.hint_read is self and not self._read.answered

    def _finish(self, peer: int) -> None:
        if self._awaits(peer):
            del self._awaited[peer]
            if not self._awaited:
                self._read.on_hints_read()

    @override
    def on_ok(self, peer: int) -> None:
        self._finish(peer)

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        if self._awaits(peer) and record:
            self._read.merge_remote(generation, record)
        self._finish(peer)

    @override
    def on_catching_up(self, peer: int, generation: int, record: bytes) -> None:
        self.on_record(peer, generation, record)

    @override
    def on_later(self, peer: int) -> None:
        if self._awaits(peer):
            self._send(self._awaited[peer])

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if not self._awaits(peer):
            return
        read = self._read
        env = read.env
        if status == USE_LARGE_CONNECTION:
            self._send(env.large_links[peer])
        elif status == NOT_READY and env.now - self._started_at < UNRESPONSIVE_AFTER.us:
            # A node that has just started serves its hints once a peer has verified them.
            self._awaited[peer].wait(self, env.now)
        elif status == OTHER_EPOCH and int.from_bytes(payload, "little") > read.replicas.epoch:
            pass  # This node fetches the newer topology, and then restarts the read.
        else:
            if status == STALE_GENERATION:
                read.on_stale_generation(payload)
            self._finish(peer)

    @override
    def on_lost(self, peer: int) -> None:
        self._finish(peer)

    @override
    def on_unresponsive(self, peer: int) -> None:
        self._finish(peer)
