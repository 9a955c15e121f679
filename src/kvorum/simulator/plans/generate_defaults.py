"""Gives most plans the default engine and the default calls, because most users have those."""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.simulator.plans.plan import Plan

DEFAULT_ENGINE_SHARE: Final = 0.7
DEFAULT_CALLS_SHARE: Final = 0.6


def with_engine_and_calls(plan: Plan) -> Plan:
    """Choose the kind of engine and of calls, unless the plan's generator has chosen them."""
    has_default_engine = Random(f"{plan.seed}/engine").random() < DEFAULT_ENGINE_SHARE
    has_default_calls = Random(f"{plan.seed}/calls").random() < DEFAULT_CALLS_SHARE
    return replace(
        plan,
        checksummed=plan.checksummed and has_default_engine,
        default_calls=plan.default_calls or has_default_calls,
    )
