"""Keeps a range or listing from yielding the records that its own client creates meanwhile.

A loop that moves each record to a later key would otherwise meet it again on a later page. Before
the client writes a record that an open iterator has yet to fetch, the runtime therefore reads that
record. The iterator keeps only its *earlier state*, which is whether it existed, and skips a record
that did not. Other records are yielded as their page has them, because a loop that got an earlier
value could write it back over an acknowledged write. A delete reads too, because a record that
is deleted and written again would otherwise count as new. Touches, and writes of records that were
already fetched, need no read.

All writes of the client count, because a loop may pass its records to other threads or tasks.
If the read fails, the write still goes ahead, and the iterator raises the error at that record.

Like the classes in ``listing.py``, these do no I/O.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any, NamedTuple

from kvorum.client.ops.requests import Put, Request
from kvorum.errors import KvorumError, NoNodeReachable, OutcomeUnknown
from kvorum.model.key_hashing import engine_key
from kvorum.wire.client_frames import TOUCH

Place = tuple[bytes, bytes]  # A partition key and a sort key.


class EarlierStates(ABC):
    """The part of an iterator that knows which records existed before the client's writes."""

    def __init__(self, table: str) -> None:
        self._table = table
        # Whether each place had a record, or the error of its read.
        self._states: dict[Place, bool | KvorumError] = {}
        # The error of a read since the last page. Further reads would only delay the writes.
        self._error: KvorumError | None = None

    @abstractmethod
    def _place_ahead(self, put: Put[Any], hash_key: bytes) -> Place | None:
        """Return the place that a write changes, if a later page could contain it."""

    @abstractmethod
    def _read_of(self, place: Place) -> Request[Any]:
        """Return the request that reads the state of a place."""

    def _has_record(self, result: Any) -> bool:
        """Return whether the result of a read shows a record."""
        return bool(result.data)

    def _next_read(self, read: Request[Any], result: Any) -> Request[Any] | None:
        """Return a further request if a result does not tell the state yet."""
        return None

    def reads_before(self, puts: Iterable[Put[Any]], hash_key: bytes) -> list[StateRead]:
        """Return the reads whose results ``keep_state`` must get before the puts are sent."""
        places = dict.fromkeys(
            place
            for put in puts
            if put.table == self._table
            and not put.flags & TOUCH
            and (place := self._place_ahead(put, hash_key)) is not None
            and place not in self._states
        )
        error = self._error
        if error is None:
            return [StateRead(self, place, self._read_of(place)) for place in places]
        for place in places:
            self._states.setdefault(place, error)
        return []

    def keep_state(self, read: StateRead, result: Any) -> list[StateRead]:
        """Keep the state or the error from a read, or return the read that continues it."""
        if isinstance(result, OutcomeUnknown):
            result = NoNodeReachable(str(result))  # An iterator changes nothing.
        if isinstance(result, KvorumError):
            self._error = result
        elif (request := self._next_read(read.request, result)) is not None:
            return [StateRead(self, read.place, request)]
        else:
            result = self._has_record(result)
        # If two writes of a record overlap, only the first result is certain to precede both.
        self._states.setdefault(read.place, result)
        return []

    def _on_page(self) -> bool:
        """Note that a page has arrived. Return whether ``_is_new`` can be true for any place."""
        self._error = None
        return bool(self._states)

    def _is_new(self, place: Place) -> bool:
        """Return whether the client has created the record at a place, and forget the place.

        Raises the error of the read of that place.
        """
        state = self._states.pop(place, True)
        if isinstance(state, KvorumError):
            raise state
        return not state


class StateRead(NamedTuple):
    """The read of a place's earlier state for one iterator."""

    iterator: EarlierStates
    place: Place
    request: Request[Any]


def follows_in_ring(place: Place, last: Place, table_id: bytes, hash_key: bytes) -> bool:
    """Return whether a listing of a table reaches ``place`` after ``last``."""
    return engine_key(hash_key, table_id, *place) > engine_key(hash_key, table_id, *last)
