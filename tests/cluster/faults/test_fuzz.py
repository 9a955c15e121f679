"""Fuzzes the native protocol and the HTTP ports of real nodes.

Malformed frames come from clients, from members, and in response to the nodes' own connections.
HTTP requests are corrupted, truncated, spliced or random. No node may crash, hang, respond with
status 500, lose another client's write, leak memory, or execute a smuggled request.

The input is the same in every run. Set ``KVORUM_FUZZ_SEED`` for different input, and
``KVORUM_FUZZ_ROUNDS`` for more.
"""

import http.client
import os
import re
import socket
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import count
from random import Random

import pytest

import kvorum
from kvorum.client.net.addresses import Address
from kvorum.client.sync_client import Client
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology
from kvorum.model.key_hashing import engine_key
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.wire.batch_client import Link
from kvorum.wire.codec import encode
from kvorum.wire.messages import (
    ROLE_CLIENT,
    ROLE_CONTROL,
    ROLE_DATA,
    ROLE_FORWARD,
    ROLE_LARGE,
    Welcome,
)
from tests.golden.samples import RECORDS, samples
from tests.support.fakes.announcements import announce_all
from tests.support.fakes.fake_node import FakeNode
from tests.support.fakes.http_node import request
from tests.support.fakes.recording import RecordingHandler
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.processes.raw_client import START, RawClient, client_hello, member_hello
from tests.support.processes.resource_usage import resident_bytes
from tests.support.waiting import Stopwatch, wait_for

SEED = int(os.environ.get("KVORUM_FUZZ_SEED", "20260401"))
ROUNDS = int(os.environ.get("KVORUM_FUZZ_ROUNDS", "200"))
MEMORY_GROWTH_BYTES_MAX = 64 << 20
GOOD_CLIENT_SECONDS = 2.0
STATUS = re.compile(rb"^HTTP/1\.1 (\d{3}) ", re.MULTILINE)
HEAD = b"Host: localhost\r\n"
# Headers that try to smuggle a second request in the body of the first. %d is the body's length.
SMUGGLING = (
    b"Content-Length: %d\r\n", b"Content-Length:%d\r\n", b"content-length: 0%d\r\n",
    b"Content-Length: %d\r\nTransfer-Encoding: chunked\r\n",
    b"Transfer-Encoding: chunked\r\nContent-Length: %d\r\n",
    b"Content-Length: %d\r\nTransfer-Encoding: identity\r\n",
    b"Content-Length: %d\r\nTransfer-Encoding : chunked\r\n",
    b"Content-Length: %d\r\nTransfer-Encoding:\tchunked\r\n",
    b"Content-Length: %d\r\nTransfer-Encoding: x\r\n chunked\r\n",
    b"Content-Length: %d\r\nX: y\rTransfer-Encoding: chunked\r\n",
    b"Content-Length: %d\r\nX: y\nTransfer-Encoding: chunked\r\n",
    b"Content-Length: %d\r\nContent-Length: 0\r\n",
    b"Content-Length: %d\r\nConnection: Content-Length\r\n",
)  # fmt: skip

PIECES = [
    b"\r\n", b"\n", b"\r", b"\0", b" ", b"\t", b":", b"%", b"%2", b"%zz", b"/", b"//", b"/../",
    b"?", b"#", b"&", b"=", b"HTTP/1.1", b"HTTP/2.0", b"Content-Length: 0\r\n",
    b"Content-Length: 5\r\n", b"Content-Length: 18446744073709551616\r\n",
    b"Transfer-Encoding: chunked\r\n", b"Transfer-Encoding: identity\r\n", b" folded\r\n",
    b"Connection: close\r\n", b"Upgrade: h2c\r\nConnection: upgrade\r\n", b"Expect: x\r\n",
    b"Host: evil.example\r\n", b"0\r\n\r\n", b"ffffffffffffffff\r\n", b"1;x=y\r\n", b"-1\r\n",
    b"\xff\xfe", b"\xe2\x80\xa8", b"A" * 300, b"X: " + b"y" * 3000 + b"\r\n", b"[" * 500, b"{}",
    b'"\\ud800"', b"1e999", b"Accept-Encoding: gzip;q=\r\n", b"If-None-Match: \r\n",
]  # fmt: skip
AFTERWARDS_SECONDS = 1.0  # Time limit for one update after the fuzzing.
WARM = {f"warm-{number}": b"v" * 1000 for number in range(2000)}
_numbers = count(1)
# Nodes trust the well-formed messages of members, and some sample frames say that the replicas of
# this partition are stale. An impostor can therefore make the nodes set its records aside.
SAMPLE_PARTITION = 3
ABSENT = "d"  # A member of the topology that is stopped, so that the fuzzer can impersonate it.
CONFIG = {"reconnect_last_ms": 200, "http_request_timeout_ms": 1_000, "http_idle_timeout_ms": 5_000}

ALLOWED = {
    100, 200, 201, 204, 300, 304, 400, 403, 404, 405, 408, 409, 411, 413, 414, 415, 417, 421, 431,
    501, 503, 504, 505,
}  # fmt: skip
KEY = "/tables/default/keys/k"
JSON = {"Content_Type": "application/json"}
CORPUS = [
    request("GET", "/"),
    request("GET", "/openapi.json", Accept_Encoding="gzip"),
    request("GET", "/tables"),
    request("GET", "/tables/default/keys/a%2Fb/c?r=2&timeout_ms=500"),
    request("HEAD", KEY, If_None_Match='W/"a", *'),
    request("GET", KEY, Accept="application/json;q=0.5"),
    request("GET", "/tables/default/keys?prefix=a&limit=10"),
    b"GET /tables/default/keys?after=AAAA HTTP/1.0\r\n\r\n",
    request("PUT", KEY, b"value"),
    request("PUT", f"{KEY}?w=1&ttl_seconds=9", Transfer_Encoding="chunked")
    + b"3\r\nabc\r\n0\r\n\r\n",
    request("PUT", KEY, b"v", X_Kvorum_Context="AQABAAEAAABfoa33ToFwNQAAAAAtc014"),
    request("PUT", KEY, b"v", X_Kvorum_Put_Id="1767225600000-8f14e45fceea167a5a36dedd4bea2543"),
    request("PUT", KEY, b"v", Expect="100-continue"),
    request("DELETE", KEY, If_Match="*"),
    request("DELETE", f"{KEY}?durability=none"),
    request("PUT", "/tables/fuzz", b'{"w":1}', **JSON),
    request("PATCH", "/tables/fuzz", b'{"r":1}', **JSON),
    request("DELETE", "/tables/fuzz"),
    request("POST", "/tables/default/batch", b'{"requests":[{"op":"get","key":"a"}]}', **JSON),
    request("OPTIONS", "*", Connection="close"),
]
ADMIN_CORPUS = [
    *(
        request("GET", path)
        for path in (
            "/", "/health", "/metrics", "/openapi.json", "/api/status", "/api/overview",
            "/api/events?after=3", "/api/key?table=default&key=ff&encoding=hex",
            "/api/explain?key=k", "/../etc/passwd", "http://localhost/health",
        )
    ),
    request("POST", "/api/key", b'{"table": "default", "key": "k", "value": "x"}', **JSON),
    request("POST", "/api/key", Origin="http://localhost", Transfer_Encoding="chunked", **JSON)
    + b"1\r\n{\r\nzz\r\n",
]  # fmt: skip


@contextmanager
def good_client(once: Callable[[], None], is_timed: bool) -> Iterator[None]:
    """Call ``once`` repeatedly in a thread, and assert that every call succeeds."""
    over = threading.Event()
    failures: list[str] = []

    def work() -> None:
        while not over.is_set():
            watch = Stopwatch()
            try:
                once()
            except Exception as error:
                # An exception in a thread would otherwise go unnoticed.
                failures.append(repr(error))
            if is_timed and watch.is_past(GOOD_CLIENT_SECONDS):
                failures.append(f"it took {watch.seconds():.2f} s")
            over.wait(0.01)

    thread = threading.Thread(target=work, name="good-client")
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
    assert not failures, failures[:5]


@contextmanager
def expect_no_crash_or_leak(cluster: RunningCluster) -> Iterator[None]:
    """Assert afterwards that no node has crashed, logged a traceback or leaked memory."""
    nodes = {name: node for name, node in cluster.processes.items() if node.running}
    before = {name: resident_bytes(node.pid) for name, node in nodes.items()}
    log_lengths = {name: len(node.log.read_text()) for name, node in nodes.items()}
    yield
    for name, node in nodes.items():
        assert node.running, f"node {name} died: {node.exit_code}"
        grown = resident_bytes(node.pid) - before[name]
        assert grown < MEMORY_GROWTH_BYTES_MAX, f"node {name} has {grown} bytes more than before"
        new = node.log.read_text()[log_lengths[name] :]
        assert "Traceback" not in new, f"node {name} met what it did not expect: {new[-3000:]}"


def cluster_with_an_absent_member(**settings: int) -> Iterator[RunningCluster]:
    with running_cluster(4, ON_DISK, CONFIG | settings, http=True, admin=True) as cluster:
        cluster.processes[ABSENT].stop()
        with cluster.connect() as client:
            client.table("default").put_many(WARM.items())
        yield cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    yield from cluster_with_an_absent_member()


@pytest.fixture
def patient_cluster() -> Iterator[RunningCluster]:
    """Provide a cluster on which a request in many small pieces does not time out."""
    yield from cluster_with_an_absent_member(http_request_timeout_ms=30_000)


@pytest.fixture(scope="module")
def impostor_cluster() -> Iterator[RunningCluster]:
    """Provide a separate cluster for fuzzing as a member, because nodes may spread
    accepted input.
    """
    yield from cluster_with_an_absent_member()


class FrameGarbler:
    """Generates corrupted and random frames of the native protocol."""

    def __init__(self, random: Random, topology: Topology) -> None:
        self.random = random
        self.corpus = [
            body
            for name, body in samples().items()
            if name.startswith(("message/", "request/", "link/"))
        ]
        self.corpus += _real_batches(topology)

    def frame(self) -> bytes:
        random = self.random
        frame = bytearray(random.choice(self.corpus))
        kind = random.randrange(10)
        if kind == 0:
            return bytes(frame)  # A valid frame, which is probably unexpected on this connection.
        if kind == 1:
            return random.randbytes(random.randrange(1, 200))
        if kind == 2:
            return len(frame[5:]).to_bytes(4, "little") + random.randbytes(len(frame) - 4)
        if kind == 3:
            return random.choice((0, 1, 1 << 16, 1 << 24, 1 << 27, (1 << 32) - 1)).to_bytes(
                4, "little"
            ) + bytes(frame[4:])
        if kind == 4:
            cut = frame[4 : random.randrange(5, len(frame) + 1)]
            return len(cut).to_bytes(4, "little") + bytes(cut)
        if kind == 5:
            frame += random.randbytes(random.randrange(1, 50))
            return (len(frame) - 4).to_bytes(4, "little") + bytes(frame[4:])
        if kind == 6:
            return bytes(frame[: random.randrange(1, len(frame))])  # An incomplete frame.
        for _ in range(random.choice((1, 1, 2, 8))):
            position = random.randrange(4, len(frame))
            if random.random() < 0.5:
                frame[position] ^= 1 << random.randrange(8)
            else:
                frame[position] = random.choice((0, 1, 2, 127, 128, 254, 255))
        return bytes(frame)

    def frames(self) -> bytes:
        return b"".join(self.frame() for _ in range(self.random.randrange(1, 12)))


def _real_batches(topology: Topology) -> list[bytes]:
    """Return valid batches that put and get every kind of record under a few keys."""
    batches = []
    for table in (b"default\0", b"table id"):
        link = Link(2, [], {}, 1 << 20, 1 << 20)
        link.open(0)
        for number in range(3):
            name = b"fuzzed %d" % number
            key = engine_key(topology.hash_key, table, name, b"")
            for record in RECORDS.values():
                link.put(
                    key, encode_stored_record(NO_LOCAL_DOT, name, record), 1, 0, RecordingHandler()
                )
                link.get(key, 1, 0, RecordingHandler())
                batches += link.take_frames(0)
        for record in RECORDS.values():
            link.put(
                key, encode_stored_record(NO_LOCAL_DOT, name, record), 1, 0, RecordingHandler()
            )
        batches += link.take_frames(0)
    return batches


@contextmanager
def expect_healthy_cluster(
    cluster: RunningCluster, is_timed: bool, has_impostor: bool = False
) -> Iterator[None]:
    """Assert that the nodes serve well-behaved clients during and after the block,
    without leaks.
    """
    # Skip the absent member, because an impostor at its address may also send garbage to clients.
    addresses = [node.address for name, node in cluster.processes.items() if name != ABSENT]
    address = address_of(cluster, "a")
    connection = http.client.HTTPConnection(address.host, address.port, timeout=10)
    ring = Ring(cluster.topology)

    def new_key() -> str:
        while True:
            key = f"good-{next(_numbers)}"
            stored = engine_key(ring.hash_key, b"default\0", key.encode(), b"")
            if not has_impostor or ring.partition_of_engine_key(stored) != SAMPLE_PARTITION:
                return key

    afterwards = new_key()
    with (
        expect_no_crash_or_leak(cluster),
        closing(connection),
        Client(addresses, only_given=True) as client,
        good_client(partial(put_and_get, client, new_key), is_timed),
        good_client(
            partial(put_and_get_over_http, connection, new_key, 2 if has_impostor else 0), is_timed
        ),
    ):
        yield
    for node_address in addresses:
        with Client(node_address, only_given=True) as client:
            watch = Stopwatch()
            client.table("default").update(afterwards, lambda values: b"still here")
            if is_timed:
                assert watch.seconds() < AFTERWARDS_SECONDS


def put_and_get(client: kvorum.Client, new_key: Callable[[], str]) -> None:
    key = new_key()
    table = client.table("default")
    # Retry, because a node may have forwarded the put to the impostor.
    table.put(key, key.encode(), retry=True)
    assert table.get(key).value == key.encode(), f"{key} is not there"


def put_and_get_over_http(
    connection: http.client.HTTPConnection, new_key: Callable[[], str], unknown_max: int
) -> None:
    """Put and get a key. Up to ``unknown_max`` puts in a row may time out because
    of the impostor.
    """
    path = f"/tables/default/keys/{new_key()}"
    for method, body in (("PUT", path.encode()), ("GET", None)):
        connection.request(method, path, body)
        with connection.getresponse() as response:
            content = response.read()
        if body and response.status == 504 and unknown_max:
            put_and_get_over_http(connection, new_key, unknown_max - 1)
            return
        assert response.status in (200, 204), f"{method} {path}: {content[:1000]!r}"
        assert body is not None or content == path.encode(), (path, content[:200])


def address_of(cluster: RunningCluster, name: str, port: str = "http") -> Address:
    address: Address | None = getattr(cluster.processes[name], port)
    assert address is not None
    return address


def advance_handshake(
    cluster: RunningCluster, raw_client: RawClient, role: str, target: int
) -> None:
    if role == ROLE_CLIENT:
        response = raw_client.greet(client_hello())
    else:
        absent = cluster.processes[ABSENT].member.id
        response = raw_client.greet(member_hello(cluster.topology, absent, target, role))
    assert isinstance(response, Welcome), response


@pytest.mark.parametrize(
    "role", ["", ROLE_CLIENT, ROLE_DATA, ROLE_LARGE, ROLE_CONTROL, ROLE_FORWARD]
)
def test_malformed_frames_do_not_affect_nodes_or_other_clients(
    cluster: RunningCluster, impostor_cluster: RunningCluster, role: str, is_timed: bool
) -> None:
    """With a role, the frames follow a valid handshake. Some connections stay open
    until the end.
    """
    if role not in ("", ROLE_CLIENT):
        cluster = impostor_cluster
    random = Random(f"{SEED} {role}")
    garbler = FrameGarbler(random, cluster.topology)
    targets = [node.member for name, node in cluster.processes.items() if name != ABSENT]
    left_open: list[RawClient] = []
    with expect_healthy_cluster(cluster, is_timed, cluster is impostor_cluster):
        for _ in range(ROUNDS):
            target = random.choice(targets)
            raw_client = RawClient(target.address)
            if role:
                advance_handshake(cluster, raw_client, role, target.id)
            raw_client.send(garbler.frames())
            if random.random() < 0.3:
                raw_client.send(garbler.frames())
            if random.random() < 0.2 and len(left_open) < 40:
                left_open.append(raw_client)
            else:
                raw_client.close()
        for raw_client in left_open:
            raw_client.close()
    with cluster.connect() as client:
        assert all(client.status(name).counters["bad_frames"] > 0 for name in "abc")


class ImpostorMember(FakeNode):
    """Impersonates the absent member, and responds to every connection with malformed frames."""

    def __init__(self, cluster: RunningCluster, garbler: FrameGarbler) -> None:
        member = cluster.processes[ABSENT].member
        cluster_id = cluster.topology.cluster_id
        self._garbler = garbler
        self._welcome = encode(
            announce_all(Welcome(1, cluster_id, member.id, member.name, START, 0))
        )
        self.answered = 0
        super().__init__(member.host, member.port)

    def serve(self, connection: socket.socket) -> None:
        with connection, suppress(OSError):
            connection.settimeout(1.0)
            connection.recv(1 << 14)
            if self._garbler.random.random() < 0.8:
                connection.sendall(self._welcome)
                if self._garbler.random.random() < 0.5:
                    connection.settimeout(0.1)
                    with suppress(TimeoutError):
                        connection.recv(1 << 14)  # A table update, a ping or a batch.
            connection.sendall(self._garbler.frames())
            self.answered += 1


def test_malformed_responses_from_a_member_do_not_affect_other_nodes(
    impostor_cluster: RunningCluster, is_timed: bool
) -> None:
    garbler = FrameGarbler(Random(f"{SEED} answers"), impostor_cluster.topology)
    with (
        expect_healthy_cluster(impostor_cluster, is_timed, has_impostor=True),
        ImpostorMember(impostor_cluster, garbler) as member,
    ):
        watch = Stopwatch()
        while member.connections < ROUNDS // 6 and not watch.is_past(8.0):
            time.sleep(0.05)
        if not is_timed:
            wait_for("connections to the impostor", lambda: member.answered > 10)
    assert member.answered > 10


# Fuzzing of the HTTP ports.


class RequestGarbler:
    """Generates corrupted and random HTTP requests."""

    def __init__(self, random: Random, corpus: Sequence[bytes]) -> None:
        self.random = random
        self.corpus = corpus

    def request(self) -> bytes:
        random = self.random
        request = bytearray(random.choice(self.corpus))
        kind = random.randrange(8)
        if kind == 0:
            return bytes(request)
        if kind == 1:
            return random.randbytes(random.randrange(1, 300))
        if kind == 2:
            return bytes(request[: random.randrange(1, len(request))])
        if kind == 3:
            other = random.choice(self.corpus)
            cut = random.randrange(1, len(request))
            return bytes(request[:cut]) + other[random.randrange(len(other)) :]
        if kind == 4:
            lines = bytes(request).split(b"\r\n")
            lines.insert(random.randrange(len(lines)), random.choice(lines))
            return b"\r\n".join(lines)
        for _ in range(random.choice((1, 1, 2, 5))):
            position = random.randrange(len(request) + 1)
            if random.random() < 0.6:
                request[position:position] = random.choice(PIECES)
            elif position < len(request):
                request[position] = random.randrange(256)
        return bytes(request)

    def requests(self) -> bytes:
        return b"".join(self.request() for _ in range(self.random.choice((1, 1, 2, 6))))


def read_responses(connection: socket.socket, wait_seconds: float = 0.02) -> bytes:
    """Return the data that the node sends until it pauses for 20 ms, if it begins in time."""
    data = b""
    connection.settimeout(wait_seconds)
    with suppress(OSError):
        while chunk := connection.recv(1 << 16):
            data += chunk
            connection.settimeout(0.02)
    return data


def check_responses(received: bytes, sent: bytes, allowed: Collection[int]) -> None:
    statuses = {int(status) for status in STATUS.findall(received)}
    assert statuses <= set(allowed), (
        f"{sorted(statuses.difference(allowed))} to {sent!r}: {received[:2000]!r}"
    )
    assert not received or received.startswith(b"HTTP/1.1 "), received[:200]


def send_garbage(
    address: Address, random: Random, corpus: Sequence[bytes], allowed: set[int]
) -> None:
    """Send malformed requests on ``ROUNDS`` connections, and leave some of them
    open until the end.
    """
    garbler = RequestGarbler(random, corpus)
    left_open: list[socket.socket] = []
    response_count = 0
    for number in range(ROUNDS):
        connection = socket.create_connection((address.host, address.port), timeout=10)
        sent = b""
        with suppress(BrokenPipeError, ConnectionResetError):
            for _ in range(random.choice((1, 1, 3))):
                data = garbler.requests()
                sent += data
                if random.random() < 0.2:
                    cut = random.randrange(len(data))
                    connection.sendall(data[:cut])
                    connection.sendall(data[cut:])
                else:
                    connection.sendall(data)
            # Wait longer while there are few responses, because the machine may be slow.
            received = read_responses(connection, 0.5 if response_count < 0.4 * number else 0.02)
            response_count += bool(received)
            check_responses(received, sent, allowed)
        if random.random() < 0.1 and len(left_open) < 40:
            left_open.append(connection)
        else:
            connection.close()
    for connection in left_open:
        connection.close()
    assert response_count > ROUNDS // 3


def send_smuggled(
    address: Address, random: Random, outer: bytes, hidden: bytes, allowed: set[int]
) -> None:
    """Send ``hidden`` as the body of a request whose request line and headers are ``outer``."""
    for attempt in range(ROUNDS // 3):
        form = SMUGGLING[attempt % len(SMUGGLING)] % len(hidden)
        request = outer + form + b"\r\n" + hidden
        with socket.create_connection((address.host, address.port), timeout=10) as connection:
            cut = random.randrange(1, len(request))
            with suppress(BrokenPipeError, ConnectionResetError):
                connection.sendall(request[:cut])
                if random.random() < 0.3:
                    time.sleep(0.001)
                connection.sendall(request[cut:])
            check_responses(read_responses(connection), request, allowed)


def send_header_floods(address: Address, refusal: bytes) -> None:
    """Send oversized headers, in many lines or in one. Any response must start with ``refusal``."""
    refused = 0
    for attempt in range(20):
        with socket.create_connection((address.host, address.port), timeout=10) as connection:
            connection.sendall(b"GET / HTTP/1.1\r\n" + HEAD)
            line = (
                (b"X-%d: " % attempt) + b"y" * (attempt * 500) + (b"\r\n" if attempt % 2 else b"")
            )
            with suppress(BrokenPipeError, ConnectionResetError):
                for _ in range((4 << 20) // len(line)):
                    connection.sendall(line)
            received = b""
            with suppress(OSError):
                received = connection.recv(1 << 16)
            assert not received or received.startswith(refusal), received[:100]
            refused += bool(received)
    assert refused, "a flood may drown the refusal, but not each time"


@pytest.mark.parametrize(("port", "corpus"), [("http", CORPUS), ("admin", ADMIN_CORPUS)])
def test_malformed_http_requests_do_not_affect_nodes_or_other_clients(
    cluster: RunningCluster, port: str, corpus: list[bytes], is_timed: bool
) -> None:
    with expect_healthy_cluster(cluster, is_timed):
        send_garbage(address_of(cluster, "b", port), Random(SEED), corpus, ALLOWED)


def test_smuggled_http_request_is_never_executed(cluster: RunningCluster, is_timed: bool) -> None:
    """Whatever stands around it, a second request hidden in the first one is not run."""
    address = address_of(cluster, "a")
    outer = b"PUT /tables/default/keys/outer HTTP/1.1\r\n" + HEAD
    hidden = (
        b"PUT /tables/default/keys/smuggled HTTP/1.1\r\n" + HEAD + b"Content-Length: 1\r\n\r\nx"
    )
    with expect_healthy_cluster(cluster, is_timed):
        send_smuggled(address, Random(f"{SEED} smuggling"), outer, hidden, ALLOWED)
    connection = http.client.HTTPConnection(address.host, address.port, timeout=10)
    connection.request("GET", "/tables/default/keys/smuggled")
    with connection.getresponse() as response:
        assert response.status == 404
    connection.close()


def test_http_header_flood_is_rejected_with_status_431(
    patient_cluster: RunningCluster, is_timed: bool
) -> None:
    with expect_healthy_cluster(patient_cluster, is_timed):
        send_header_floods(address_of(patient_cluster, "b"), b"HTTP/1.1 431 ")
