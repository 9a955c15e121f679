"""The parts of ``kvorum status`` that concern machines with several nodes.

Without these summaries, the output would grow with the square of the number of cores, because
every node reports on every other. The JSON output is not summarized.
"""

import re
from collections import Counter
from collections.abc import Container, Iterable, Mapping

from kvorum.base.quantities import counted, duration_text
from kvorum.cli.cluster.member_selection import kind_of, members_named
from kvorum.cli.framework.output import GREEN, RED, YELLOW, Styled, out
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.errors import BadRequest, KvorumError
from kvorum.model.cluster.machines import Machine, machines_of
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Topology
from kvorum.model.placement.machine_spread import crowded_partitions, plans_by_machine
from kvorum.status.fault_tolerance import Tables, impact_of_stopping
from kvorum.status.node_states import NodeState, commands_of, error_text
from kvorum.status.restart_check import RestartCheck


def has_shared_machines(topology: Topology) -> bool:
    """Return whether any machine runs several nodes."""
    return len(machines_of(topology.members)) < len(topology.members)


def machine_names(topology: Topology) -> dict[str, str]:
    """Return the name of each node's machine, by node name."""
    machines = machines_of(topology.members)
    return {member.name: machine.name for machine in machines for member in machine.members}


def show_machines(
    topology: Topology, states: Mapping[str, NodeState], cut_off: Container[str]
) -> None:
    """Print a row for each machine, ordered by region and zone. ``cut_off`` has names of nodes."""
    has_regions = len(topology.regions) > 1
    machines = sorted(
        machines_of(topology.members), key=lambda one: (one.members[0].region, one.members[0].zone)
    )
    out.line()
    out.table(
        ["machine", "!host", *(["region"] if has_regions else []), "zone", ">nodes", "state"],
        [
            [
                machine.name,
                machine.host,
                *([region_name(machine.members[0].region)] if has_regions else []),
                ", ".join(dict.fromkeys(member.zone for member in machine.members)),
                str(len(machine.members)),
                Styled("cut off", RED)
                if machine.members[0].name in cut_off
                else _state_text([states[member.name] for member in machine.members]),
            ]
            for machine in machines
        ],
    )


def _state_text(states: list[NodeState]) -> str:
    counts = Counter(states)
    text = states[0] if len(counts) == 1 else ", ".join(f"{n} {s}" for s, n in counts.items())
    if counts.keys() & {"no answer", "takes no writes"}:
        return Styled(text, RED)
    return Styled(text, GREEN if counts.keys() <= {"up", "joins"} else YELLOW)


def unreachable_lines(topology: Topology, statuses: Statuses) -> list[str]:
    """Return one line for each machine that has unreachable nodes.

    The lines replace the messages of these nodes, and those of all other nodes about them.
    """
    lines = []
    for machine in machines_of(topology.members):
        errors = {
            member.name: error
            for member in machine.members
            if isinstance(error := statuses[member.name], KvorumError)
        }
        if errors:
            lines.append(_unreachable_line(machine, errors, statuses))
    return lines


def _unreachable_line(machine: Machine, errors: dict[str, KvorumError], statuses: Statuses) -> str:
    first, error = next(iter(errors.items()))
    text = f"{error_text(error)}{_belief_text(first, statuses)}"
    commands, label = commands_of(statuses), machine.name
    if len(errors) < len(machine.members):
        label = ", ".join(errors)
        if first == machine.name or f"--name {first} " not in commands.get(first, ""):
            # The machine's parent process restarts such a node, so it hangs or cannot start.
            return f"{label}: {text}; see the log of the service on {machine.host}"
    elif len(errors) > 1:
        text = f"all {len(errors)} nodes are {text}"
    if restart := " & ".join(dict.fromkeys(commands[name] for name in errors if name in commands)):
        text += (
            f"; if it has stopped, restart its service, or run this on {machine.host}: {restart}"
        )
    return f"{label}: {text}"


def _belief_text(name: str, statuses: Statuses) -> str:
    """Describe what the other nodes' failure detectors know about a node, to be appended."""
    for answer in answers_in(statuses).values():
        for peer in answer.peers:
            if peer.name == name and peer.belief == "left":
                return f", shut down {duration_text(peer.believed_for)} ago"
            if peer.name == name and peer.belief == "dead":
                return f", considered down for {duration_text(peer.believed_for)}"
    return ""


def check_machines(
    result: RestartCheck, topology: Topology, tables: Tables, name: str
) -> tuple[RestartCheck, str]:
    """Extend the restart check of one node to the machine ``name``, or to any machine.

    Returns the result, and the words for what it allows to restart. Without a name, a machine that
    the cluster cannot spare fails the check if its replicas could be spread. If there are too few
    machines for that, it is only a note, because scripts may restart one node at a time.
    """
    tables = list(tables)
    if name:
        subject = f"{kind_of(topology, [name])} {name}"
        try:
            impact = impact_of_stopping(topology, tables, members_named(topology, [name]))
            reasons = [f"while {subject} is stopped, {impact}"] if impact else []
            reasons += _crowding_reasons(topology) if impact else []
        except BadRequest as error:  # It may be about to join, so --wait waits for it.
            subject, reasons = name, [str(error)]
        reasons = [*result.reasons, *reasons]
        return RestartCheck(not reasons, reasons, result.notes), subject
    if not (result.safe and has_shared_machines(topology)):
        return result, "one node"
    for machine in machines_of(topology.members):
        if impact := impact_of_stopping(topology, tables, machine.members):
            outage = f"while all nodes of machine {machine.name} are stopped, {impact}"
            if crowding := _crowding_reasons(topology):
                return RestartCheck(False, [outage, *crowding], result.notes), "one machine"
            return RestartCheck(True, [], [*result.notes, outage]), "one node"
    return result, "one machine"


def _crowding_reasons(topology: Topology) -> list[str]:
    """Say how to move replicas apart, if they share machines and no move will correct that."""
    if plans_by_machine(topology):
        return []
    crowded = counted(crowded_partitions(topology), "partition")
    return [f"replicas share a machine in {crowded}. Run `kvorum spread` (docs/operate/upgrade.md)"]


def without_repetitions(topology: Topology, lines: Iterable[str]) -> list[str]:
    """Keep one of the lines that differ only in figures and in the nodes of the same machines."""
    if not has_shared_machines(topology):
        return list(lines)
    machine_of = machine_names(topology)

    def generalized(word: re.Match[str]) -> str:
        return machine_of.get(word[0]) or re.sub(r"[0-9]+|s$", "", word[0])

    groups: dict[str, list[str]] = {}
    for line in lines:
        groups.setdefault(re.sub(r"\w(?:[\w.,-]*\w)?", generalized, line), []).append(line)
    return [
        f"{first} (and {counted(len(rest), 'similar message')})" if rest else first
        for first, *rest in groups.values()
    ]
