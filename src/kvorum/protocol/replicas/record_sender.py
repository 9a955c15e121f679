"""Sends one record to one peer until the peer has it, refuses it, or loses its connection.

Read repair, exchange and handoff send records in this way. (A put sends one record to several peers
and counts their acks: ``requests/put.py``.) The record is sent under the reap generation under
which it was read. If the peer reports a higher one (``reap_generations.py``), this node enters that,
reads its copy again and sends it; a record that has gone by then need not be sent.
"""

from typing import Final

from mypy_extensions import mypyc_attr

from kvorum.protocol.core import Core
from kvorum.wire.batch_client import LATER, OK, STALE_GENERATION, ReplyHandler

LOST: Final = -1  # in place of the peer's status: the connection has ended


@mypyc_attr(allow_interpreted_subclasses=True)
class Delivery(ReplyHandler):
    """Sends one record as an ordinary put, and calls ``on_end`` once.

    Here that does nothing, which is enough for read repair: exchange finds copies that still
    differ.
    """

    __slots__ = ("_core", "_ended", "_epoch", "_hinted", "copy", "key", "peer")

    def __init__(
        self,
        core: Core,
        peer: int,
        key: bytes,
        epoch: int,
        hinted: bool = False,
        wants_disk: bool = False,
    ) -> None:
        """``epoch`` is the partition's; ``hinted`` says that the record is that of a hint.

        With ``wants_disk`` the record must be on the peer's disk; a peer without one never says so.
        """
        self.wants_disk = wants_disk
        self._core = core
        self._epoch = epoch
        self._hinted = hinted
        self._ended = False
        self.peer = peer
        self.key = key
        self.copy = b""  # the entry sent last, without the local actor

    def send(self, copy: bytes, generation: int) -> bool:
        """Send ``copy``, read under ``generation``; return whether the link has taken it."""
        env = self._core.env
        self.copy = copy
        links = env.large_links if len(copy) > env.large_bytes else env.links
        return links[self.peer].put(self.key, copy, self._epoch, generation, self)

    def on_end(self, status: int) -> None:
        """Called with the status of a refusal, or with one of these.

        ``OK``: the peer has the record, or it was reaped here meanwhile. ``LOST``: the peer may
        have it or not.
        """

    def end(self, status: int) -> None:
        """End with this status, unless the delivery has ended already."""
        if not self._ended:
            self._ended = True
            self.on_end(status)

    # Events of the link.

    def on_ok(self, peer: int) -> None:
        if not self.wants_disk:
            self.end(OK)

    def on_disk(self, peer: int) -> None:
        self.end(OK)

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """End as refused: a record does not answer a put."""
        self.end(LATER)

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == STALE_GENERATION:
            generations = self._core.generations
            held, generation = generations.read_again(self.key, payload, self._hinted)
            if held is None:
                self.end(OK)
                return
            if held and self.send(held, generation):
                return
        self.end(status)

    def on_lost(self, peer: int) -> None:
        self.end(LOST)
