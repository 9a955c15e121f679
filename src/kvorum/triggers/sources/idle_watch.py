"""Spares the nodes the search for changes while a trigger's table is not being written."""

from collections.abc import Callable
from typing import Final

from kvorum.client.ops.consumer_polls import ConsumerPoll, ServingNode
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.triggers.log import logger
from kvorum.triggers.sources.source import WAIT_US
from kvorum.wire.messages.activity import ActivityAnswer, ActivityQuery

TIMEOUT_US: Final = WAIT_US + 1_500_000
# A request to a silent node is repeated after an eighth of this, which must not be within the wait.
HEDGE_DELAY_US: Final = 8 * (WAIT_US + 100_000)
POLL_AFTER_ERROR_US: Final = 10_000_000


class IdleWatch:
    """Decides when a source searches for changes (``features/table_activity.py``)."""

    def __init__(self, client: Client, table_id: bytes, search_interval_us: int) -> None:
        """Even a quiet table is searched at least once in ``search_interval_us``."""
        self._client = client
        # The searches must use this node too, because it knows which members were written.
        self.node = ServingNode()
        self._table_id = table_id
        self._search_interval_us = search_interval_us
        # The stamps are older than the last search, so any write that it has missed changes them.
        self._stamps: list[tuple[int, int]] = []
        self._polls_until = 0
        self._is_idle = False
        self._search_due_at = 0

    def search_unless_quiet(self, search: Callable[[int], bool], is_endless: bool) -> None:
        """Call ``search``, unless the source is idle and the table stays quiet for ``WAIT_US``.

        ``search`` gets the time for which it may wait, and returns whether the source is idle.
        Reports of writes can be late, so only a trigger that ``is_endless`` relies on them.
        """
        client, wait_us = self._client, WAIT_US
        if not self._stamps and (first := self._wait(0)) is not None:
            self._stamps, self._is_idle = first.stamps, False
        if is_endless and self._is_idle and (answer := self._wait(WAIT_US)) is not None:
            self._stamps, wait_us = answer.stamps, 0
            if answer.is_quiet and client.runtime.now() < self._search_due_at:
                return
        self.wake()  # The search may raise an error.
        self._is_idle = search(wait_us)
        half = self._search_interval_us // 2
        self._search_due_at = client.runtime.now() + half + client.runtime.random_below(half)

    def wake(self) -> None:
        """Search next time, because there may be changes although the table was not written."""
        self._is_idle = False

    @property
    def can_wait(self) -> bool:
        """Whether the nodes will report the next write."""
        return self._client.runtime.now() >= self._polls_until

    def _wait(self, wait_us: int) -> ActivityAnswer | None:
        """Wait for a write. Returns None if the source has to poll instead."""
        if not self.can_wait:
            return None
        query = ActivityQuery(0, self._table_id, self._stamps, wait_us // 1000)
        request = ConsumerPoll(query, ActivityAnswer, "", self.node)
        request.timeout, request.hedge_delay_us = TIMEOUT_US, HEDGE_DELAY_US
        try:
            return self._client.runtime.run(request)
        except KvorumError as error:
            # The search reports the error if it concerns the table.
            self._polls_until = self._client.runtime.now() + POLL_AFTER_ERROR_US
            logger.debug("cannot wait for a write, so the trigger polls: %s", error)
            return None
