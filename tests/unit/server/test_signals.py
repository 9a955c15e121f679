"""Tests for a node's signal handling, with signals sent to the test process itself."""

import asyncio
import os
import signal
from contextlib import suppress

from kvorum.server.signals import Signals, StoppedEarly


def test_a_stop_that_python_drops_while_the_node_starts_is_not_forgotten() -> None:
    reasons: list[str] = []

    async def run(signals: Signals) -> None:
        signals.watch(asyncio.get_running_loop(), reasons.append)

    with Signals() as signals:
        # Python swallows the exception like this if it is raised inside a destructor.
        with suppress(StoppedEarly):
            os.kill(os.getpid(), signal.SIGTERM)
        asyncio.run(run(signals))
    assert reasons == ["asked to"]
