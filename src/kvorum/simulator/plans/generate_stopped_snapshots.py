"""Lets a plan of any workload restore the disk image of a cleanly stopped node."""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import OUTSIDE
from kvorum.simulator.plans.plan import Plan

STOPPED_SHARE: Final = 0.5  # Of the plans with a rollback.


def with_stopped_snapshot(plan: Plan) -> Plan:
    """Return the plan, in which the node of a rollback may stop cleanly for its snapshot.

    Only the peers that saw the node's later starts can detect such a rollback, so the plan must
    have such peers, and must destroy no other disk.
    """
    losses = [one for one in plan.faults if one.kind in (*OUTSIDE, "wiped_region")]
    losses = [one for one in losses if one.kind not in ("rot", "clock_far_off")]
    rollbacks = [one for one in losses if one.kind == "rolled_back_disk" and not one.amount]
    if not rollbacks or Random(f"{plan.seed}/stopped snapshot").random() >= STOPPED_SHARE:
        return plan
    plan = replace(plan)
    if len(losses) > 1 or plan.volatile or plan.n == 1:
        plan.avoid(Exemption.ROLLED_BACK_VOTER)
    else:
        plan.faults = tuple(replace(one, amount=1) if one in losses else one for one in plan.faults)
    return plan
