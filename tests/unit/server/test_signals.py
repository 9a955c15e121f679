"""Tests for a node's signal handling, with signals sent to the test process itself."""

import asyncio
import os
import signal
from contextlib import suppress

from kvorum.server.signals import Signals, StoppedEarly


def test_sigterm_during_startup_stops_node_even_if_exception_is_swallowed() -> None:
    reasons: list[str] = []

    async def run(signals: Signals) -> None:
        signals.watch(asyncio.get_running_loop(), reasons.append)

    with Signals() as signals:
        # Python swallows the exception like this if it is raised inside a destructor.
        with suppress(StoppedEarly):
            os.kill(os.getpid(), signal.SIGTERM)
        asyncio.run(run(signals))
    assert reasons == ["asked to"]
