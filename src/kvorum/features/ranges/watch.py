"""Tells clients that a record may have changed, so that they need not read it again and again.

A client that waits for a key asks for its **mark**, reads the key, and asks again with the mark.
The node answers when the mark is another one. The mark is the leaf of the hash trees in which the
key lies, which every write changes anyway. So waiting costs writers nothing, and the node a look at
one number from time to time. A write of another key may change the leaf, too; the client then reads
once in vain.

A node that does not own the key has no such leaf. It answers after a second.

Restored records change the mark as those of any client. Waits are timed by the steady clock, which
nobody can set.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from kvorum.errors import Overloaded, QuorumNotMet
from kvorum.model.merkle import leaf_of
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.feature import Feature
from kvorum.protocol.request_handlers import Question, readers
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.changes import WaitAnswer, WaitQuery

LOOK_INTERVAL: Final = 200_000  # microseconds between two looks at all marks, while anybody waits
LONGEST: Final = 5_000_000  # Then the client reads: a value may expire, this owner lack a write.
LONGEST_ELSEWHERE: Final = 1_000_000  # at a node that does not own the key
OPEN_MAX: Final = 50_000


class Wait(NamedTuple):
    """A client that waits for another mark of a key."""

    client: ClientPort
    request: int
    key: bytes
    mark: int | None
    until: int


class Waits(Feature):
    """All clients that wait at one node."""

    __slots__ = ("_core", "_open", "_stopping")

    def __init__(self, core: Core) -> None:
        self._core = core
        self._open: list[Wait] = []
        self._stopping = False

    def request_handlers(self) -> Mapping[type[Message], Question]:
        return {WaitQuery: Question(self.on_query, readers)}

    def on_query(self, client: ClientPort, query: WaitQuery) -> None:
        """Answer at once if the mark has changed, or else later."""
        core = self._core
        core.tables.live(query.table_id)
        key = core.requests.locator.engine_key(query.table_id, query.partition_key, query.sort_key)
        mark = self._mark(key)
        if not query.wait_ms or mark != query.mark:
            client.send(encode(WaitAnswer(query.request, mark)))
            return
        if len(self._open) >= OPEN_MAX:
            raise Overloaded(f"{OPEN_MAX} requests wait here for a change, which is the limit")
        longest = LONGEST_ELSEWHERE if mark is None else LONGEST
        until = core.env.now + min(query.wait_ms * 1000, longest)
        self._open.append(Wait(client, query.request, key, mark, until))
        if self._stopping:
            self.on_stop()
        elif len(self._open) == 1:
            core.timers.at(core.env.now + LOOK_INTERVAL, self._look)

    def _mark(self, key: bytes) -> int | None:
        core = self._core
        if core.partitions.owned[core.ring.partition_of_engine_key(key)] < 0:
            return None
        return core.records.trees.leaves[leaf_of(key)]

    def _look(self) -> None:
        """Answer the clients whose mark has changed or whose time is over."""
        now = self._core.env.now
        waiting, self._open = self._open, []
        for wait in waiting:
            mark = self._mark(wait.key)
            if wait.client.closed:
                continue
            if mark == wait.mark and now < wait.until:
                self._open.append(wait)
            else:
                wait.client.send(encode(WaitAnswer(wait.request, mark)))
        if self._open:
            self._core.timers.at(now + LOOK_INTERVAL, self._look)

    def on_stop(self) -> None:
        """Refuse all who wait, now and later: the node stops."""
        self._stopping = True
        waiting, self._open = self._open, []
        for wait in waiting:
            wait.client.refuse(wait.request, QuorumNotMet("this node is stopping"))
