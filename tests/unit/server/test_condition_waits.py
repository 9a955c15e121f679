"""A task that waits for a state of the node is woken by an iteration, and does not poll."""

import asyncio

from kvorum.server.condition_waits import ConditionWaits


def test_condition_is_evaluated_only_after_iterations_and_ends_the_wait():
    async def main():
        waits, results = ConditionWaits(), [False, False, True, False, True, True]
        waiting = asyncio.create_task(waits.until(lambda: results.pop(0), 3600))
        await asyncio.sleep(0)
        assert len(results) == 5
        waits.check()
        waits.check()  # This wakes the task, which finds that the state has changed again.
        while len(results) > 2:
            await asyncio.sleep(0)
        assert not waiting.done()
        waits.check()
        await waiting
        assert not waits.waiting

    asyncio.run(main())


def test_wait_ends_after_its_time_if_the_condition_never_holds():
    waits = ConditionWaits()
    asyncio.run(waits.until(lambda: False, 0.001))
    assert not waits.waiting
