"""Tests the end of an event loop iteration in the server."""

import asyncio
import os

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


def test_iteration_that_outlasts_a_clean_stop_does_not_report_a_refused_write(tmp_path):
    ring, config = Ring(some_topology(1, 1)), NodeConfig()
    env = ServerEnvironment(ring, config, 1)
    folder = DiskFolder(str(tmp_path))
    store = open_store(
        folder,
        DurableMemoryEngine(),
        cluster_id=ring.cluster_id,
        member_id=1,
        member_name=ring.member(1).name,
        draw=os.urandom,
        update_summary=update_summary,
    )

    async def stop_during_an_iteration():
        node = Node(env, store, ring, config, 1, ())
        driver = NodeDriver(asyncio.get_running_loop(), env, node)
        # The timer stands for any work that writes, such as a request that has already arrived.
        node.timers.at(env.now, lambda: store.delete(KEY_DISK_PROBE))
        driver.begin()
        driver.stop()
        assert store.close_clean(node.clock.last)
        position = store.position
        await asyncio.sleep(0)
        return position

    position = asyncio.run(stop_during_an_iteration())
    folder.close()
    assert "log_refused" not in [event.name for event in env.events]
    assert store.position == position
