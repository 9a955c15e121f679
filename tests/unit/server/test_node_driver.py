"""Tests when the event loop wakes up for a node, and what it runs after the node has stopped."""

import asyncio
import os
from contextlib import closing, contextmanager
from unittest.mock import Mock

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.model.keyspace import KEY_DISK_PROBE
from kvorum.protocol.background.scheduler import BackgroundScheduler
from kvorum.protocol.node import Node
from kvorum.protocol.replicas.record_summary import update_summary
from kvorum.protocol.timers import Timer
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.environment import ServerEnvironment
from kvorum.server.node_driver import NodeDriver
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.store import open_store
from tests.support.members import some_topology


@contextmanager
def opened_node(path):
    ring, config = Ring(some_topology(1, 1)), NodeConfig()
    env = ServerEnvironment(ring, config, 1)
    with closing(DiskFolder(str(path))) as folder:
        store = open_store(
            folder,
            DurableMemoryEngine(),
            cluster_id=ring.cluster_id,
            member_id=1,
            member_name=ring.member(1).name,
            draw=os.urandom,
            update_summary=update_summary,
        )
        yield env, Node(env, store, ring, config, 1, ())


def test_iteration_that_outlasts_a_clean_stop_does_not_report_a_refused_write(tmp_path):
    async def stop_during_an_iteration():
        store, driver = node.store, NodeDriver(asyncio.get_running_loop(), env, node)
        # The timer stands for any work that writes, such as a request that has already arrived.
        node.timers.at(env.now, lambda: store.delete(KEY_DISK_PROBE))
        driver.begin()
        driver.stop()
        assert store.close_clean(node.clock.last)
        position = store.position
        await asyncio.sleep(0)
        return position

    with opened_node(tmp_path) as (env, node):
        position = asyncio.run(stop_during_an_iteration())
    assert "log_refused" not in [event.name for event in env.events]
    assert node.store.position == position


def test_periodic_check_survives_an_error_and_ends_when_the_node_stops(tmp_path):
    loop, calls = Mock(), []

    def check():
        calls.append(len(calls))
        if len(calls) == 1:
            raise OSError("input/output error")

    def fire_timer():
        _, callback = loop.call_later.call_args.args
        loop.call_later.reset_mock()
        callback()

    with opened_node(tmp_path) as (env, node):
        driver = NodeDriver(loop, env, node)
        driver.repeat(1.0, check)
        with pytest.raises(OSError, match="input/output"):
            fire_timer()
        fire_timer()
        driver.stop()
        assert node.store.close_clean(node.clock.last)
        fire_timer()
    assert calls == [0, 1]
    loop.call_later.assert_not_called()


@contextmanager
def driver_without_timers(path):
    """Yield a driver whose event loop only records calls."""
    with opened_node(path) as (env, node):
        node.timers.hold()
        loop = Mock()
        loop.call_later.side_effect = lambda *_: Mock()
        driver = NodeDriver(loop, env, node)
        yield driver
        driver.stop()
        assert node.store.close_clean(node.clock.last)


@pytest.mark.pure
@pytest.mark.parametrize(("delay_us", "seconds"), [(-5, 0), (0, 0), (300, 0.001), (1001, 0.002)])
def test_loop_does_not_wake_up_before_a_deadline(tmp_path, delay_us, seconds):
    with driver_without_timers(tmp_path) as driver:
        driver.node.timers.at(driver.env.now + delay_us, Mock())
        driver._schedule_timer(driver.env.now)
        assert driver.loop.call_later.call_args.args[0] == seconds


@pytest.mark.pure
def test_stopped_timer_is_canceled_and_the_later_one_stays(tmp_path):
    with driver_without_timers(tmp_path) as driver:
        now, short = driver.env.now, Timer(driver.node.timers, Mock())
        driver.node.timers.at(now + 500_000, Mock())
        driver._schedule_timer(now)
        short.start(5_000)
        driver._schedule_timer(now)
        (_, later), (_, earlier) = driver._timers
        short.stop()
        driver._schedule_timer(now)
        assert (earlier.cancel.called, later.cancel.called) == (True, False)
        assert driver.loop.call_later.call_count == 2


@pytest.mark.pure
def test_output_is_sent_before_a_background_step_but_cannot_starve_it(tmp_path):
    with driver_without_timers(tmp_path) as driver:
        calls = Mock()
        calls.task.work_for.return_value = 0
        driver.node.background = BackgroundScheduler(driver.node)
        driver.env.now += 1_000  # The scheduler earns its first budget.
        driver.node.background.wake(calls.task)
        for _ in range(2):
            driver.dirty.append(calls.connection)
            driver._end()
        order = [call[0] for call in calls.mock_calls]
        assert order == ["connection.flush", "task.work_for", "connection.flush"]
