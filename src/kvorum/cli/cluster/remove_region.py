"""Gives up whole regions as lost, for ``kvorum remove`` and ``kvorum topology recover``."""

from typing import Annotated, Final

from kvorum.admin.region_status import regions_of
from kvorum.cli.framework.output import out, require_consent
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest
from kvorum.model.cluster.lost_regions import regions_text
from kvorum.model.cluster.regions import home_of, region_from_text, region_name
from kvorum.model.cluster.topology import Topology

Incomplete = Annotated[
    bool, "--incomplete", "With a region: go on although no other one has everything."
]
NOTHING_CHANGED: Final = "nothing was changed"


def give_up(client: Client, regions: list[str], yes: bool, incomplete: bool) -> None:
    """Go on without regions, if the person at the terminal still wants that."""
    topology = client.learn_topology()
    lost = [region_from_text(region) for region in regions]
    staying = [region for region in topology.regions if region not in lost]
    if staying and not incomplete:
        _refuse_incomplete(client, topology, lost, staying)
    if staying and all(region in topology.regions for region in lost):
        require_consent(_question(lost, staying), yes, NOTHING_CHANGED)
    epoch = client.recover_topology(regions=regions)  # It refuses what is impossible.
    members = [member for member in topology.members if member.region in staying]
    home = home_of(members, topology.voters)
    goes = "goes" if len(staying) == 1 else "go"
    out.json({"regions": regions, "epoch": epoch, "home": region_name(home)})
    if home == home_of(topology.members, topology.voters):
        out.line(f"ok: {regions_text(staying)} {goes} on alone")
    else:
        out.line(f"ok: {region_name(home)} is home now")


def _question(lost: list[str], staying: list[str]) -> str:
    """Return what a person has to say yes to: what this does to the other side."""
    there, here = regions_text(lost), regions_text(staying)
    goes = "goes" if len(staying) == 1 else "go"
    return (
        f"Give up {there} as lost? {here} {goes} on alone, without what only {there} had. If any "
        "node there lives, it stands still as soon as it hears of this: it serves nobody, and "
        "keeps all its data. Go on"
    )


def _refuse_incomplete(
    client: Client, topology: Topology, lost: list[str], staying: list[str]
) -> None:
    """Raise if no region that stays has everything: then the others have what it lacks."""
    names = [region_name(region) for region in staying]
    whole = {
        region.name: region.partitions_whole
        for region in regions_of(topology, client.statuses())
        if region.name in names
    }
    best = max(whole, key=lambda region: whole[region], default="")
    lacking = topology.ring_size - whole.get(best, topology.ring_size)
    if lacking:
        raise BadRequest(
            f"{lacking:,} of {topology.ring_size:,} partitions are not whole in "
            f"{region_name(best)}: what only {regions_text(lost)} has is lost. --incomplete goes "
            "on all the same"
        )
