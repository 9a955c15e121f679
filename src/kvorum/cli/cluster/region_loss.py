"""Declares whole regions lost, after telling the operator which writes this can lose."""

from typing import Annotated, Final

from kvorum.base.durations import CURRENT_LAG
from kvorum.base.quantities import lag_text
from kvorum.base.terminal_text import joined_lines
from kvorum.cli.framework.output import YELLOW, Styled, out, require_consent
from kvorum.client.inspection_results import Statuses
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest
from kvorum.model.cluster.lost_regions import regions_text
from kvorum.model.cluster.regions import primary_region_of, region_from_text
from kvorum.model.cluster.topology import Topology
from kvorum.status.regions import Region, regions_of

Incomplete = Annotated[
    bool,
    "--incomplete",
    "Declare a region lost even if no surviving region has all partitions. This loses data.",
]
NOTHING_CHANGED: Final = "nothing was changed"


def declare_lost(
    client: Client,
    topology: Topology,
    statuses: Statuses,
    regions: list[str],
    yes: bool,
    incomplete: bool,
) -> int:
    """Warn the operator, ask for confirmation, and declare the named regions lost.

    Returns the epoch (version number) of the new topology. This works even if most of the nodes
    that vote on the topology were in the lost regions. The node that receives the request rejects
    unknown regions, the last region, and regions that it can still reach.
    """
    lost = [region_from_text(region) for region in regions]
    survivors = [one for one in regions_of(topology, statuses) if one.name not in regions]
    if not incomplete:
        _refuse_incomplete(topology, lost, survivors)
    warning = _loss_warning(topology, lost, survivors)
    for line in warning:
        out.note(Styled(line, YELLOW))
    question = f"Declare {regions_text(lost)} lost?"
    # With --json, the warning is not printed separately, so include it in the confirmation prompt.
    require_consent(
        joined_lines([*warning, question]) if out.as_json else question, yes, NOTHING_CHANGED
    )
    return client.recover_topology(regions=regions)


def atomic_lag_note(region: Region) -> str:
    """Describe the lag of atomic tables if it is clearly lower than that of the other tables."""
    lag_us, last_us = region.atomic_lag_us, region.last_atomic_lag_us
    if lag_us < 0 or 0 <= region.behind_us <= lag_us + CURRENT_LAG.us:
        return ""
    return (
        f"For atomic and DynamoDB tables, the lag of {region.name} is only {lag_text(lag_us)}, and "
        f"the last known lag is {lag_text(last_us)}."
    )


def _loss_warning(topology: Topology, lost: list[str], survivors: list[Region]) -> list[str]:
    """Describe which writes are lost, and what happens to nodes that are still running."""
    names = regions_text(lost)
    lines = [
        f"Warning: declaring {names} lost cannot be undone. Writes that were acknowledged in "
        f"{names} but not yet replicated are lost. So are such changes to tables and users: a "
        "removed user or a revoked key can be valid again."
    ]
    if primary_region_of(topology.members, topology.voters) in lost:
        lines.append(
            "This includes writes from all regions to atomic and DynamoDB tables, so these "
            "tables can revert to an earlier state."
        )
    for region in survivors:
        lines.append(_lag_warning(names, region))
        if note := atomic_lag_note(region):
            lines.append(note)
        if missing := topology.ring_size - region.partitions_whole:
            lines.append(
                f"{missing:,} of {topology.ring_size:,} partitions are not fully replicated in "
                f"{region.name}, so older data can be lost too."
            )
    lines.append(
        f"Any node in {names} that is still running, or starts again, is fenced as soon as it "
        "learns that its region was declared lost: it keeps its data, but refuses all requests."
    )
    return lines


def _lag_warning(lost_names: str, survivor: Region) -> str:
    if survivor.last_lag_us < 0:
        return (
            f"The last replication lag of {survivor.name} is unknown, so any number of writes "
            "may be lost."
        )
    since = (
        f"writes from the last {lag_text(survivor.behind_us)} may be lost"
        if survivor.behind_us >= 0
        else "all writes since then are lost too"
    )
    return (
        f"The last known replication lag of {survivor.name} is {lag_text(survivor.last_lag_us)}. "
        f"If {lost_names} stopped when contact was lost, at most that much of the latest writes "
        f"is lost. If {lost_names} kept running behind a network partition, {since}."
    )


def _refuse_incomplete(topology: Topology, lost: list[str], survivors: list[Region]) -> None:
    """Raise unless at least one surviving region has a complete replica of every partition."""
    if not survivors:
        raise BadRequest(
            "the surviving region was leaving the cluster, so it may have deleted replicas, and it "
            "lacks later writes. To accept this loss, add --incomplete"
        )
    best = max(survivors, key=lambda region: region.partitions_whole)
    if missing := topology.ring_size - best.partitions_whole:
        raise BadRequest(
            f"{missing:,} of {topology.ring_size:,} partitions are not fully replicated in "
            f"{best.name}, so data that is stored only in {regions_text(lost)} would be lost. "
            "To accept this loss, add --incomplete"
        )
