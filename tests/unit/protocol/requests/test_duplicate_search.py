"""HTTP writes that are repeated at another node, or that have waited on a frozen one."""

from types import SimpleNamespace

import pytest

from kvorum.api.rest.headers import PutId
from kvorum.api.rest.put_ids import PutIdGenerator
from kvorum.model.binary import u32
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.testing import Cluster
from kvorum.wire.client_frames import (
    CHANGE,
    DEFAULT,
    READ_FIRST,
    REPORT_READ,
    REQUEST_NUMBER_OFFSET,
    RESENT,
    TOMBSTONE,
    put_frame,
)
from kvorum.wire.framing import LENGTH_BYTES, PUT_OK, UNKNOWN
from tests.support.fakes.recording import RecordingPort

OPTIONS = SimpleNamespace(w=0, durability=DEFAULT, sloppy=DEFAULT, ttl=0)


class Write(RecordingPort):
    """A write with a put id, which is sent to nodes as the REST API does it."""

    def __init__(self, cluster, table="views", flags=TOMBSTONE | CHANGE):
        super().__init__()
        self.cluster, self.table, self.flags = cluster, table, flags
        self.put_id = PutId(b"a client", cluster.now, EPOCH + cluster.now)
        self.kinds = []
        self.has_deadline = True
        self._requests = []  # For each request number, its process, put and way to send it.

    def send(self, frame):
        process, sent, submit = self._requests[u32(frame, LENGTH_BYTES + REQUEST_NUMBER_OFFSET) - 1]
        if self.has_deadline and sent.may_send_again(process.node, frame):
            self.cluster._world.schedule.after(2000, lambda: process.run_turn(submit))
        else:
            self.kinds.append(frame[LENGTH_BYTES])

    def begin(self, name):
        process = self.cluster._machine(name).process
        node = process.node

        sent = PutIdGenerator(bytes).send(self.put_id, node.env.wall, node.handshakes.steady)
        clock_offset = node.handshakes.steady - node.env.wall
        number, table = len(self._requests) + 1, node.registry.by_name(self.table).id

        def submit():
            put = (table, b"home", b"", b"", b"1", b"")
            if self.has_deadline:
                sent.set_deadline(node, table)
                frame = sent.frame(number, self.flags, *put, OPTIONS)
            else:  # As a native client may send it.
                first_sent = max(self.put_id.first_sent + clock_offset, 0)
                put_id, options = self.put_id[:2], vars(OPTIONS).values()
                flags = self.flags | REPORT_READ
                frame = put_frame(number, flags, *put, *put_id, first_sent, 0, *options, RESENT)
            node.on_client(self, frame[LENGTH_BYTES:])

        self._requests.append((process, sent, submit))
        process.run_turn(submit)

    def at(self, name):
        self.begin(name)
        while not self.kinds:
            self.cluster.sleep(0.005)
        return self.kinds.pop()


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        cluster.client().create_table("views", resolution="counter")
        cluster.sleep(1)
        yield cluster


def total(cluster):
    cluster.start("abc")
    return cluster.client().counters("views")["home"].read()


@pytest.mark.parametrize("delay", [0, 10])
@pytest.mark.parametrize(
    ("faults", "node"),
    [("", "b"), ("kill", "b"), ("pause", "b"), ("kill start", "b"), ("kill start", "a")],
)
def test_retried_add_counts_once(cluster, faults, node, delay):
    add = Write(cluster)
    assert add.at("a") == PUT_OK
    for fault in faults.split():
        getattr(cluster, fault)("a", at_once=fault != "start")
    cluster.sleep(delay)
    assert add.at(node) == (UNKNOWN if faults else PUT_OK)
    assert total(cluster) == 1


def test_prompt_retry_is_undecided_even_if_the_first_attempt_was_not_replicated(cluster):
    add = Write(cluster)
    cluster.kill("a", at_once=True)
    cluster.sleep(0.01)
    assert add.at("b") == UNKNOWN


def test_simultaneous_retries_count_once(cluster):
    add = Write(cluster)
    cluster.sleep(1)
    add.begin("a")
    add.begin("b")
    cluster.sleep(1)
    add.kinds.clear()
    assert add.at("c") == PUT_OK
    assert total(cluster) == 1


@pytest.mark.parametrize("delay", [0, 1])
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_add_succeeds_while_a_node_stays_down(cluster, fault, delay):
    getattr(cluster, fault)("a")
    cluster.sleep(1)
    add = Write(cluster)
    cluster.sleep(delay)
    assert (add.at("b"), add.at("c"), total(cluster)) == (PUT_OK, PUT_OK, 1)


def test_node_that_started_with_a_wrong_clock_accepts_put_ids(cluster):
    cluster.kill("a")
    cluster.clock("a", 86_400)
    cluster.start("a")
    assert Write(cluster).at("a") == PUT_OK


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_put_that_was_forwarded_to_a_frozen_node_does_not_replace_a_later_one(cluster, resolution):
    client = cluster.client("b")
    client.create_table("orders", resolution=resolution)
    put = Write(cluster, "orders", READ_FIRST)
    put.forwards, put.has_deadline = True, False
    cluster.pause("a")
    cluster.sleep(6)
    client.table("orders").set("home", b"later")
    cluster.start("a", at_once=True)
    cluster.sleep(1.5)
    assert put.at("a") == UNKNOWN
    assert client.table("orders").get("home").values == (b"later",)
