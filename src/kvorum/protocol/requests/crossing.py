"""Hands a write to another region, without anybody waiting for it.

A write crosses once. The first owner there that answers merges it into its record, and passes that
on to the other owners of its region (``Replica.on_crossing``). Nobody keeps it for owners that do
not answer: if none does, the regions find the difference when they compare their copies.
"""

from typing import Final

from mypy_extensions import mypyc_attr

from kvorum.protocol.copies.delivery import LOST, Delivery
from kvorum.protocol.core import Core
from kvorum.protocol.requests.replica_set import Owner
from kvorum.wire.link import OK, OP_CROSSING, pack_put

TRIED_MAX: Final = 3  # owners that one write is sent to


@mypyc_attr(allow_interpreted_subclasses=True)
class Crossing(Delivery):
    """One record on its way to the owners of another region, of which one is enough."""

    __slots__ = ("_generation", "_owners", "_tried")

    def __init__(self, core: Core, key: bytes, owners: list[Owner]) -> None:
        super().__init__(core, 0, key, core.ring.epoch)
        self._generation = 0
        self._owners = owners
        self._tried = 0  # so many of them

    def begin(self, copy: bytes, generation: int) -> None:
        """Send ``copy``, read under ``generation``, to the next owner that answers, if any does."""
        self.copy, self._generation = copy, generation
        while self._tried < len(self._owners) and self._tried < TRIED_MAX:
            owner = self._owners[self._tried]
            self._tried += 1
            self.peer = owner.member
            if owner.answers and self.send(copy, generation):
                return
        self._ended = True
        self._core.exchange.lag.miss(self.peer, self._core.env.now)

    def send(self, copy: bytes, generation: int) -> bool:
        """Send ``copy`` to the present owner; return whether the link has taken it."""
        env = self._core.env
        self.copy, self._generation = copy, generation
        links = env.large_links if len(copy) > env.large_bytes else env.links
        entry = pack_put(self.key, copy, self._epoch, generation, OP_CROSSING)
        return links[self.peer].put_entry(entry, self)

    def end(self, status: int) -> None:
        """Try the next owner, unless this one has the record or the write was handed on already."""
        if status == OK:
            self._ended = True
        elif not self._ended:
            self.begin(self.copy, self._generation)

    def on_unresponsive(self, peer: int) -> None:
        if peer == self.peer:
            self.end(LOST)


def cross(core: Core, key: bytes, copy: bytes, generation: int, regions: list[list[Owner]]) -> None:
    """Hand a record to each other region; ``regions`` are the owners there."""
    for owners in regions:
        Crossing(core, key, owners).begin(copy, generation)
