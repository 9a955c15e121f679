"""Reports the progress of a conversion at a node's start, in the log and to the other members.

The node is down while it converts its store, possibly for longer than ``replace_after_s``. It
therefore keeps telling the other members that it will return. The notice is a ``Hello`` with a role
of its own, so that the node does not seem to be up.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from threading import Thread
from time import monotonic
from typing import Final

import structlog

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import Member, Topology
from kvorum.storage.migrations.chunks import OnProgress
from kvorum.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_MIN
from kvorum.wire.messages import Hello, Reject
from kvorum.wire.messages.handshake import ROLE_CONVERTING

INTERVAL_SECONDS: Final = 10.0  # For log entries, and at most for notices.
NOTICES_PER_REPLACEMENT_PERIOD: Final = 4


class ConversionNotices:
    """Accompanies one conversion."""

    def __init__(
        self,
        goal: str,
        topology: Topology,
        me: int,
        config: NodeConfig,
        ask: Callable[[Hello, Member], Awaitable[Reject]],
    ) -> None:
        self._goal = goal
        self._topology = topology
        self._me = me
        self._replace_after_seconds = config.replace_after_s
        self._ask = ask
        self._log = structlog.get_logger("kvorum")
        self._began = self._logged_at = monotonic()
        self._percent = 0

    @contextmanager
    def running(self) -> Iterator[OnProgress]:
        """Send notices from another thread, because the conversion blocks this one."""
        self._log.info("conversion_started", to=self._goal)
        ended: Future[None] = Future()
        thread = Thread(target=lambda: asyncio.run(self._notify_all(ended)), daemon=True)
        thread.start()
        try:
            yield self._on_progress
        finally:
            ended.set_result(None)
            thread.join()
        seconds = round(monotonic() - self._began, 1)
        self._log.info("conversion_finished", to=self._goal, seconds=seconds)

    def _on_progress(self, done: int, total: int) -> None:
        now, self._percent = monotonic(), min(100 * done // total, 99)
        if now - self._logged_at >= INTERVAL_SECONDS:
            self._logged_at = now
            self._log.info("conversion_progress", to=self._goal, percent=self._percent)

    async def _notify_all(self, ended: Future[None]) -> None:
        others = [member for member in self._topology.members if member.id != self._me]
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(self._notify(member)) for member in others]
            await asyncio.wrap_future(ended)
            for task in tasks:
                task.cancel()

    async def _notify(self, member: Member) -> None:
        period = self._replace_after_seconds / NOTICES_PER_REPLACEMENT_PERIOD
        while True:
            hello = Hello(
                PROTOCOL_VERSION_MIN,
                PROTOCOL_VERSION,
                ROLE_CONVERTING,
                self._topology.cluster_id,
                self._me,
                member.id,
                converted_percent=self._percent,
            )
            await self._ask(hello, member)
            await asyncio.sleep(min(period or INTERVAL_SECONDS, INTERVAL_SECONDS))
