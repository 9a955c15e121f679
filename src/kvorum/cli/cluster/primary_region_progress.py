"""Describes the progress of a planned change of the primary region."""

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Topology


def home_text(topology: Topology, statuses: Statuses) -> str:
    """Describe how much of the atomic tables the next primary region has, if a
    change is running.
    """
    change = topology.home_change
    if change is None or change.next is None:
        return ""
    answers = answers_in(statuses)
    there = [each.name for each in topology.members if each.region == change.next]
    name = region_name(change.next)
    silent = [each for each in there if each not in answers]
    if silent:
        return f"moving atomic tables to {name}: waiting for {', '.join(silent)} (unreachable)"
    owned = sum(answers[each].partitions_owned for each in there)
    left = sum(answers[each].logs_behind for each in there)
    return f"moving atomic tables to {name}: {100 * (owned - left) // max(owned, 1)} %"
