"""Gives one machine of any plan a disk that gets damaged (``faults/damage_faults.py``)."""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.base.thresholds import CHECKED_LEAF_ROWS
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import OUTSIDE, draw_fault
from kvorum.simulator.plans.generate_clocks import WRONG_CLOCK_KINDS
from kvorum.simulator.plans.plan import Plan

WRONG_ROWS: Final = ("hidden_rows", "old_rows")
DAMAGE: Final = (*WRONG_ROWS, "unreadable_range", "lost_log_end")
WEIGHTS: Final = (3, 3, 1, 2)
BAD_DISK_SHARE: Final = 0.4  # Of the plans that can tolerate the loss of a machine.
UNLIMITED_LEAF_ROWS: Final = 1024


def can_lose_a_machine(plan: Plan) -> bool:
    """Return whether a plan has three durable replicas in each region, and destroys no disk."""
    return (
        plan.inside
        and 3 <= plan.n <= plan.members // max(len(plan.regions), 1)
        and not (plan.volatile or plan.prompt or plan.config.forget_after_s)
        and bool(plan.faults)
        and not any(fault.kind in OUTSIDE for fault in plan.faults)
    )


def with_bad_disk(plan: Plan) -> Plan:
    """Return the plan, in a share of the suitable cases with damage to one disk."""
    random = Random(f"{plan.seed}/damage")
    if not can_lose_a_machine(plan) or random.random() >= BAD_DISK_SHARE:
        return plan
    with_wrong_clock = (fault.node for fault in plan.faults if fault.kind in WRONG_CLOCK_KINDS)
    node = next(with_wrong_clock, random.randint(1, plan.members))
    damage = [
        replace(
            draw_fault(plan, random, kind),
            at=random.randrange(plan.duration // 4, plan.duration),
            node=node,
            amount=int(kind == "lost_log_end" or random.random() < 0.3),
        )
        for kind in random.choices(DAMAGE, WEIGHTS, k=random.randint(1, 4))
    ]
    plan = replace(
        plan,
        faults=tuple(sorted((*plan.faults, *damage), key=lambda fault: fault.at)),
        # Only rows that have been flushed can be damaged.
        freeze_bytes=min(plan.freeze_bytes, random.choice((2_000, 8_000))),
    )
    if not plan.checksummed and any(fault.kind in WRONG_ROWS for fault in damage):
        # Damage that this limit leaves to the scrub may give wrong results in ordinary tables.
        plan.thresholds = plan.thresholds | {CHECKED_LEAF_ROWS.name: UNLIMITED_LEAF_ROWS}
        plan.avoid(Exemption.UNNOTICED_DAMAGE)
    return plan
