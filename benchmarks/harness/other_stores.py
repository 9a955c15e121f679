"""Start Redis, etcd and Cassandra for the ``peers`` benchmark, and encode requests for them.

A store that is not installed is reported as not measured. The functions below list the settings of
each store that differ from its defaults.
"""

import os
import shutil
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from hashlib import md5
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.harness.clusters import NODES, START_TIMEOUT_SECONDS, Cluster, ClusterFailed, pinned
from kvorum.local.child_processes import free_ports

KEY: Final = b"k000000000000000"  # placeholder that the load generator replaces with each key
# names a directory with cassandra-all and its dependencies
CASSANDRA_JARS: Final = "CASSANDRA_JARS"
CASSANDRA_START_TIMEOUT_SECONDS: Final = 300.0


class NotInstalled(Exception):
    """A store is not installed. The message says how to install it."""


class Store(NamedTuple):
    """How to start a store, and the frames that ``peerload.c`` sends to it."""

    start: Callable[[int, Path], AbstractContextManager[Cluster]]
    framing: str
    hello: bytes
    put: Callable[[bytes], bytes]  # builds the put frame for a value
    get: bytes
    needs_warm_up: bool = False  # The store has a just-in-time compiler.


@contextmanager
def started(
    core: int | None,
    commands: Sequence[Sequence[object]],
    folder: Path,
    environment: dict[str, str] | None = None,
) -> Iterator[list[int]]:
    """Run server processes until the end of the block, and yield their process ids."""
    running: list[subprocess.Popen[bytes]] = []
    try:
        with pinned(core):
            for number, command in enumerate(commands):
                with (folder / f"{number}.log").open("w") as log:
                    running.append(
                        subprocess.Popen(
                            [str(part) for part in command],
                            stdout=log,
                            stderr=log,
                            cwd=folder,
                            env=os.environ | (environment or {}),
                        )
                    )
        yield [process.pid for process in running]
    finally:
        for process in running:
            process.terminate()
        for process in running:
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()


def _program(name: str, package: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise NotInstalled(f"{name} is not on the PATH (on Debian: package {package})")
    return path


def wait_until(
    ready: Callable[[], bool], name: str, timeout_seconds: float = START_TIMEOUT_SECONDS
) -> None:
    deadline = time.monotonic() + timeout_seconds
    while True:
        try:
            if ready():
                return
        except OSError:
            pass
        if time.monotonic() > deadline:
            raise ClusterFailed(f"{name} did not become ready within {timeout_seconds:.0f} s")
        time.sleep(0.2)


# Redis: a primary, optionally with replicas and an append-only file.


@contextmanager
def redis_servers(
    core: int | None, folder: Path, replicas: int, syncs: str = "", settings: Sequence[str] = ()
) -> Iterator[Cluster]:
    """Run Redis. ``syncs`` is its ``appendfsync`` policy, or empty for no append-only file."""
    server = _program("redis-server", "redis-server")
    ports = free_ports(1 + replicas)
    commands: list[list[object]] = []
    for port in ports:
        data_folder = folder / str(port)
        data_folder.mkdir()
        options: list[object] = [
            server,
            "--port",
            port,
            "--bind",
            "127.0.0.1",
            "--dir",
            data_folder,
        ]
        options += ["--save", "", *settings]
        if syncs:
            options += ["--appendonly", "yes", "--appendfsync", syncs]
        options += ["--repl-diskless-sync-delay", 0]
        if commands:
            options += ["--replicaof", f"127.0.0.1 {ports[0]}"]
        commands.append(options)

    def has_replicas() -> bool:
        with socket.create_connection(("127.0.0.1", ports[0]), timeout=5) as connection:
            connection.sendall(b"WAIT %d 1000\r\n" % replicas)
            return connection.recv(100) == b":%d\r\n" % replicas

    with started(core, commands, folder) as pids:
        wait_until(has_replicas, "Redis")
        yield Cluster(ports[:1], pids)


def redis_command(*parts: bytes) -> bytes:
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts)


def _redis_put(value: bytes, waits: bool) -> bytes:
    wait = redis_command(b"WAIT", b"1", b"0") if waits else b""
    return redis_command(b"SET", KEY, value) + wait


# etcd: prepared gRPC frames, in which only the stream id changes between requests.


@contextmanager
def _etcd(core: int, folder: Path) -> Iterator[Cluster]:
    server = _program("etcd", "etcd-server")
    ports = free_ports(2 * NODES)
    clients, peers = ports[:NODES], ports[NODES:]
    members = ",".join(f"n{index}=http://127.0.0.1:{port}" for index, port in enumerate(peers))
    commands = []
    for index, (client, peer) in enumerate(zip(clients, peers, strict=True)):
        urls = [f"http://127.0.0.1:{client}", f"http://127.0.0.1:{peer}"]
        commands.append(
            [
                server,
                "--name",
                f"n{index}",
                "--data-dir",
                folder / f"n{index}",
                "--listen-client-urls",
                urls[0],
                "--advertise-client-urls",
                urls[0],
                "--listen-peer-urls",
                urls[1],
                "--initial-advertise-peer-urls",
                urls[1],
                "--initial-cluster",
                members,
                "--logger",
                "zap",
            ]
        )

    def is_healthy() -> bool:
        for port in clients:
            with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
                connection.sendall(b"GET /health HTTP/1.0\r\n\r\n")
                response = b""
                while data := connection.recv(4096):
                    response += data
            if b'"health":"true"' not in response:
                return False
        return True

    with started(core, commands, folder) as pids:
        wait_until(is_healthy, "etcd")
        yield Cluster(clients, pids)


def _http2(kind: int, flags: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags, 0, 0, 0, 0]) + payload


def _grpc(method: bytes, message: bytes) -> bytes:
    """Encode a gRPC call. Its headers bypass HPACK's dynamic table, so the frame can be reused."""
    named = [(b"\x04", b"/etcdserverpb.KV/" + method), (b"\x01", b"localhost")]
    named += [(b"\x0f\x10", b"application/grpc"), (b"\x00\x02te", b"trailers")]
    headers = b"\x83\x86" + b"".join(name + bytes([len(text)]) + text for name, text in named)
    data = b"\0" + len(message).to_bytes(4) + message
    return _http2(1, 4, headers) + _http2(0, 1, data)


def _field(number: int, content: bytes) -> bytes:
    """Encode a length-delimited protobuf field."""
    length, size = len(content), b""
    while length > 127:
        size += bytes([length & 127 | 128])
        length >>= 7
    return bytes([number << 3 | 2]) + size + bytes([length]) + content


# the maximum, so that the load generator never has to send a window update
WINDOW: Final = 2**31 - 1
ETCD_HELLO: Final = (
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    + _http2(4, 0, struct.pack(">HI", 4, WINDOW))
    + _http2(8, 0, struct.pack(">I", WINDOW - 65535))
)


# Cassandra: its binary protocol, with prepared statements at QUORUM.

QUORUM: Final = 4
INSERT: Final = "INSERT INTO bench.kv (k, v) VALUES (?, ?)"
SELECT: Final = "SELECT v FROM bench.kv WHERE k = ?"
OPENED_PACKAGES: Final = (
    "java.base/java.io", "java.base/java.lang", "java.base/java.lang.module", "java.base/java.net",
    "java.base/java.nio", "java.base/java.util", "java.base/java.util.concurrent",
    "java.base/java.util.concurrent.atomic", "java.base/jdk.internal.loader",
    "java.base/jdk.internal.math", "java.base/jdk.internal.misc", "java.base/jdk.internal.module",
    "java.base/jdk.internal.ref", "java.base/jdk.internal.reflect",
    "java.base/jdk.internal.util.jar", "java.base/sun.nio.ch",
    "jdk.management/com.sun.management.internal",
)  # fmt: skip
SETTINGS: Final = """
cluster_name: bench
num_tokens: 16
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
commitlog_sync: periodic
commitlog_sync_period: 10000ms
memtable_allocation_type: heap_buffers
listen_address: 127.0.0.1
rpc_address: 127.0.0.1
start_native_transport: true
# The cluster is empty, so a new node has nothing to stream.
auto_bootstrap: false
concurrent_reads: 32
concurrent_writes: 32
# Until the JVM has compiled the code, requests can take longer than the default timeouts.
read_request_timeout: 60s
write_request_timeout: 60s
native_transport_timeout: 60s
data_file_directories: [{folder}/data]
commitlog_directory: {folder}/log
saved_caches_directory: {folder}/caches
hints_directory: {folder}/hints
cdc_raw_directory: {folder}/cdc
storage_port: {storage}
native_transport_port: {native}
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters: [{{seeds: "127.0.0.1:{seed}"}}]
"""

LOGGING: Final = """<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%date %level %msg%n</pattern></encoder>
  </appender>
  <root level="INFO"><appender-ref ref="out"/></root>
</configuration>
"""


@contextmanager
def _cassandra(core: int, folder: Path) -> Iterator[Cluster]:
    java, jars = shutil.which("java"), os.environ.get(CASSANDRA_JARS, "")
    if java is None or not list(Path(jars or "-").glob("cassandra-all-*.jar")):
        raise NotInstalled(
            f"Cassandra needs java on the PATH, and {CASSANDRA_JARS} must name the output of"
            " mvn dependency:copy-dependencies for org.apache.cassandra:cassandra-all"
        )
    ports = free_ports(2 * NODES)
    native, storage = ports[:NODES], ports[NODES:]
    agent = next(Path(jars).glob("jamm-*.jar"))
    with _joined_one_by_one(
        core,
        folder,
        native,
        storage,
        [
            java,
            "-Xms2g",
            "-Xmx2g",
            "-XX:+UseG1GC",
            f"-javaagent:{agent}",
            *(
                f"--add-{how}={name}=ALL-UNNAMED"
                for name in OPENED_PACKAGES
                for how in ("opens", "exports")
            ),
            "-cp",
            f"{jars}/*",
        ],
    ) as pids:
        _cql(
            native[0],
            "CREATE KEYSPACE bench WITH replication = "
            "{'class': 'SimpleStrategy', 'replication_factor': 3}",
        )
        _cql(native[0], "CREATE TABLE bench.kv (k text PRIMARY KEY, v blob)")
        for port in native:
            for text in (INSERT, SELECT):
                wait_until(partial(_is_prepared, port, text), "Cassandra's table")
        yield Cluster(native, pids)


@contextmanager
def _joined_one_by_one(
    core: int, folder: Path, native: list[int], storage: list[int], java: list[str]
) -> Iterator[list[int]]:
    """Start the nodes one after the other, because Cassandra allows only one join at a time."""
    pids: list[int] = []
    with ExitStack() as stack:
        for index in range(NODES):
            node_folder = folder / f"n{index}"
            node_folder.mkdir()
            text = SETTINGS.format(
                folder=node_folder, storage=storage[index], native=native[index], seed=storage[0]
            )
            (node_folder / "cassandra.yaml").write_text(text)
            (node_folder / "logback.xml").write_text(LOGGING)
            command = [
                *java,
                f"-Dcassandra.config=file://{node_folder}/cassandra.yaml",
                f"-Dcassandra.storagedir={node_folder}",
                f"-Dcassandra.logdir={node_folder}",
                f"-Dlogback.configurationFile={node_folder}/logback.xml",
                "-Dcassandra-foreground=yes",
                "-Dcassandra.ring_delay_ms=5000",
                "-Dcassandra.skip_wait_for_gossip_to_settle=0",
                "org.apache.cassandra.service.CassandraDaemon",
            ]
            pids += stack.enter_context(started(core, [command], node_folder))
            wait_until(
                partial(_serves, native[index]), "Cassandra", CASSANDRA_START_TIMEOUT_SECONDS
            )
        yield pids


def _cql_frame(opcode: int, body: bytes) -> bytes:
    return struct.pack(">BBHBI", 4, 0, 0, opcode, len(body)) + body


CQL_HELLO: Final = _cql_frame(1, b"\0\1\0\x0bCQL_VERSION\0\x053.0.0")


def _cql_request(port: int, frame: bytes) -> tuple[int, bytes]:
    """Send one frame after the handshake, and return the opcode and body of the response."""
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        for sent in (CQL_HELLO, frame):
            connection.sendall(sent)
            head = connection.recv(9, socket.MSG_WAITALL)
            body = connection.recv(int.from_bytes(head[5:]), socket.MSG_WAITALL)
    return head[4], body


def _cql(port: int, text: str) -> None:
    kind, body = _cql_request(
        port, _cql_frame(7, struct.pack(">I", len(text)) + text.encode() + struct.pack(">HB", 1, 0))
    )
    if kind != 8:
        raise ClusterFailed(f"Cassandra refused {text}: {body!r}")


def _serves(port: int) -> bool:
    return _cql_request(port, _cql_frame(5, b""))[0] == 6


def _is_prepared(port: int, text: str) -> bool:
    kind, body = _cql_request(port, _cql_frame(9, struct.pack(">I", len(text)) + text.encode()))
    return kind == 8 and body[6:22] == md5(text.encode()).digest()


def _execute(text: str, *values: bytes) -> bytes:
    """Encode the execution of a prepared statement, whose id is the MD5 hash of its text."""
    body = struct.pack(">H", 16) + md5(text.encode()).digest()
    body += struct.pack(">HBH", QUORUM, 3, len(values))
    return _cql_frame(
        10, body + b"".join(struct.pack(">I", len(value)) + value for value in values)
    )


STORES: Final = {
    "Redis, 2 replicas, WAIT 1": Store(
        partial(redis_servers, replicas=NODES - 1), "lines", b"",
        partial(_redis_put, waits=True), redis_command(b"GET", KEY),
    ),
    "Redis, 2 replicas, AOF": Store(
        partial(redis_servers, replicas=NODES - 1, syncs="everysec"), "lines", b"",
        partial(_redis_put, waits=True), redis_command(b"GET", KEY),
    ),
    "Redis, 2 replicas, AOF synced": Store(
        partial(redis_servers, replicas=NODES - 1, syncs="always"), "lines", b"",
        partial(_redis_put, waits=True), redis_command(b"GET", KEY),
    ),
    "Redis alone": Store(
        partial(redis_servers, replicas=0), "line", b"",
        partial(_redis_put, waits=False), redis_command(b"GET", KEY),
    ),
    "etcd": Store(
        _etcd, "http2", ETCD_HELLO,
        lambda value: _grpc(b"Put", _field(1, KEY) + _field(2, value)),
        _grpc(b"Range", _field(1, KEY)),
    ),
    "Cassandra, QUORUM": Store(
        _cassandra, "cql", CQL_HELLO,
        lambda value: _execute(INSERT, KEY, value), _execute(SELECT, KEY), needs_warm_up=True,
    ),
}  # fmt: skip
