"""Start local clusters for the benchmarks.

A cluster counts as ready when each node has replicated a put to all of the key's replicas,
so that connection setup is not part of a measurement.
"""

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from string import ascii_lowercase
from typing import Final, NamedTuple

from benchmarks.harness.stalls import showing_stalls
from kvorum.base.retry import ProgressTimeout, work_done
from kvorum.local.child_processes import free_ports
from kvorum.model.cluster.topology import DEFAULT_N, ENTROPY_BYTES, Member, Topology, make_topology
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.wire.client_frames import DEFAULT, put_frame
from kvorum.wire.codec import decode_reply, encode
from kvorum.wire.framing import PUT_OK, REFUSED, UNKNOWN, WELCOME, FrameReader
from kvorum.wire.messages import ROLE_CLIENT, Hello, Welcome

NODES: Final = 3
NAMES: Final = ascii_lowercase  # one letter per node
START_TIMEOUT_SECONDS: Final = 30.0
STOP_TIMEOUT_SECONDS: Final = 20.0
HELLO: Final = encode(Hello(version_min=1, version_max=1, role=ROLE_CLIENT, software="benchmark"))


def local_topology(partitions: int, durability: Durability = Durability.NONE) -> Topology:
    """Return a topology of three nodes on free ports, with the given default durability."""
    members = tuple(
        Member(number, name, "127.0.0.1", port)
        for number, (name, port) in enumerate(zip(NAMES, free_ports(NODES), strict=False), 1)
    )
    return make_topology(
        members, NODES, partitions, os.urandom(ENTROPY_BYTES), default_durability=durability
    )


class ClusterFailed(RuntimeError):
    """A cluster did not start or failed a request. The message includes the available output."""


class Cluster(NamedTuple):
    """The ports and process ids of a running cluster."""

    ports: list[int]
    pids: list[int]
    http_ports: tuple[int, ...] = ()  # empty unless the nodes serve an HTTP API


@contextmanager
def pinned(core: int | None) -> Iterator[None]:
    """Pin child processes that start in this block to ``core``. With None, do not pin them."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, before if core is None else {core})
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


def _wait_for_exit(process: subprocess.Popen[str]) -> None:
    try:
        process.wait(STOP_TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def _node_options(names: Sequence[str], ports: Sequence[int], regions: Sequence[str]) -> list[str]:
    """Return the ``--node`` options of ``kvorum init``, assigning ``regions`` round-robin."""
    options: list[str] = []
    for index, (name, port) in enumerate(zip(names, ports, strict=True)):
        region = regions[index % len(regions)]
        options += ["--node", f"{name}=127.0.0.1:{port}" + (f",region={region}" if region else "")]
    return options


@contextmanager
def kvorum_cluster(
    engine: str,
    core: int | None,
    folder: Path,
    count: int = NODES,
    api: str = "",
    source: Path | None = None,
    under: Sequence[str] = (),
    regions: Sequence[str] = ("",),
    init_options: Sequence[str] = (),
    restart: Cluster | None = None,
) -> Iterator[Cluster]:
    """Run kvorum nodes through the command line, with their data under ``folder``.

    ``api`` is the option of an HTTP API to enable: ``--http`` or ``--dynamodb``. ``source`` is a
    directory with a kvorum package to run instead of the installed one. ``under`` is a command that
    wraps each node, such as valgrind with its options. Nodes are assigned to ``regions``
    round-robin. ``init_options`` are passed to ``kvorum init``. ``restart`` is a stopped cluster
    in the same folder, whose nodes are started again.
    """
    environment = os.environ | ({"PYTHONPATH": str(source)} if source else {})
    free = free_ports(2 * count)
    ports, http_ports = restart.ports if restart else free[:count], tuple(free[count:])
    names = NAMES[:count]
    topology = folder / "topology.json"
    command = [sys.executable, "-m", "kvorum"]
    if restart is None:
        # The default for fewer nodes differs between the releases that are compared.
        init_options = [f"--n={min(count, NODES)}", *init_options]
        subprocess.run(
            [*command, "init", topology, *_node_options(names, ports, regions), *init_options],
            check=True,
            stdout=subprocess.DEVNULL,
            env=environment,
        )
    processes: list[subprocess.Popen[str]] = []
    logs = [folder / f"{name}.log" for name in names]
    try:
        with pinned(core):
            for name, log, http_port in zip(names, logs, http_ports, strict=True):
                arguments: list[str | Path] = ["--name", name, "--topology", topology]
                arguments += ["--engine", engine]
                if engine != "memory":
                    arguments += ["--data", folder / name]
                if api:
                    arguments += [api, f"127.0.0.1:{http_port}"]
                with log.open("w") as file:
                    processes.append(
                        subprocess.Popen(
                            [*under, *command, "serve", *arguments],
                            stdout=file,
                            stderr=subprocess.STDOUT,
                            text=True,
                            env=environment,
                        )
                    )
        try:
            for process, port in zip(processes, ports, strict=True):
                wait_until_ready(process, port, min(count, DEFAULT_N))
        except ClusterFailed as error:
            log_tails = "".join(log.read_text()[-2000:] for log in logs)
            raise ClusterFailed(f"{error}\n{log_tails}") from None
        pids = [process.pid for process in processes]
        with showing_stalls(folder):
            yield Cluster(ports, pids, http_ports if api else ())
    finally:
        for process in processes:
            process.send_signal(signal.SIGTERM)
        for process in processes:
            _wait_for_exit(process)


def wait_until_ready(process: subprocess.Popen[str], port: int, count: int = NODES) -> None:
    """Wait until the node at ``port`` has replicated a put to ``count`` nodes."""
    patience = ProgressTimeout(START_TIMEOUT_SECONDS)
    problem = "no response"
    while process.poll() is None and not patience.is_over((problem, work_done(process.pid))):
        try:
            with closing(socket.create_connection(("127.0.0.1", port), timeout=2)) as connection:
                problem = _try_put(connection, count)
        except OSError as error:
            problem = str(error)
        if not problem:
            return
        time.sleep(0.05)
    raise ClusterFailed(f"the node on port {port} did not become ready: {problem}")


def clock_offset_us(port: int) -> int:
    """Return how far the clock by which a node dates puts is ahead of ``time.monotonic``."""
    with socket.create_connection(("127.0.0.1", port), START_TIMEOUT_SECONDS) as connection:
        reply = decode_reply(_request(connection, FrameReader(1 << 20), HELLO)[0])
    if not isinstance(reply, Welcome):
        raise ClusterFailed(f"the node on port {port} refused the connection: {reply}")
    return reply.steady - time.monotonic_ns() // 1000


def _try_put(connection: socket.socket, count: int) -> str:
    """Put one record with ``w=count``. Return an error message, or an empty string on success."""
    reader = FrameReader(1 << 20)
    payloads = _request(connection, reader, HELLO)
    if payloads[0][0] != WELCOME:
        return f"unexpected response to Hello: {payloads[0]!r}"
    wall = time.time_ns() // 1000
    put = put_frame(
        0,
        0,
        DEFAULT_TABLE_ID,
        b"ready",
        b"",
        b"",
        b"",
        b"",
        os.urandom(8),
        1,
        wall,
        1,
        count,
        0,
        DEFAULT,
        0,
    )
    response = _request(connection, reader, put)[0]
    if response[0] == PUT_OK:
        return ""
    if response[0] in (REFUSED, UNKNOWN):
        return response[8:].decode(errors="replace")
    return f"unexpected response to a put: {response!r}"


def _request(connection: socket.socket, reader: FrameReader, frame: bytes) -> list[bytes]:
    connection.sendall(frame)
    payloads: list[bytes] = []
    while not payloads:
        data = connection.recv(65536)
        if not data:
            raise ConnectionResetError("the node closed the connection")
        payloads = reader.feed(data)
    return payloads
