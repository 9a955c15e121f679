"""Judges which calls fail or use fallback nodes. It imports only ``needs.py`` from kvorum.

That module says which nodes a call needs. They must be in its region, and must reach each other.

A node with a new disk counts only if all owners are reachable. A read must include its client's own
writes, so it also needs the reachable nodes that have taken one of them with too few owners. An
update of a last-write-wins key needs them even if they are unreachable, until they have had
time to hand the write over.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

from kvorum.simulator.checks.availability.needs import Group, Read, Replicas, Write
from tests.support.consistency.history import Call, History, Outcome, Placement
from tests.support.consistency.plans import MISUSES, SECOND
from tests.support.consistency.values import RECONNECT_US, REMOVALS, WRITES

# A client may send a write to a node for this long after the node has become silent.
NOTICE_US: Final = 2 * SECOND
HANDOFF_US: Final = 5 * SECOND


def wrong_failures(history: History) -> Iterator[str]:
    for call in history.calls:
        if call.error and _has_its_nodes(history, call) and not _is_interrupted(history, call):
            yield f"unavailable: {call} had the nodes that it needs: {call.error}"
        if call.fallbacks and len(call.owners) < 2 and _reaches_two_owners(history, call):
            yield f"needless fallback: {call} could reach two owners"


def _reaches_two_owners(history: History, write: Call) -> bool:
    since = write.start - RECONNECT_US
    if history.is_moving(write) or len(history.during(since, write.end)) > 1:
        return False
    owners = history.placements[history.region_of(write), write.key].owners - {*history.new_disks}
    return any(_machines(history, owners & side) >= 2 for side in history.sides(write, since))


def _has_its_nodes(history: History, call: Call) -> bool:
    since, region = call.start - RECONNECT_US, history.region_of(call)
    if call.is_final or history.is_calm(since, call.end):
        return True
    if call.key.table == "atomic":
        return False  # The table of outages covers elections.
    holders = _holders_of_own_writes(history, call)
    sides = [side for side in history.sides(call, since) if holders <= side]
    if history.is_moving(call):
        # The owners are unknown, but any machine may fail if three others remain.
        intact = [side - set(history.new_disks) for side in sides]
        return any(
            _machines(history, set(region) - side) + _has_lost_new_node(history, call, side) <= 1
            and _machines(history, side) >= 3
            for side in intact
        )
    placements = [
        placement
        for (nodes, key), placement in history.placements.items()
        if nodes == region and key == call.key
    ]
    if not placements:  # A listing needs the owners of all partitions.
        return any(
            _machines(history, set(region) - side) <= 1 < _machines(history, side)
            for side in (side - set(history.new_disks) for side in sides)
        )
    return any(_is_enough(history, call, side, placements[0]) for side in sides)


def _has_lost_new_node(history: History, call: Call, side: frozenset[str]) -> bool:
    """A node that has joined is never named in a network partition, so it is on the other side."""
    has_joined = any(fault.kind == "join" for fault in history.scenario.faults)
    outages = history.during(call.start - RECONNECT_US, call.end)
    return has_joined and any(one.cut_off & side for one in outages)


def _holders_of_own_writes(history: History, call: Call) -> set[str]:
    """Return the reachable nodes with writes of a reader that only they can make visible."""
    is_rewrite = call.kind == "update" and call.key.table == "lww"
    if call.kind in WRITES and not is_rewrite:
        return set()
    holders = {
        node
        for write in history.calls
        if write.client == call.client and write.fallbacks and len(write.owners) < 2
        if write.end <= call.end and call.key in (write.key, write.key._replace(name=""))
        if not (is_rewrite and _is_handed_over(history, write, call))
        for node in write.owners + write.fallbacks
    }
    return holders if is_rewrite else holders & history.may_reach(call)


def _is_handed_over(history: History, write: Call, call: Call) -> bool:
    """Return whether the cluster has been without a fault for a while between two calls."""
    outages = history.during(write.end, call.start)
    ends = [*(outage.since for outage in outages[1:]), call.start]
    return any(
        not any(outage[1:]) and end - max(outage.since, write.end) > HANDOFF_US
        for outage, end in zip(outages, ends, strict=True)
    )


def _is_enough(history: History, call: Call, side: frozenset[str], placement: Placement) -> bool:
    if not placement.owners <= side:
        side -= {node for node, at in history.new_disks.items() if at <= call.end}
    is_lww = call.key.table == "lww"
    needs: list[Read | Write] = [Read(2, may_use_one_machine=True)]
    if call.kind == "touch" or (call.kind == "update" and is_lww):
        needs = [Read(2), Write(2)]
    elif call.kind in WRITES:
        needs = [Write(2, removes=call.kind in REMOVALS and not is_lww)]
    replicas = Replicas(frozenset(placement.owners), frozenset(placement.fallbacks))
    group = Group(side, machines=partial(_machines, history))
    return all(need.is_met(replicas, group) for need in needs)


def _is_interrupted(history: History, call: Call) -> bool:
    """Return whether a write went to a node that failed, and could not safely be sent again."""
    if call.kind in WRITES and _is_behind_unknown_write(history, call):
        return True
    if call.kind not in WRITES + MISUSES or history.is_calm(call.start - RECONNECT_US, call.end):
        return False
    is_overtaken = any(
        (other.client, other.key) == (call.client, call.key)
        and other.kind in WRITES
        and other.number > call.number
        and other.start < call.end
        for other in history.calls
    )
    is_sudden = len(history.during(call.start - NOTICE_US, call.end)) > 1
    return is_overtaken or (is_sudden and call.outcome is Outcome.UNKNOWN)


def _is_behind_unknown_write(history: History, call: Call) -> bool:
    """A write that waits for its node in vain also holds up the client's next write of the key."""
    return any(
        (other.client, other.key, other.outcome) == (call.client, call.key, Outcome.UNKNOWN)
        and other.number < call.number
        and call.start < other.end
        for other in history.calls
    )


def _machines(history: History, nodes: set[str] | frozenset[str]) -> int:
    return sum(not nodes.isdisjoint(machine) for machine in history.scenario.machines)
