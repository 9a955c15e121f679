"""Keeps a client's unfinished writes of one key in order, whatever any of them must wait for.

A client that sends a write while an earlier write of the key is unfinished names that write as its
*predecessor* (``client/core/key_order.py``). The node that would create the new version checks:

- If it has written the predecessor, the put proceeds.
- If the predecessor is waiting here, for example for a read, the put waits behind it.
- Otherwise the predecessor was refused, is still on its way, or went to another node. The put is
  refused with ``OUT_OF_ORDER``, and the client resends it after the predecessor.

The check comes last, so no queue, forwarding node or retry on the way has to preserve the order.
The leader of an atomic table checks its Raft log instead (``features/atomic/requests.py``).
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from kvorum.errors import OUT_OF_ORDER
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.protocol.requests.deduplication import PUT_FORWARDED, PutIds
from kvorum.protocol.timers import Timer, Timers
from kvorum.wire.client_frames import PutRequest

PREDECESSOR_MISSING: Final = (
    "an earlier write of the same key has not been applied yet; nothing was written"
)


class PutOrder:
    """The puts that are waiting on this node, and the puts that wait behind them."""

    __slots__ = ("_followers", "_put_ids", "_ready", "_timer")

    def __init__(self, timers: Timers, put_ids: PutIds) -> None:
        self._put_ids = put_ids
        # For the id of each waiting put, the functions that resume its followers.
        self._followers: dict[bytes, list[Callable[[], None]]] = {}
        self._ready: deque[Callable[[], None]] = deque()
        self._timer = Timer(timers, self._resume_ready)

    def begin_wait(self, put: PutRequest) -> None:
        """Note that a put is waiting, and may still be written."""
        self._followers.setdefault(put.put_id, [])

    def end_wait(self, put: PutRequest) -> None:
        """Resume a put's followers, after the put itself has taken its next step."""
        followers = self._followers.pop(put.put_id, None)
        if followers:
            self._ready.extend(followers)
            self._timer.start_within(0)

    def must_wait(self, put: PutRequest) -> bool:
        """Return whether a put's predecessor is waiting. Raises ``NotWritten`` if it is missing."""
        known = self._put_ids.recall(put.client_id, put.predecessor, 0)
        if known is not None and known is not PUT_FORWARDED:
            return False
        if put.predecessor_id not in self._followers:
            raise NotWritten(OUT_OF_ORDER, PREDECESSOR_MISSING)
        return True

    def wait(self, put: PutRequest, resume: Callable[[], None]) -> None:
        """Call ``resume`` when the predecessor of a put has stopped waiting."""
        self._followers[put.predecessor_id].append(resume)

    def _resume_ready(self) -> None:
        # A resumed put adds its own followers, so this loop handles a chain without recursion.
        while self._ready:
            self._ready.popleft()()
        self._timer.stop()
