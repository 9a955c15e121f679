"""Tests what the event loop still runs after a node has stopped."""

import asyncio
import os
from contextlib import closing, contextmanager
from unittest.mock import Mock

import pytest

from kvorum.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.model.keyspace import KEY_DISK_PROBE
from kvorum.protocol.node import Node
from kvorum.protocol.replicas.record_summary import update_summary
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
