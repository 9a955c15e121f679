"""Clusters of real node processes for tests, on free ports and in a temporary directory.

    with running_cluster(engine=ON_DISK) as cluster:
        cluster.processes["b"].kill()
        with kvorum.connect(cluster.addresses) as client:
            ...
        cluster.processes["b"].start()
        cluster.wait_until_ready()

If the test fails, the end of each node's log is printed, so that it appears in the test report.
"""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from kvorum.client.sync_client import Client
from kvorum.local.child_processes import LocalCluster, NodeProcess
from kvorum.local.node_failure import NodeFailed
from kvorum.model.quorum import Durability
from kvorum.server.disk.engine_registry import development_engine
from kvorum.testing.processes import running, start_again
from kvorum.wire.messages import StatusAnswer
from tests.support import leaks
from tests.support.waiting import wait_until

KVORUM: Final = (sys.executable, "-m", "kvorum")

# The engine for tests that need durable nodes, but no particular engine.
ON_DISK = development_engine()


class RunningCluster(LocalCluster):
    """A ``LocalCluster`` with additional methods for tests."""

    def data_dir(self, name: str) -> Path:
        """Return a node's data directory. It has no data with the memory engine."""
        return self.processes[name].data

    def connect(self, name: str = "", *, timeout_seconds: float = 10.0) -> Client:
        """Return a client that starts with all addresses, or only with that of ``name``."""
        addresses = [self.processes[name].address] if name else self.addresses
        return Client(addresses, timeout_seconds=timeout_seconds, secure=self.secure)

    def kill(self, name: str) -> None:
        self.processes[name].kill()

    def start_again(self, *names: str) -> None:
        """Start nodes that were stopped or killed, and wait until all are connected again."""
        nodes = [self.processes[name] for name in names]
        assert not any(node.running for node in nodes), (
            f"one of {', '.join(names)} is already running"
        )
        start_again(self, nodes)

    def restore_all_nodes(self) -> None:
        """Resume or restart every node that the test has paused, stopped or killed."""
        for name, node in self.processes.items():
            node.resume()
            if not node.running:
                self.start_again(name)
        self.wait_until_ready(whole=True)
        with self.connect() as client:
            wait_until(
                lambda: _believed_alive(client),
                "a restarted node is not considered alive by its peers",
            )

    def http_url(self, name: str) -> str:
        return f"http://{self.processes[name].http}"

    def logs(self) -> str:
        parts = [f"--- log of {node.name}\n{node.log_tail()}" for node in self.processes.values()]
        return "\n".join(parts)


def _believed_alive(client: Client) -> bool:
    statuses = client.statuses().values()
    return all(
        isinstance(status, StatusAnswer) and all(peer.belief == "alive" for peer in status.peers)
        for status in statuses
    )


@contextmanager
def running_cluster(
    nodes: int = 3,
    engine: str = "memory",
    config: Mapping[str, int] | None = None,
    *,
    n: int = 0,
    partitions: int = 64,
    durability: Durability | None = None,
    options: tuple[str, ...] = (),
    admin: bool = False,
    http: bool = False,
    dynamodb: bool = False,
    secure: str = "",
    prepare: Callable[[RunningCluster], None] | None = None,
) -> Iterator[RunningCluster]:
    """Yield a ready cluster. See ``kvorum.testing.processes.running`` for the arguments.

    ``n`` defaults to 3, or to the number of nodes if there are fewer. It may exceed the number of
    nodes if more will join.
    """
    with running(
        RunningCluster,
        nodes,
        engine,
        n=n or min(3, nodes),
        partitions=partitions,
        durability=durability,
        options=options,
        config=config,
        admin=admin,
        http=http,
        dynamodb=dynamodb,
        secure=secure,
        prepare=prepare,
    ) as cluster:
        try:
            yield cluster
        except BaseException:
            sys.stdout.write(cluster.logs())
            raise


@contextmanager
def shared_cluster(
    engine: str = "memory",
    config: Mapping[str, int] | None = None,
    *,
    admin: bool = False,
    http: bool = False,
    secure: str = "",
) -> Iterator[RunningCluster]:
    """Yield a three-node cluster that tests share. Each test must leave all nodes running."""
    with running_cluster(
        engine=engine, config=config, admin=admin, http=http, secure=secure
    ) as cluster:
        nodes = [*cluster.processes.values()]
        leaks.spared.extend(nodes)
        try:
            yield cluster
        finally:
            for node in nodes:
                leaks.spared.remove(node)


__all__ = ["NodeFailed", "NodeProcess", "RunningCluster", "running_cluster", "shared_cluster"]


@contextmanager
def up(folder: Path, port: int, *options: str) -> Iterator[tuple[subprocess.Popen[str], Any]]:
    """Run ``kvorum up``, and yield its process and the JSON that it prints when it is ready."""
    command = [*KVORUM, "up", "--json", "--data", str(folder), "--port", str(port), *options]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    try:
        yield process, json.loads(process.stdout.readline())
    finally:
        process.kill()
        process.wait()
        process.stdout.close()
