"""Lets a task wait for a state of the node without polling.

The node's state changes only in an iteration of its driver (``node_driver.py``), so the conditions
are evaluated at the end of each iteration.
"""

import asyncio
from collections.abc import Callable


class ConditionWaits:
    """The conditions for which tasks are waiting."""

    def __init__(self) -> None:
        self.waiting: dict[asyncio.Future[None], Callable[[], bool]] = {}

    async def until(self, condition: Callable[[], bool], seconds: float) -> None:
        """Wait until the condition holds, but for at most ``seconds``."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        # Further input can be handled between the end of an iteration and the task's next step.
        while not condition() and loop.time() < deadline:
            woken: asyncio.Future[None] = loop.create_future()
            self.waiting[woken] = condition
            try:
                if not (await asyncio.wait([woken], timeout=deadline - loop.time()))[0]:
                    return
            finally:
                del self.waiting[woken]

    def check(self) -> None:
        """Wake the tasks whose conditions hold."""
        for woken, condition in self.waiting.items():
            if not woken.done() and condition():
                woken.set_result(None)
