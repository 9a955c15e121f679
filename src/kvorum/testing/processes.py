"""Real node processes for tests of HTTP clients, programs in other languages, and performance."""

import os
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import TracebackType
from typing import Final, Self, TypeVar

import kvorum
from kvorum.base.variables import NODES_VARIABLE
from kvorum.client.sync_client import Client
from kvorum.errors import InUse
from kvorum.local.child_processes import LocalCluster, NodePorts, NodeProcess, free_ports, node_name
from kvorum.local.node_failure import NodeFailed
from kvorum.model.cluster.topology import DEFAULT_N, ENTROPY_BYTES, Member, make_topology
from kvorum.model.quorum import Durability
from kvorum.server.disk.engine_registry import (
    development_engine,
    package_problem,
    substitute_notice,
)

ATTEMPTS: Final = 5
C = TypeVar("C", bound=LocalCluster)


@contextmanager
def running(
    kind: type[C],
    nodes: int,
    engine: str,
    *,
    n: int = DEFAULT_N,
    partitions: int = 64,
    durability: Durability | None = None,
    options: Sequence[str] = (),
    config: Mapping[str, int] | None = None,
    admin: bool = False,
    http: bool = False,
    dynamodb: bool = False,
    secure: str = "",
    prepare: Callable[[C], None] | None = None,
) -> Iterator[C]:
    """Run a cluster of node processes on free ports and in a temporary directory.

    ``config`` has ``NodeConfig`` settings for all nodes. ``admin``, ``http`` and ``dynamodb`` open
    the corresponding port on each node, whose address is then, for example,
    ``processes["a"].admin``. ``secure`` is the file that enables TLS. ``prepare`` is called before
    the nodes start. Unless ``durability`` is given, the default table has the durability ``none``
    with the memory engine, and ``quorum`` otherwise.
    """
    if durability is None:
        durability = Durability.NONE if engine == "memory" else Durability.QUORUM
    with TemporaryDirectory(prefix="kvorum-test-") as temporary:
        for attempt in range(1, ATTEMPTS + 1):
            folder = Path(temporary, str(attempt))
            folder.mkdir()
            node_options = [*options, *_settings(folder, config)]
            free = iter(free_ports((1 + admin + http + dynamodb) * nodes))
            members = tuple(
                Member(index + 1, node_name(index), "127.0.0.1", next(free))
                for index in range(nodes)
            )
            ports = [
                NodePorts(*[next(free) if wanted else 0 for wanted in (admin, http, dynamodb)])
                for _ in members
            ]
            topology = make_topology(
                members, n, partitions, os.urandom(ENTROPY_BYTES), default_durability=durability
            )
            with kind(topology, folder, engine, node_options, ports, secure) as cluster:
                try:
                    if prepare is not None:
                        prepare(cluster)
                    cluster.start()
                    cluster.wait_until_ready(whole=True)
                except NodeFailed as failure:
                    if failure.exit_code == InUse.exit_code and attempt < ATTEMPTS:
                        # Try again, because another process took one of the chosen ports before the
                        # node could bind it.
                        continue
                    raise
                yield cluster
                return


def start_again(cluster: LocalCluster, nodes: Sequence[NodeProcess]) -> None:
    """Restart stopped or killed nodes, and wait until all running nodes are connected."""
    for attempt in range(1, ATTEMPTS + 1):
        for node in nodes:
            if not node.running:
                node.start()
        try:
            cluster.wait_until_ready()
            return
        except NodeFailed as failure:
            # The node's port may be in use briefly. While the node was stopped, the kernel might
            # have assigned that port to an outgoing connection.
            if failure.exit_code != InUse.exit_code or attempt == ATTEMPTS:
                raise


def _settings(folder: Path, config: Mapping[str, int] | None) -> list[str]:
    if not config:
        return []
    file = folder / "settings.toml"
    file.write_text("".join(f"{name} = {value}\n" for name, value in config.items()))
    return ["--config", str(file)]


class Processes:
    """A cluster of real node processes on this machine, each with an HTTP port.

    Inside the ``with`` block, ``KVORUM_NODES`` is set to their addresses, so that
    ``kvorum.connect()`` and the ``kvorum`` command use them. Nodes are named a, b, c and so on, as
    in a simulated cluster.
    """

    def __init__(self, nodes: int = 3, *, engine: str = "") -> None:
        # A missing package is normal on some systems, but a broken one needs the user's attention.
        if not engine and (problem := package_problem()) and problem.is_installed:
            warnings.warn(substitute_notice(problem), RuntimeWarning, stacklevel=2)
        self._running = running(LocalCluster, nodes, engine or development_engine(), http=True)
        self._nodes_before: str | None = None

    def __enter__(self) -> Self:
        self._cluster = self._running.__enter__()
        self._nodes_before = os.environ.get(NODES_VARIABLE)
        os.environ[NODES_VARIABLE] = ",".join(self.addresses)
        # Django's backends reconnect when the factory changes. The addresses could be the same as
        # in the previous test.
        self._factories_before = dict(kvorum.made_by)
        kvorum.made_by[Client] = partial(kvorum.made_by.get(Client, Client))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        kvorum.made_by.clear()
        kvorum.made_by.update(self._factories_before)
        if self._nodes_before is None:
            del os.environ[NODES_VARIABLE]
        else:
            os.environ[NODES_VARIABLE] = self._nodes_before
        self._running.__exit__(kind, error, trace)

    @property
    def addresses(self) -> list[str]:
        """The native addresses of all nodes, for kvorum's own clients."""
        return self._cluster.addresses

    def address(self, node: str) -> str:
        """Return the native address of a node."""
        return self._node(node).address

    def url(self, node: str = "a") -> str:
        """Return the URL of a node's HTTP API, such as ``http://127.0.0.1:45123``."""
        return f"http://{self._node(node).http}"

    def client(self, node: str = "a", *, timeout_seconds: float = 10.0) -> Client:
        """Return a new client that connects through ``node``."""
        return Client(self.address(node), timeout_seconds=timeout_seconds)

    def kill(self, nodes: str) -> None:
        """Kill nodes with SIGKILL. The data on their disks survives."""
        for node in self._named(nodes):
            node.kill()

    def pause(self, nodes: str) -> None:
        """Freeze nodes with SIGSTOP, as if their machines hung."""
        for node in self._named(nodes):
            node.pause()

    def start(self, nodes: str) -> None:
        """Restart killed nodes and resume paused nodes, then wait until all are ready."""
        named = self._named(nodes)
        for node in named:
            node.resume()
        start_again(self._cluster, named)

    def restart(self, nodes: str) -> None:
        """Stop nodes cleanly, as for an upgrade, and start them again."""
        named = self._named(nodes)
        for node in named:
            node.stop()
        start_again(self._cluster, named)

    @property
    def trace(self) -> str:
        """The last lines of each node's log."""
        nodes = self._cluster.processes.values()
        return "\n".join(f"--- log of {node.name}\n{node.log_tail()}" for node in nodes)

    def _named(self, nodes: str) -> list[NodeProcess]:
        known = self._cluster.processes
        if not nodes or any(name not in known for name in nodes):
            raise ValueError(
                f"{nodes!r} is not a valid selection of nodes: the nodes are {', '.join(known)}"
            )
        return [known[name] for name in nodes]

    def _node(self, node: str) -> NodeProcess:
        (process,) = self._named(node)
        return process
