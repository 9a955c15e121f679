"""Scales the durations of ``base/durations.py`` in a plan, so that timers fire in other orders."""

from collections.abc import Mapping
from dataclasses import replace
from random import Random
from typing import Final

from kvorum.base.durations import (
    PERCENT_MAX,
    PERCENT_MIN,
    ROUND_TRIPS,
    SCALABLE,
    broken_rules,
    scaled,
)
from kvorum.simulator.plans.plan import Plan

SCALED_SEEDS_SHARE: Final = 1 / 3
# A plan with scaled durations changes one of these shares of them.
CHANGED_SHARES: Final = (0.2, 0.5, 1.0)
# The extremes are twice as likely as the other factors, because they reorder the most timers.
PERCENTS: Final = (PERCENT_MIN, PERCENT_MIN, 40, 65, 150, 250, PERCENT_MAX, PERCENT_MAX)


def rules_broken_by(percents: Mapping[str, int]) -> list[str]:
    """Return the reason of each rule about the order of durations that these factors break."""
    with scaled(percents):
        return broken_rules()


def _slowest_round_trip_us(plan: Plan) -> int:
    """Return how long the most distant node can take to respond after a sync of its disk."""
    distance = max((distance.delay for distance in plan.distances), default=0)
    return 2 * (plan.delay + plan.jitter + plan.gather + distance + plan.disk_delay)


def with_scaled_durations(plan: Plan, always: bool = False) -> Plan:
    """Return the plan with other durations, if its seed is one of those that scale them.

    Each duration has its own generator, so a new duration does not change the factors of others.
    """
    random = Random(f"{plan.seed}/durations")
    is_chosen = random.random() < SCALED_SEEDS_SHARE
    if plan.durations or not (is_chosen or always):
        return plan
    share = random.choice(CHANGED_SHARES)
    drawn: list[tuple[float, str, int]] = []
    for name, duration in SCALABLE.items():
        own = Random(f"{plan.seed}/duration/{name}")
        chance, percent = own.random(), own.choice(PERCENTS)
        needed_us = ROUND_TRIPS.get(duration, 0) * _slowest_round_trip_us(plan)
        if duration.default_us * percent // 100 > needed_us:
            drawn.append((chance, name, percent))
    # The factors are tried in a random order, and one that would break a rule is left out. The
    # second pass adds the factors for which the first pass has made room.
    percents: dict[str, int] = {}
    for chance, name, percent in 2 * sorted(drawn):
        if (chance < share or not percents) and not rules_broken_by(percents | {name: percent}):
            percents[name] = percent
    return replace(plan, durations={name: percents[name] for name in SCALABLE if name in percents})
