"""Describes the progress of a planned change of the primary region."""

from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Topology


def promotion_progress_text(topology: Topology, statuses: Statuses) -> str:
    """Describe the progress of a change of the primary region, or return "" if none is running."""
    change = topology.home_change
    if change is None or change.next is None:
        return ""
    answers = answers_in(statuses)
    nodes = [node.name for node in topology.members if node.region == change.next]
    name = region_name(change.next)
    unreachable = [node for node in nodes if node not in answers]
    if unreachable:
        return f"moving atomic tables to {name}: waiting for {', '.join(unreachable)} (unreachable)"
    owned = sum(answers[node].partitions_owned for node in nodes)
    lagging = sum(answers[node].logs_behind for node in nodes)
    return f"moving atomic tables to {name}: {100 * (owned - lagging) // max(owned, 1)} %"
