"""Tests that client connections take turns, and that only hopeless requests are shed."""

from kvorum.errors import OVERLOADED
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.connections.fair_queue import ITERATION_REQUESTS_MAX, SHARE, Backlog, FairQueue
from kvorum.wire.client_frames import (
    DEFAULT,
    REQUEST_NUMBER_OFFSET,
    failure_code,
    get_frame,
    unpack_request_number,
)
from kvorum.wire.framing import CONTROL, LENGTH_BYTES
from tests.support.fakes.recording import core_on

ITERATION_US = 20_000
WAIT_MAX_US = 100_000


def number_of(payload):
    return unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]


class Client:
    """Stands in for a connection and its session, and records the fate of each request."""

    closed = forwards = is_scheduled = is_paused = False
    output_bytes_max = 64 << 20
    notices = 0
    tenant = ""

    def __init__(self, core, queue):
        self.env, self.queue, self.backlog = core.env, queue, Backlog(self)
        self.backlog.wait_max_us = 10_000_000
        self.sent_at, self.started, self.waits, self.shed = [], [], [], []

    def request(self, count):
        numbers = range(len(self.sent_at), len(self.sent_at) + count)
        self.sent_at += [self.env.now] * count
        frames = [get_frame(n, 0, DEFAULT_TABLE_ID, b"key", b"", 0, DEFAULT) for n in numbers]
        for payload in self.queue.admit(self.backlog, [frame[LENGTH_BYTES:] for frame in frames]):
            self.started.append(number_of(payload))
            self.waits.append(self.env.now - self.sent_at[self.started[-1]])

    def schedule_held_frames(self):
        self.is_scheduled = True

    def pause_reading(self):
        self.is_paused = True

    def send(self, frame):
        if frame[LENGTH_BYTES] == CONTROL:
            self.notices += 1
            return
        assert failure_code(frame[LENGTH_BYTES:]) == OVERLOADED
        self.shed.append(number_of(frame[LENGTH_BYTES:]))


class Scenario:
    def __init__(self, clients):
        self.core = core_on()
        queue = FairQueue(self.core)
        self.clients = [Client(self.core, queue) for _ in range(clients)]

    def run(self, iterations, *counts):
        """Run iterations, in each of which the clients send these numbers of requests."""
        for _ in range(iterations):
            self.core.env.now += ITERATION_US
            for client, count in zip(self.clients, counts, strict=False):
                client.request(count)
            self.core.timers.fire(self.core.env.now)
            for client in self.clients:
                if client.is_scheduled:
                    client.is_scheduled = False
                    client.request(0)
        return self.clients


def test_only_client_gets_the_whole_iteration():
    (client,) = Scenario(1).run(3, ITERATION_REQUESTS_MAX)
    assert client.waits == [0] * 3 * ITERATION_REQUESTS_MAX


def test_long_burst_runs_in_order_beside_another_client_and_is_not_shed():
    scenario = Scenario(2)
    bystander, bulk = scenario.run(1, 1, 200 * SHARE)
    assert len(bulk.started) == SHARE
    scenario.run(200, 1)
    assert (bulk.started, bulk.shed) == (list(range(200 * SHARE)), [])
    assert bystander.waits == [0] * 201


def test_client_with_a_large_fixed_window_is_not_shed():
    scenario = Scenario(2)
    scenario.run(1, 1, 2000)
    _, bulk = scenario.run(200, 1, SHARE)
    assert max(bulk.waits) > WAIT_MAX_US
    assert bulk.shed == []


def test_overload_is_shed_from_the_client_that_causes_it_and_keeps_the_throughput():
    scenario = Scenario(2)
    scenario.clients[1].backlog.wait_max_us = WAIT_MAX_US
    bystander, flood = scenario.run(200, 1, 2 * SHARE)
    assert len(flood.started) == 200 * SHARE
    assert max(flood.waits) <= WAIT_MAX_US
    assert bystander.waits == [0] * 200
    scenario.run(100)
    assert sorted(flood.started + flood.shed) == list(range(400 * SHARE))


def test_lasting_overload_leaves_half_of_the_wait_for_the_replicas():
    scenario = Scenario(2)
    scenario.clients[1].backlog.wait_max_us = WAIT_MAX_US
    _, flood = scenario.run(100, 1, 2 * SHARE)
    assert max(flood.waits[50 * SHARE :]) <= WAIT_MAX_US // 2
    scenario.run(100)
    scenario.run(1, 1, 5 * SHARE)
    scenario.run(10, 1)
    assert flood.waits[-1] > WAIT_MAX_US // 2  # After the overload, a burst has the whole limit.


def test_growing_queue_is_not_shed_within_the_timeout_of_its_client():
    _, bulk = Scenario(2).run(200, 1, 2 * SHARE)
    assert max(bulk.waits) > 10 * WAIT_MAX_US
    assert bulk.shed == []


def test_client_of_an_earlier_release_is_neither_shed_nor_notified():
    scenario = Scenario(2)
    scenario.clients[1].backlog.wait_max_us = 0
    _, flood = scenario.run(200, 1, 2 * SHARE)
    assert (flood.shed, flood.notices) == ([], 0)


def test_bulk_clients_are_notified_only_while_another_client_sends_single_requests():
    scenario = Scenario(3)
    assert [one.notices for one in scenario.run(20, SHARE, SHARE)] == [0, 0, 0]
    assert [one.notices > 0 for one in scenario.run(5, SHARE, SHARE, 1)] == [True, True, False]
    before = scenario.run(5, SHARE)[0].notices
    assert scenario.run(20, SHARE)[0].notices == before


def test_many_connections_take_turns_in_bounded_iterations():
    scenario = Scenario(64)
    scenario.run(1, *[1] * 64)
    clients = scenario.run(1, *[4 * SHARE] * 64)
    scenario.run(32)
    counts = [len(client.started) - 1 for client in clients]
    assert sum(counts) == 33 * ITERATION_REQUESTS_MAX
    assert max(counts) - min(counts) <= SHARE


def test_connections_with_single_requests_fill_whole_iterations():
    scenario = Scenario(4 * ITERATION_REQUESTS_MAX)
    scenario.run(1, *[1] * len(scenario.clients))
    assert all(client.started for client in scenario.run(3))


def test_connection_is_not_read_while_its_backlog_is_full():
    scenario = Scenario(1)
    scenario.clients[0].output_bytes_max = 80_000
    assert not scenario.run(1, 300)[0].is_paused
    assert scenario.run(1, 1000)[0].is_paused


def test_tenant_with_many_connections_does_not_delay_the_turn_of_another():
    core = core_on()
    queue = FairQueue(core)
    clients = [Client(core, queue) for _ in range(20)]
    for client in clients:
        client.tenant = "user billing" if client is clients[-1] else "user shop"
        client.request(2 * ITERATION_REQUESTS_MAX)
    core.env.now += 1
    core.timers.fire(core.env.now)
    assert [at for at, client in enumerate(clients) if client.is_scheduled] == [0, 1, 2, 19]
