"""Turns some plans into programs that make callers wait, and performs their steps."""

from dataclasses import replace
from random import Random

from kvorum.simulator.plans.generate import SEED_RANGE, draw_fault
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from tests.support.api_model.waiting import consumers, crowds, locks, outages
from tests.support.api_model.waiting.scene import STEPS, Scene

SHARE = 0.25  # of all seeds
WEIGHTS = {
    crowds.burst_on_one_key: 2,
    crowds.steady_rate_across_a_stall: 1,
    crowds.interrupt_calls: 3,
    outages.cut_off_during_calls: 2,
    locks.crowd_at_a_lock: 4,
    locks.elect_a_leader: 1,
    consumers.write_to_waiting_consumers: 3,
}
KINDS = {function.__name__: weight for function, weight in WEIGHTS.items()}
assert KINDS.keys() == STEPS.keys()
# The faults that interrupt a wait for a while.
FAULTS = (*["pause"] * 4, "isolate", "cut_one_way", "cut_pair", "kill", "reset_node", "stalls")
FAULT_SECONDS = (0.1, 1, 3, 3, 5)
BEGIN_WITHIN_US = 2 * SECOND
OTHER_WORK_WITHIN_US = 5 * SECOND


def is_waiting_seed(seed):
    return Random(f"{seed}/waits").random() < SHARE


def draw_members(seed):
    """Prefer clusters in which a client's node need not own the key for which it waits."""
    return Random(f"{seed}/members").choice((1, 3, 5, 5, 6))


def with_waiting(plan, kinds=KINDS):
    """Keep the beginning of a plan, and add waiting steps and faults that strike during them."""
    random = Random(f"{plan.seed}/waiting")
    chosen = random.choices(list(kinds), [KINDS[kind] for kind in kinds], k=random.choice((1, 2)))
    added = [
        PlannedWork(
            random.randrange(BEGIN_WITHIN_US),
            random.randint(1, plan.clients),
            kind,
            random.choice(plan.tables[1:]).name,
            random.randrange(plan.keys),
            random.randrange(SEED_RANGE),
        )
        for kind in chosen
    ]
    work = [step for step in plan.work if step.at < OTHER_WORK_WITHIN_US] + added
    faults = [fault for fault in plan.faults if fault.at < OTHER_WORK_WITHIN_US]
    # Consumers always get a fault, because their step also judges the time after the recovery.
    if plan.faults or consumers.write_to_waiting_consumers.__name__ in chosen:
        fault = draw_fault(plan, random, random.choice(FAULTS))
        at = added[0].at + random.randrange(3 * SECOND)
        faults.append(replace(fault, at=at, duration=round(random.choice(FAULT_SECONDS) * SECOND)))
    return replace(
        plan,
        duration=OTHER_WORK_WITHIN_US,
        work=tuple(sorted(work, key=lambda step: step.at)),
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
    )


def run_step(kind, caller):
    scene = Scene(caller)
    try:
        STEPS[kind](scene)
    finally:
        for process in scene.processes:
            process.close()
