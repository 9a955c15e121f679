"""The ``kvorum region`` commands: list, promote, failover, remove and split."""

from collections.abc import Collection
from typing import Annotated

from kvorum.base.quantities import lag_text
from kvorum.cli.cluster.members import NoWait, Undo, leave_outcome, watch_leave, watch_moves
from kvorum.cli.cluster.region_loss import Incomplete, atomic_lag_note, declare_lost
from kvorum.cli.framework.common_options import (
    CHANGE_TIMEOUT_SECONDS,
    DEFAULT_NODES,
    Nodes,
    Yes,
    connect_to,
)
from kvorum.cli.framework.output import out
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, KvorumError, NotAllowed, SettingsInvalid
from kvorum.features.rebalancing.primary_region_change import is_promoting, target_primary_region
from kvorum.model.cluster.lost_regions import is_fencing_refusal
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.cluster.topology import Member, Topology
from kvorum.status.regions import Region, regions_of

AlsoLost = Annotated[
    list[str] | None,
    "--also-lost REGION",
    "Another unreachable secondary region to declare lost at the same time. Can be repeated.",
]


class RegionSurvey:
    """The topology and the status of every node at one moment, looked up by region name."""

    def __init__(self, client: Client) -> None:
        self.statuses: Statuses = client.statuses()
        self.topology: Topology = client.learn_topology()
        for status in self.statuses.values():
            if isinstance(status, NotAllowed):
                # Raise the access error, so that a node that denies access is not mistaken for a
                # dead node.
                raise status
        self._responses = answers_in(self.statuses)
        self.primary = region_name(primary_region_of(self.topology.members, self.topology.voters))
        self.members: dict[str, list[Member]] = {}
        for member in self.topology.members:
            if member.state != "lost":
                self.members.setdefault(region_name(member.region), []).append(member)

    def reachable(self, region: str) -> list[str]:
        """Return the names of the region's nodes that responded."""
        return [member.name for member in self.members[region] if member.name in self._responses]

    def unreachable(self, region: str) -> list[str]:
        """Return the names of the region's nodes that did not respond."""
        names = [member.name for member in self.members[region]]
        return [name for name in names if name not in self._responses]

    def is_leaving(self, region: str) -> bool:
        return all(member.state == "leaving" for member in self.members[region])

    def has_lagging_node(self, region: str) -> bool:
        """Return whether a node of the region still has to catch up on some partitions."""
        return any(self._responses[name].partitions_behind for name in self.reachable(region))

    def is_fenced(self, region: str) -> bool:
        """Return whether a node of the region reports that the region was declared lost."""
        return any(
            is_fencing_refusal(self._responses[name].unwritable_reason)
            for name in self.reachable(region)
        )

    def check_can_change(self, *regions: str) -> None:
        """Raise if a region does not exist, or if a node reports its own region as
        declared lost.
        """
        for region in self.members:
            if self.is_fenced(region):
                raise BadRequest(
                    f"region {region} was declared lost, and its nodes are fenced (they refuse "
                    "all requests). Use --nodes to connect to a surviving region; `kvorum "
                    "status` shows its addresses"
                )
        for region in regions:
            if region not in self.members:
                raise BadRequest(
                    f"there is no region {region!r}; the regions are {', '.join(self.members)}"
                )


def list_regions(nodes: Nodes = DEFAULT_NODES) -> None:
    """Show each region with its role, nodes, state and replication lag.

    If a region's lag is 5 s, it has received every write that other regions acknowledged more than
    5 s ago. The lag keeps growing while another region is unreachable. The last known lag is the
    lag at the time of the last contact. While a node of the primary region is down, a further line
    shows the lower lag of atomic and DynamoDB tables.
    """
    with connect_to(nodes) as client:
        survey = RegionSurvey(client)
    topology = survey.topology
    reports = {region.name: region for region in regions_of(topology, survey.statuses)}
    documents: list[dict[str, object]] = []
    rows: list[list[str]] = []
    for name, members in survey.members.items():
        # The report is None if the cluster has only this region, or if the region is leaving.
        report = reports.get(name)
        reachable = survey.reachable(name)
        replicated = report.partitions_whole if report and reachable else None
        role, state = _role(survey, name), _state(survey, name, report)
        documents.append(
            {
                "name": name,
                "role": role,
                "nodes": [member.name for member in members],
                "reachable_nodes": reachable,
                "state": state,
                "partitions": topology.ring_size,
                "replicated_partitions": replicated,
                "behind_us": report.behind_us if report else None,
                "last_lag_us": report.last_lag_us if report else None,
                "atomic_lag_us": report.atomic_lag_us if report else None,
                "last_atomic_lag_us": report.last_atomic_lag_us if report else None,
            }
        )
        rows.append(
            [
                name,
                role,
                f"{len(reachable)} of {len(members)}",
                state,
                "-" if replicated is None else f"{replicated} of {topology.ring_size}",
                lag_text(report.behind_us) if report else "-",
                lag_text(report.last_lag_us) if report else "-",
            ]
        )
    out.json(documents)
    out.table(
        ["region", "role", "nodes up", "state", "partitions", ">lag", ">last known lag"], rows
    )
    for note in filter(None, map(atomic_lag_note, reports.values())):
        out.line(note)


def _role(survey: RegionSurvey, name: str) -> str:
    if name == survey.primary:
        return "primary"
    is_next = name == region_name(target_primary_region(survey.topology))
    return "becoming primary" if is_next else "secondary"


def _state(survey: RegionSurvey, name: str, report: Region | None) -> str:
    """Return the most serious condition that applies to a region."""
    if not survey.reachable(name):
        return "unreachable"
    if survey.is_fenced(name):
        return "fenced"
    if survey.is_leaving(name):
        return "leaving"
    if report and any(survey.reachable(other) for other in report.unheard):
        return "network partition"
    if survey.unreachable(name):
        return "degraded"
    lacks_partitions = report is not None and report.partitions_whole < survey.topology.ring_size
    return "catching up" if lacks_partitions or survey.has_lagging_node(name) else "up"


def promote(
    name: Annotated[str, "NAME", "The region that becomes the primary region."],
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Make another region the primary region, without losing any writes.

    The primary region runs the leaders of all atomic and DynamoDB tables. Both regions must be up,
    and all tables remain available. The command waits until the new primary region has all data of
    these tables. If the primary region is down, use 'kvorum region failover' instead.

    Ctrl-C stops the command but not the change. To cancel or reverse the change, promote the
    previous primary region.
    """
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS) as client:
        survey = RegionSurvey(client)
        _check_can_be_primary(survey, name)
        if not survey.reachable(survey.primary):
            raise BadRequest(
                f"the primary region {survey.primary} is unreachable, so it cannot hand over its "
                "data. Wait until it is back. If it is lost, use `kvorum region failover "
                f"{name}`, which can lose recent writes"
            )
        epoch = _move_primary_region(client, name)
    out.json({"primary": name, "epoch": epoch})
    out.line(f"ok: {name} is now the primary region")


def _move_primary_region(client: Client, region: str) -> int:
    """Make ``region`` the primary region, and wait until the change is complete.

    Returns the epoch (version number) of the topology in which the change was requested.
    """
    epoch = client.change_member(region, "home")
    watch_moves(client, lambda topology: not is_promoting(topology), _promotion_progress_text)
    topology = client.learn_topology()
    primary = region_name(primary_region_of(topology.members, topology.voters))
    if primary != region:
        raise BadRequest(
            f"the change was canceled by another command; the primary region is {primary}"
        )
    return epoch


def _promotion_progress_text(topology: Topology, statuses: Statuses) -> str:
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


def _check_can_be_primary(survey: RegionSurvey, name: str, lost: Collection[str] = ()) -> None:
    survey.check_can_change(name)
    # If all staying regions are lost, the cluster cancels the removal of the others by itself.
    staying = [region for region in survey.members if not survey.is_leaving(region)]
    if name not in staying and any(region not in lost for region in staying):
        raise BadRequest(
            f"region {name} is leaving the cluster, so it cannot become the primary region. To "
            f"keep it, run `kvorum region remove {name} --undo`"
        )
    if not survey.reachable(name):
        raise BadRequest(
            f"region {name} is unreachable, so it cannot become the primary region. `kvorum "
            "region list` shows which regions are up"
        )


def failover(
    name: Annotated[str, "NAME", "The surviving region that becomes the primary region."],
    also_lost: AlsoLost = None,
    incomplete: Incomplete = False,
    yes: Yes = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Declare the primary region lost, and make another region the primary. This can lose writes.

    Writes that the primary region had not yet replicated are lost, including writes to atomic and
    DynamoDB tables. The command shows the last known replication lag and asks for confirmation. A
    failover cannot be undone: nodes of the lost region that come back are fenced, which means that
    they keep their data but refuse all requests.

    The command refuses while a node of the primary region responds. In that case, use 'kvorum
    region promote', which loses nothing. Point --nodes at a surviving region.
    """
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS) as client:
        survey = RegionSurvey(client)
        lost = list(dict.fromkeys([survey.primary, *(also_lost or [])]))
        _check_failover(survey, name, lost)
        epoch = declare_lost(client, survey.topology, survey.statuses, lost, yes, incomplete)
        epoch = _finish_failover(client, name, lost) or epoch
    lags = {one.name: one.last_lag_us for one in regions_of(survey.topology, survey.statuses)}
    out.json({"primary": name, "lost": lost, "epoch": epoch, "last_lag_us": lags.get(name)})
    out.line(f"ok: {name} is now the primary region; declared lost: {', '.join(lost)}")


def _check_failover(survey: RegionSurvey, name: str, lost: list[str]) -> None:
    """Raise unless ``name`` can become the primary and exactly the ``lost`` regions are down."""
    survey.check_can_change(name, *lost)
    if name == survey.primary:
        raise BadRequest(
            f"{name} is already the primary region. Name the surviving region that should take "
            "over; `kvorum region list` shows all regions"
        )
    if name in lost:
        raise SettingsInvalid(
            f"{name} cannot both become the primary region and be declared lost with --also-lost"
        )
    if responding := survey.reachable(survey.primary):
        raise BadRequest(
            f"the primary region {survey.primary} is still reachable (responding nodes: "
            f"{', '.join(responding)}). Use `kvorum region promote {name}`, which loses no "
            f"writes. If {survey.primary} cannot hand over its data, stop the responding nodes "
            "and run this command again"
        )
    _check_can_be_primary(survey, name, lost)
    _check_exactly_lost(survey, lost)


def _check_exactly_lost(survey: RegionSurvey, lost: list[str]) -> None:
    """Raise unless the ``lost`` regions are unreachable, and all other staying regions are not."""
    for region in survey.members:
        if region in lost and survey.reachable(region):
            raise BadRequest(f"region {region} is still reachable, so omit --also-lost {region}")
        if region not in lost and not survey.reachable(region) and not survey.is_leaving(region):
            raise BadRequest(
                f"region {region} is unreachable too, and may still be working with "
                f"{lost[0]}. Wait until {region} is back, or declare it lost as well with "
                f"--also-lost {region}"
            )


def _finish_failover(client: Client, name: str, lost: list[str]) -> int | None:
    """After a failover, make ``name`` the primary region if the cluster chose another region.

    This is necessary only if several regions survive. Returns the epoch (version number) of the
    topology with the change, or None if no change was needed.
    """
    try:
        topology = client.learn_topology()
        primary = region_name(primary_region_of(topology.members, topology.voters))
        if primary == name and not is_promoting(topology):
            return None
        out.note(
            f"Declared lost: {', '.join(lost)}. The primary role is now moving to {name}. This "
            "step loses no further writes."
        )
        return _move_primary_region(client, name)
    except KvorumError as error:
        error.add_note(
            f"The cluster already continues without {' and '.join(lost)}. To finish the "
            f"failover, run `kvorum region promote {name}`."
        )
        raise


def remove(
    name: Annotated[str, "NAME", "The region to remove."],
    lost: Annotated[
        bool,
        "--lost",
        (
            "Remove the region only if it is lost. The command fails if any of the region's "
            "nodes responds."
        ),
    ] = False,
    also_lost: AlsoLost = None,
    incomplete: Incomplete = False,
    yes: Yes = False,
    undo: Undo = False,
    no_wait: NoWait = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Remove a secondary region. If the region is unreachable, this can lose writes.

    If all nodes of the region respond, they hand over their data and then exit, and nothing is
    lost. Ctrl-C stops the command but not the removal. Until the nodes have exited, --undo
    cancels the removal.

    If no node of the region responds, the region is declared lost, and so are the writes that it
    had not yet replicated. This cannot be undone, so the command shows the last known replication
    lag and asks for confirmation. If only some of the nodes respond, the command refuses.
    """
    if undo and (lost or also_lost):
        raise SettingsInvalid("a region that was declared lost stays lost, so --undo cannot help")
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS) as client:
        survey = RegionSurvey(client)
        regions = list(dict.fromkeys([name, *(also_lost or [])]))
        survey.check_can_change(*regions)
        members = [member.name for member in survey.members[name]]
        is_lost = not undo and not survey.reachable(name)
        if not undo:
            for region in regions:
                _check_removal(survey, region, lost or bool(also_lost))
        elif not any(member.state for member in survey.members[name]):
            raise BadRequest(f"region {name} is not leaving")
        if is_lost:
            _check_exactly_lost(survey, regions)
            out.note(f"No node of region {name} responds, so it cannot hand over its data.")
            epoch = declare_lost(client, survey.topology, survey.statuses, regions, yes, incomplete)
        else:
            epoch = client.change_member(name, "stay" if undo else "leave", of_region=True)
            if not undo and not no_wait:
                watch_leave(client, name, "kvorum region remove", epoch, members)
    out.json(
        {"region": name, "nodes": members, "lost": is_lost, "leaves": not undo, "epoch": epoch}
    )
    outcome = "was declared lost" if is_lost else leave_outcome(undo, no_wait)
    for region in regions:
        out.line(f"ok: region {region} {outcome}")


def _check_removal(survey: RegionSurvey, name: str, only_if_lost: bool) -> None:
    """Raise unless ``name`` is a secondary region that is either entirely up or entirely down."""
    responding, silent = survey.reachable(name), survey.unreachable(name)
    if len(survey.members) == 1:
        raise BadRequest(f"{name} is the only region, so it cannot be removed")
    if name == survey.primary:
        command = "promote" if responding else "failover"
        raise BadRequest(
            f"{name} is the primary region. First make another region the primary with `kvorum "
            f"region {command} NAME`"
        )
    if responding and silent:
        raise BadRequest(
            f"only part of region {name} is reachable (responding: {', '.join(responding)}; not "
            f"responding: {', '.join(silent)}). To remove it without loss, start the missing "
            "nodes. To declare it lost, stop the responding nodes. Then run this command again"
        )
    if responding and only_if_lost:
        raise BadRequest(
            f"region {name} is still reachable. Omit --lost and --also-lost to remove it without "
            "losing writes"
        )
    if silent and survey.is_leaving(name):
        raise BadRequest(
            f"region {name} became unreachable while it was leaving. To declare it lost, run "
            f"`kvorum region remove {name} --undo`, and then repeat this command"
        )
    if survey.is_leaving(name):
        raise BadRequest(
            f"region {name} is already leaving. `kvorum status` shows the progress, and `kvorum "
            f"region remove {name} --undo` cancels the removal"
        )


def split(
    name: Annotated[str, "NAME", "The fenced region."],
    incomplete: Incomplete = False,
    yes: Yes = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Run a fenced region as a separate cluster, which can never be merged with the other again.

    A region is fenced after the other regions have declared it lost. Use this command to export the
    writes that only the fenced region has. Its nodes then accept writes again, so keep applications
    away from them. The other cluster is not affected.

    First block all traffic to the surviving regions, and point --nodes at the fenced region.
    """
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS, region=name) as client:
        survey = RegionSurvey(client)
        staying = map(region_name, survey.topology.regions)
        others = [region for region in staying if not survey.is_fenced(region)]
        if name not in survey.members or not survey.is_fenced(name):
            raise BadRequest(
                f"no node of region {name} reports that it is fenced. Block all traffic to the "
                f"surviving regions, and point --nodes at a node of {name}"
                f"{_advice_for_unfenced(survey, name)}"
            )
        if not others:
            raise BadRequest(f"{name} knows of no other region that it could continue without")
        epoch = declare_lost(client, survey.topology, survey.statuses, others, yes, incomplete)
    out.json({"region": name, "lost": others, "epoch": epoch})
    out.line(f"ok: {name} now runs as a separate cluster, without {' and '.join(others)}")


def _advice_for_unfenced(survey: RegionSurvey, name: str) -> str:
    """Name the command that splits off an isolated region which does not know that it is lost."""
    if [region for region in survey.members if survey.reachable(region)] != [name]:
        return ""
    silent = [region for region in survey.members if region not in (name, survey.primary)]
    if name != survey.primary:
        command = f"failover {name}"
    elif silent:
        command = f"remove {silent.pop(0)} --lost"
    else:
        return ""
    also_lost = "".join(f" --also-lost {region}" for region in silent)
    return (
        f". Nodes are fenced only after they have reached a surviving region. If {name} was "
        f"declared lost and has been isolated since then, run `kvorum region {command}{also_lost}` "
        "against the same nodes instead"
    )
