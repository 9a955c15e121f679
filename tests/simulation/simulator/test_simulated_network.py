"""The simulated network delivers data in flight, and knows when the last of it arrives."""

from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.runtime.network import End, Network, Receiver
from kvorum.simulator.runtime.scheduler import Schedule
from kvorum.simulator.trace import Trace

DELAY = 1_000
SLOWNESS = 100


class Endpoint(Receiver):
    """One end of a connection, which records the data that it receives."""

    def __init__(self) -> None:
        self.end: End | None = None
        self.received: list[bytes] = []

    def on_connected(self, end: End) -> None:
        self.end = end

    def on_accepted(self, end: End) -> None:
        self.end = end
        end.owner = self

    def on_data(self, data: bytes) -> None:
        self.received.append(data)

    def on_refused(self, cause: str) -> None:
        raise AssertionError(cause)

    on_end = on_refused


def test_data_held_back_by_a_network_partition_arrives_after_the_path_delay() -> None:
    schedule = Schedule(1, Trace())
    network = Network(schedule, Plan(1, 2, 2, 1, (), delay=DELAY, steady=True))
    here, there = Endpoint(), Endpoint()
    network.listen(2, there.on_accepted)
    network.connect(1, 2, here)
    schedule.run_until(10 * DELAY)

    network.cut([(1, 2)])
    here.end.send(b"held back")
    schedule.run_until(20 * DELAY)
    network.path(1, 2).slowness = SLOWNESS
    network.heal([(1, 2)])
    network.path(1, 2).slowness = 1

    assert network.all_arrived_at == 20 * DELAY + SLOWNESS * DELAY
    schedule.run_until(network.all_arrived_at - 1)
    assert there.received == []
    here.end.send(b"and what followed")
    schedule.run_until(network.all_arrived_at)
    assert b"".join(there.received) == b"held backand what followed"
