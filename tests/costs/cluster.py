"""The ordinary cluster in which the operations are measured.

It has three nodes with the default settings and 1,024 partitions, and serves the DynamoDB API. Its
data has been flushed to an engine that has checksums, as the default engine has.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any, Final
from unittest import mock

from kvorum.backup import repository
from kvorum.base.config import NodeConfig
from kvorum.cli.framework import common_options
from kvorum.client.sync_client import Client
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Plan, TablePlan
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.dynamodb_sdk import Sdk
from kvorum.status.restart_check import check_restart
from tests.costs.meter import Cost, Meter
from tests.support.command_line import kvorum

REPLICAS: Final = 3
HOP_US: Final = 250  # The one-way delay of the network.
SYNC_US: Final = 2_000  # A sync of a cloud disk.
MESSAGE_US: Final = 40  # The CPU time for one message, which makes batches slower than single puts.
CLIENT_TIMEOUT_US: Final = 10 * SECOND
PAUSE_US: Final = 97_000  # Between repetitions. It is not in step with any periodic timer.
# How long the work that an operation leaves behind is counted. It usually ends with the removal of
# put ids, after two retry windows.
AFTERMATH_US: Final = 2 * NodeConfig().retry_window_ms * 1000 + 30 * SECOND
# Writes to an index are checked again after five minutes, and the token of a transaction is kept
# for ten.
LONG_AFTERMATH_US: Final = 660 * SECOND
POLL_US: Final = SECOND // 10
OPERATION_US_MAX: Final = 300 * SECOND


def _plan() -> Plan:
    config = NodeConfig()
    return Plan(
        seed=1,
        members=REPLICAS,
        n=REPLICAS,
        partitions=1024,
        tables=(TablePlan("default", 2, 2, Durability.QUORUM),),
        config=config,
        freeze_bytes=config.flush_bytes,
        limit_bytes=config.overlay_bytes_max,
        delay=HOP_US,
        disk_delay=SYNC_US,
        message_cost=MESSAGE_US,
        unit_cost=1,
        steady=True,
        dynamodb=True,
    )


class MeteredCluster:
    """The cluster, its clients, and the measurement of one operation."""

    def __init__(self, nodes_per_machine: int = 1) -> None:
        plan = _plan()
        if nodes_per_machine > 1:
            plan.members = REPLICAS * nodes_per_machine
            plan.servers = tuple(1 + node // nodes_per_machine for node in range(plan.members))
            plan.zones = tuple(f"m{1 + machine}" for machine in range(REPLICAS))
        self.world = World(plan, Trace(), is_judged=False)
        self.schedule = self.world.schedule
        self.meter = Meter(self.world)
        self.first_reading: Cost | None = None  # The meter when the operation began.
        self.waited_us = 0
        self.repetitions = 0
        self._next_host = FIRST_CLIENT
        self.world.start()
        self.sleep(SECOND)
        self.client = self.connect()
        self._sdk = Sdk(self.world, self.add_host(), CLIENT_TIMEOUT_US)

    # Clients.

    def add_host(self) -> SimulatedIoAdapter:
        """Start the session of a new client."""
        host, self._next_host = self._next_host, self._next_host + 1
        addresses = [self.world.address_of(name) for name in "abc"]
        io = SimulatedIoAdapter(self.world, host, addresses, host.to_bytes(8), CLIENT_TIMEOUT_US)
        io.call_session(lambda session: session.start())
        return io

    def connect(self) -> Client:
        client = BlockingClient(self.add_host(), CLIENT_TIMEOUT_US, killed_at=3600 * SECOND)
        client.runtime.run(client.runtime.session().updates.make_request())
        return client

    def command(self, *words: str) -> str:
        """Run a ``kvorum`` command, and return its output."""
        # The time and the software version in a backup determine the table id in a restore, and
        # thus the partitions.
        calendar = mock.Mock(wraps=datetime)
        calendar.now = lambda _: datetime.fromtimestamp((EPOCH + self.schedule.now) / SECOND, UTC)
        with (
            mock.patch.object(
                common_options, "Client", side_effect=lambda *_, **__: self.connect()
            ),
            mock.patch.object(repository, "datetime", calendar),
            mock.patch("kvorum.__version__", "0.4.0"),
        ):
            result = kvorum(*words, "--nodes", str(self.world.address_of("a")))
        assert result.code == 0, result.err
        return result.out

    def dynamodb(self, operation: str, **request: Any) -> Any:
        """Call the DynamoDB API at a random node, as through a load balancer."""
        responses = []

        async def call() -> None:
            responses.append(await self._sdk.call(operation, **request))

        self._sdk.start(call())
        self.schedule.run_until(self.schedule.now + OPERATION_US_MAX, lambda: bool(responses))
        return responses[0]

    # Time.

    def sleep(self, duration_us: int) -> None:
        self.schedule.run_until(self.schedule.now + duration_us)

    def wait_until(self, is_done: Callable[[], object]) -> None:
        deadline = self.schedule.now + OPERATION_US_MAX
        while not is_done():
            assert self.schedule.now < deadline, "the operation does not finish"
            self.sleep(POLL_US)

    def wait_until_healthy(self) -> None:
        """Wait until ``kvorum status --check`` would pass. The polling sends no messages."""

        def is_healthy() -> bool:
            nodes = [process.node for process in self.world.running]
            if not self.world.ring.is_stable or len(nodes) < len(self.world.ring.topology.members):
                return False
            statuses = {node.name: node.status(0) for node in nodes}
            return check_restart(self.world.ring.topology, statuses, []).safe

        self.wait_until(is_healthy)

    def settle(self, duration_us: int = AFTERMATH_US) -> None:
        """Let all work that is left behind finish, and continue at a whole second."""
        self.sleep(duration_us + -self.schedule.now % SECOND)
        assert not self.world.failures, self.world.failures

    def flush(self) -> None:
        """Flush all memtables, so that reads reach the engines."""
        for process in self.world.running:
            process.store.buffer.flush_requested = True
            process.keep_disk_busy()
        self.sleep(SECOND)

    # Measuring.

    def begin(self) -> None:
        """End the preparations. All work from now on counts."""
        if self.first_reading is None:
            self.first_reading = self.meter.read()

    @contextmanager
    def timed(self) -> Iterator[None]:
        """Measure one repetition of the operation. The user waits for the whole block."""
        self.begin()
        began = self.schedule.now
        yield
        self.record_wait(began)

    def record_wait(self, began: int) -> None:
        self.waited_us += self.schedule.now - began
        self.repetitions += 1

    def repeat(self, count: int) -> Iterator[int]:
        """Measure the body of a loop, which runs about ten times a second."""
        for number in range(count):
            with self.timed():
                yield number
            self.sleep(PAUSE_US)
