"""Resends the requests of a bulk call that a rate limit has refused.

A node allows one second's worth of requests at once, so a larger call could never succeed
otherwise. The client does the waiting, as for the operations in ``multi_request.py``.
"""

from __future__ import annotations

from typing import Any, Final

from kvorum.base.backoff import Backoff
from kvorum.client.ops.requests import Put, Request
from kvorum.errors import Throttled

FRUITLESS_ROUNDS_MAX: Final = 4
ROUND_MIN: Final = 8


class ThrottledRequests:
    """The throttled ones among some finished requests, which are resent in rounds."""

    def __init__(self, requests: list[Request[Any]]) -> None:
        """``requests`` are in the order in which they were submitted."""
        self._remaining = requests
        self._round = requests
        self._fruitless_rounds = 0
        self._backoff = Backoff()
        self.pause_us = 0  # How long to wait before the next round.

    def next_round(self) -> list[Request[Any]]:
        """Return the requests to submit again, or none if all are done or waiting does not help."""
        errors = [one.error for one in self._round if isinstance(one.error, Throttled)]
        admitted = len(self._round) - len(errors)
        if admitted:
            self._backoff.reset()
        self._fruitless_rounds = 0 if admitted else self._fruitless_rounds + 1
        if self.is_hopeless:
            return []
        self.pause_us = self._backoff.next_pause_us(*errors) if errors else 0
        self._remaining = _resendable(self._remaining)
        self._round = self._remaining[: max(2 * admitted, ROUND_MIN)]
        for request in self._round:
            if isinstance(request, Put):
                request.counter = 0  # It wrote nothing, and nodes have been told to forget its id.
        return self._round

    @property
    def is_hopeless(self) -> bool:
        return self._fruitless_rounds >= FRUITLESS_ROUNDS_MAX


def _resendable(requests: list[Request[Any]]) -> list[Request[Any]]:
    """Return the throttled requests, except writes that would replace a later write."""
    resendable: list[Request[Any]] = []
    written: set[tuple[bytes, bytes]] = set()
    for request in reversed(requests):
        key = (request.partition_key, request.sort_key) if isinstance(request, Put) else None
        if isinstance(request.error, Throttled):
            if key not in written:
                resendable.append(request)
        elif key is not None:
            written.add(key)
    return resendable[::-1]
