"""Keeps a write of an atomic table from taking effect after its client's next write of the key.

A write that has ended with an unknown outcome can still be waiting in a frozen node. Before the
client writes that key again, it therefore *cancels* the write: it sends a request with the same put
id, which the Raft leader logs as a refusal unless its log has that id already. From then on, the
write has either been applied, or is refused as a duplicate. This needs no clock, and the same
majority as the next write.

Several writes of a key are canceled one at a time, oldest first, and only when no earlier write is
unfinished. A cancellation puts an id into the log, which admits a delayed write that names this id
as its predecessor (``key_order.py``), so all earlier writes must be decided by then.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

from msgspec.structs import replace

from kvorum.client.arguments import TABLE_DEFAULTS
from kvorum.client.ops.requests import Put
from kvorum.errors import Conflict, KvorumError, OutcomeUnknown, QuorumNotMet
from kvorum.model.quorum import Resolution
from kvorum.wire.client_frames import CANCEL_TYPE, CANCEL_VALUE, CHANGE, TOMBSTONE, WHOLE_RECORD

CANCEL_OPTIONS: Final = replace(TABLE_DEFAULTS, content_type=CANCEL_TYPE)


class Cancellation(Put[Any]):
    """The request that decides the outcome of an earlier write, on behalf of the next write."""

    __slots__ = ("requested_by",)

    def __init__(self, put: Put[Any], counter: int) -> None:
        # Without a table's name, the request can never reach a new table of that name.
        Put.__init__(
            self,
            "",
            put.partition_key,
            put.sort_key,
            CANCEL_VALUE,
            b"",
            TOMBSTONE | CHANGE,
            CANCEL_OPTIONS,
        )
        self.table_id, self.resolution = put.table_id, put.resolution
        self.client_id, self.counter = put.client_id, counter
        self.repeatable = self.is_idempotent = True
        self.hedge_delay_us = put.hedge_delay_us
        self.requested_by = put.sequence

    @property
    def error_for_next_write(self) -> KvorumError | None:
        """The error for the next write, if this request has ended without deciding anything."""
        error = self.error
        if isinstance(error, OutcomeUnknown):
            return QuorumNotMet(
                "an earlier write of this key has an unknown outcome, and could not be canceled "
                f"({error}); nothing was written"
            )
        return None if isinstance(error, Conflict) else error


class KeyDoubts:
    """The writes of one key that may still be applied, although their calls have ended."""

    __slots__ = ("cancellation", "counters", "expires_at")

    def __init__(self) -> None:
        self.counters: list[int] = []  # Those of their put ids, in ascending order.
        self.expires_at = 0  # From this time, nodes refuse all these writes as too old.
        self.cancellation: Cancellation | None = None  # The latest one, until it is evaluated.


class DoubtfulWrites:
    """One client's ``KeyDoubts``."""

    def __init__(self) -> None:
        # By table id, partition key and sort key, in the order in which they expire.
        self.by_key: OrderedDict[tuple[bytes, bytes, bytes], KeyDoubts] = OrderedDict()

    def note(self, put: Put[Any], now: int, retry_window: int) -> None:
        """Remember a write whose call has ended, if its outcome is unknown."""
        if (
            put.resolution is not Resolution.ATOMIC
            or not isinstance(put.error, OutcomeUnknown)
            or put.first_sent_at < 0
            or put.flags & WHOLE_RECORD  # A restored record never replaces a value.
            or isinstance(put, Cancellation)
        ):
            return
        self._expire(now)
        key = put.table_id, put.partition_key, put.sort_key
        doubts = self.by_key.pop(key, None) or KeyDoubts()
        self.by_key[key] = doubts
        # Twice the window allows for clocks that run at different speeds.
        doubts.expires_at = now + 2 * retry_window
        if put.counter not in doubts.counters:
            doubts.counters.append(put.counter)
            doubts.counters.sort()

    def before(self, put: Put[Any], now: int) -> KeyDoubts | None:
        """Return the doubts of a write's key, if any of them concerns an earlier write."""
        self._expire(now)
        key = put.table_id, put.partition_key, put.sort_key
        doubts = self.by_key.get(key)
        if doubts is None or isinstance(put, Cancellation) or put.flags & WHOLE_RECORD:
            return None
        cancellation = doubts.cancellation
        if (
            cancellation is not None
            and cancellation.done
            and cancellation.error_for_next_write is None
        ):
            doubts.counters = [one for one in doubts.counters if one != cancellation.counter]
            doubts.cancellation = None
        if not doubts.counters:
            del self.by_key[key]
            return None
        return doubts if doubts.counters[0] < put.counter else None

    def _expire(self, now: int) -> None:
        while self.by_key and next(iter(self.by_key.values())).expires_at <= now:
            self.by_key.popitem(last=False)
