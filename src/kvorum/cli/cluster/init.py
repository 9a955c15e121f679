"""``kvorum init``: writes the initial topology of a cluster and reports how balanced it is."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final

import msgspec

from kvorum.cli.framework.member_argument import members_from_texts
from kvorum.cli.framework.output import out
from kvorum.cli.node.settings import write_new
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.host_checks import is_loopback, is_wildcard
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import (
    DEFAULT_N,
    DEFAULT_PARTITIONS,
    ENTROPY_BYTES,
    Topology,
    durability_from_text,
    encode_topology,
    make_topology,
)
from kvorum.model.placement.report import PlacementReport, uneven_zones_warning
from kvorum.model.quorum import DurabilityName
from kvorum.status.json_views import text_document
from kvorum.status.rebalance_progress import evaluate_topology

DEFAULT_QUORUM: Final = 2


def init(
    file: Annotated[Path, "FILE", "The topology file to write."],
    node: Annotated[
        list[str],
        "--node, --machine NAME=HOST:PORT[,cores=N][,region=R][,zone=Z][,weight=N]",
        "A node or machine of the cluster. Repeat the option for each. With cores=N, the machine "
        "runs the nodes NAME-1 to NAME-N on consecutive ports.",
    ],
    n: Annotated[
        int,
        "--n N",
        (
            "The replication factor: the number of replicas of each record. It cannot be changed "
            "later. With fewer nodes, each node that joins adds a replica."
        ),
    ] = DEFAULT_N,
    partitions: Annotated[
        int,
        "--partitions N",
        (
            "The number of partitions into which the data is divided. The number must be a "
            "power of two, and cannot be changed later."
        ),
    ] = DEFAULT_PARTITIONS,
    r: Annotated[
        int | None,
        "--r N",
        "The read quorum of the default table: how many replicas must respond to a read. "
        "Defaults to 2, or to the replication factor if that is smaller.",
    ] = None,
    w: Annotated[
        int | None,
        "--w N",
        "The write quorum of the default table: how many replicas must acknowledge a write. "
        "Defaults to 2, or to the replication factor if that is smaller.",
    ] = None,
    durability: Annotated[
        DurabilityName,
        "--durability",
        (
            "How many replicas must sync a write to disk before the write is acknowledged. "
            "Applies to the default table."
        ),
    ] = "quorum",
    force: Annotated[bool, "--force", "Overwrite FILE if it exists."] = False,
) -> None:
    """Write the topology file for a new cluster.

    Start every node with a copy of this file. Each run of this command defines a different cluster,
    and nodes refuse to open data directories that belong to another cluster.
    """
    members = members_from_texts(node, 1)
    _check_regions(node)
    for option, quorum in (("--r", r), ("--w", w)):
        if quorum is not None and not 1 <= quorum <= n:
            raise SettingsInvalid(
                f"{option} {quorum}: must be between 1 and n={n}, the replication factor"
            )
    topology = make_topology(
        members,
        n,
        partitions,
        os.urandom(ENTROPY_BYTES),
        DEFAULT_QUORUM if r is None else r,
        DEFAULT_QUORUM if w is None else w,
        durability_from_text(durability),
    )
    if any(is_loopback(member.host) or is_wildcard(member.host) for member in topology.members):
        # Imported here because the module is slow to load.
        from kvorum.server.net.listen import check_reachable

        check_reachable(topology.members)
    exists = (
        f"{file} already exists. A new topology file defines a different cluster; to "
        "overwrite the file anyway, add --force"
    )
    write_new(file, encode_topology(topology), exists, force=force)
    show(file, topology, evaluate_topology(topology))


def _check_regions(node: Sequence[str]) -> None:
    """Require that either all nodes or none of them specify a region.

    Otherwise a node whose region was forgotten would end up in the default region, ``home``.
    """
    without = [text.partition("=")[0] for text in node if ",region=" not in text]
    if without and len(without) < len(node):
        raise SettingsInvalid(
            f"node {without[0]} has no region, but other nodes have one. Give a region to all "
            "nodes or to none"
        )


def show(file: Path, topology: Topology, report: PlacementReport) -> None:
    """Print the members of a new topology and the balance of its partitions."""
    members = [msgspec.structs.asdict(member) for member in topology.members]
    out.json(
        {
            "file": text_document(str(file)),
            "cluster": topology.cluster_id.hex(),
            "n": topology.n,
            "partitions": topology.ring_size,
            "members": members,
            "placement": report,
        }
    )
    has_regions = len(topology.regions) > 1
    out.table(
        [
            "node",
            "!address",
            *(["region"] if has_regions else []),
            "zone",
            ">weight",
            ">partitions",
            ">first owner of",
        ],
        [
            [
                share.name,
                member.address,
                *([region_name(member.region)] if has_regions else []),
                member.zone,
                str(share.weight),
                str(share.replicas),
                str(share.firsts),
            ]
            for member, share in zip(
                sorted(topology.members, key=lambda member: (member.region, member.id)),
                report.shares,
                strict=True,
            )
        ],
    )
    out.line(
        f"{file}: cluster {topology.cluster_id.hex()}, "
        f"n={topology.n}{' in each region' if has_regions else ''}, {topology.ring_size} "
        f"partitions; balance {report.efficiency:.2f} (1.00 is a perfectly even load), or at "
        f"worst {report.after_loss:.2f} if one node fails"
    )
    if (replicas := min(len(entry.owners) for entry in topology.partitions)) < topology.n:
        out.note(
            f"there are nodes for only {replicas} of {topology.n} replicas"
            f"{' in some regions' if has_regions else ''}; nodes that join later add the others"
        )
    if text := uneven_zones_warning(topology.members):
        out.note(text)
    if report.zone_violations:
        out.note(
            f"the replicas of {report.zone_violations} partitions are not spread over as many "
            "zones as possible, so a zone failure can affect several replicas of the same data"
        )
