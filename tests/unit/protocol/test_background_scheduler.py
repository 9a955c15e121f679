"""Tests the background budget: small steps, and a time share that adapts to client latency."""

from kvorum.config import NodeConfig
from kvorum.protocol.background_scheduler import (
    ADJUST_INTERVAL_US,
    FULL_SHARE,
    IDLE_RESET_US,
    STEP_UNITS_MAX,
    BackgroundScheduler,
    Task,
)
from tests.support.fakes.recording import RecordingEnvironment, core_on

SECOND = 1_000_000
LIMIT = NodeConfig().background_latency_limit_ms * 1000
AIM = LIMIT // 2  # A node measures only a little more than half of the latency that clients see.
LOW = AIM // 2
FLOOR = NodeConfig().background_share_min_percent * FULL_SHARE // 100
MOST = NodeConfig().background_share_max_percent * FULL_SHARE // 100


class Counted(Task):
    """A task with a fixed amount of work, whose steps all have the same cost."""

    def __init__(self, left: int, step_cost: int = 10) -> None:
        self.left = left
        self.step_cost = step_cost
        self.allowances: list[int] = []

    def work_for(self, allowance: int) -> int:
        if self.left <= 0:
            return 0
        self.allowances.append(allowance)
        self.left -= self.step_cost
        return self.step_cost


class World:
    """A background scheduler with a simulated clock."""

    def __init__(self, config: NodeConfig | None = None) -> None:
        self.config = config or NodeConfig()
        self.env = RecordingEnvironment(1, (1, 2), self.config, iter(range(99)))
        core = core_on(env=self.env, config=self.config)
        self.timers = core.timers
        self.background = BackgroundScheduler(core)
        self.slices: list[int] = []  # The units spent in each event loop iteration.

    def run(self, duration: int, latency: int = -1) -> None:
        """Advance the clock, recording a client request with ``latency`` every millisecond."""
        end = self.env.now + duration
        while self.env.now < end:
            if latency >= 0:
                self.env.latencies.append(latency)
            self.env.now += 1_000
            before = self.background.spent
            self.timers.fire(self.env.now)
            if self.background.spent > before:
                self.slices.append(self.background.spent - before)


def test_work_is_done_in_slices_and_takes_its_share_of_the_time():
    world = World()
    task = Counted(10**9)
    world.background.wake(task)
    world.run(SECOND)
    assert max(world.slices) <= STEP_UNITS_MAX
    assert 0.8 * MOST / FULL_SHARE < world.background.spent / SECOND < 1.01 * MOST / FULL_SHARE


def test_steps_that_cost_next_to_nothing_do_not_hold_up_a_turn():
    world = World()

    class Restless(Task):
        steps = 0

        def work_for(self, allowance: int) -> int:
            self.steps += 1
            world.background.wake(self)
            return 0

    task = Restless()
    world.background.wake(task)
    world.run(1_000)
    world.run(1_000)
    assert 0 < task.steps < 200


def test_the_share_falls_to_a_floor_at_which_work_is_still_done():
    world = World()
    world.background.wake(Counted(10**12))
    world.run(ADJUST_INTERVAL_US, AIM + 1)
    assert world.background.share == MOST // 2
    world.run(10 * SECOND, AIM + 1)
    assert world.background.share == FLOOR
    spent = world.background.spent
    world.run(SECOND, AIM + 1)
    assert (world.background.spent - spent) / SECOND > 0.5 * FLOOR / FULL_SHARE
    assert world.background.p99 == AIM + 1


def test_the_share_is_cut_in_proportion_where_latencies_are_far_too_high():
    world = World()
    world.background.wake(Counted(10**12))
    world.run(ADJUST_INTERVAL_US, 4 * AIM)
    assert world.background.share == MOST // 4


def test_the_share_rises_by_quarters_and_by_sixteenths_once_latencies_have_risen():
    world = World()
    world.background.wake(Counted(10**12))
    world.run(2 * ADJUST_INTERVAL_US, AIM + 1)
    share = world.background.share
    assert share == MOST // 4
    world.run(ADJUST_INTERVAL_US, LOW)
    assert world.background.share == share + share // 4
    share = world.background.share
    world.run(ADJUST_INTERVAL_US, LOW + 1)
    assert world.background.share == share + share // 16
    world.run(4 * SECOND, LOW)
    assert world.background.share == MOST


def test_a_share_that_is_not_taken_does_not_grow():
    """The effect of an unused share on client latency is unknown, so raising it is not safe."""
    world = World()

    class Rare(Task):
        """A task that occasionally runs a very cheap step."""

        done = False

        def work_for(self, allowance: int) -> int:
            self.done = not self.done
            return 1 if self.done else 0

    task = Rare()
    world.background.share = MOST // 4
    for _ in range(20):
        world.background.wake(task)
        world.run(SECOND // 10, LOW)
    assert world.background.spent > 10
    assert world.background.p99 == LOW
    assert world.background.share == MOST // 4


def test_what_work_causes_besides_is_earned_and_taken_too():
    """Otherwise two nodes that each stay within their share could overload the requesting node."""
    world = World()
    caused = 50

    class Asking(Task):
        def work_for(self, allowance: int) -> int:
            world.background.charge(caused)
            return 10

    world.background.share = MOST // 4
    world.background.wake(Asking())
    world.run(SECOND // 4, LOW)
    share = world.background.spent * (10 + caused) // 10 * 4 * FULL_SHARE // SECOND
    assert 0.8 * MOST // 4 < share < 1.1 * MOST // 4
    world.run(SECOND // 2, LOW)
    assert world.background.share > MOST // 4, "it is taken, so it may grow"


def test_after_a_rest_work_begins_at_the_floor_if_there_are_clients():
    world = World()
    world.background.wake(Counted(10))
    world.run(ADJUST_INTERVAL_US)
    world.run(2 * IDLE_RESET_US, LOW)
    assert world.background.share == MOST
    world.background.wake(Counted(10**12))
    assert world.background.share == FLOOR
    world.run(20 * SECOND, LOW)
    assert world.background.share == MOST


def test_the_share_rises_from_the_lowest_floor_there_is():
    world = World(NodeConfig(background_share_min_percent=1))
    world.background.wake(Counted(10**12))
    world.run(10 * SECOND, AIM + 1)
    assert world.background.share == 10
    world.run(3 * ADJUST_INTERVAL_US, AIM)
    assert 10 < world.background.share <= 13
