"""Adds a new node to a running cluster, before the node starts.

The node sends a join request to any member, and starts with the topology in the response. The
topology is saved in the data directory, so that the next start does not depend on other nodes. A
node that has data is already a member, and only announces its address if that has changed.

Everything that can refuse the start is checked before the request that changes the topology.
"""

import contextlib
import os
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from kvorum.base.backoff import Backoff
from kvorum.base.quantities import rough_duration_text
from kvorum.base.retry import retry_transient
from kvorum.base.terminal_text import joined_lines
from kvorum.cli.framework.common_options import CHANGE_TIMEOUT_SECONDS, connect_to
from kvorum.cli.framework.output import out
from kvorum.cli.node.settings import read_address, read_topology
from kvorum.client.inspection_results import answers_in
from kvorum.client.net.addresses import Address
from kvorum.client.net.credentials import read_connection_config
from kvorum.client.sync_client import Client
from kvorum.errors import (
    BadRequest,
    KvorumError,
    NodeTooOld,
    NoNodeReachable,
    QuorumNotMet,
    SettingsInvalid,
)
from kvorum.model.cluster.host_checks import advertised_host_error, is_loopback
from kvorum.model.cluster.node_names import number_of
from kvorum.model.cluster.regions import HOME, region_from_text, region_name
from kvorum.model.cluster.topology import (
    MAX_MEMBER_ID,
    Member,
    Topology,
    decode_topology,
    encode_topology,
)
from kvorum.model.placement.report import uneven_zones_warning
from kvorum.server.disk.atomic_write import write_atomically
from kvorum.server.disk.datadir import TOPOLOGY_FILE, cannot_use, has_data
from kvorum.server.disk.engine_registry import BUILT_IN
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER, engine_folder
from kvorum.server.net.listen import check_reachable
from kvorum.status.rebalance_progress import planned_transfers, seconds_to_move
from kvorum.storage.engine import StorageError
from kvorum.storage.identity import Identity, read_identity

# The similarity, from 0 to 1, above which a new region name is reported as a possible typo.
TYPO_CUTOFF: Final = 0.7


class JoinOptions(NamedTuple):
    """The options that place a joining node in the cluster."""

    zone: Annotated[
        str, "--zone ZONE", "With --join: the node's failure domain, such as a rack."
    ] = ""
    weight: Annotated[
        int,
        "--weight N",
        "With --join: the node's share of the data, relative to the other nodes.",
        {"min": 1},
    ] = 1
    region: Annotated[
        str,
        "--region NAME",
        "With --join: the node's region. Each region has its own replicas of all data. An "
        "unknown name creates a new region.",
    ] = ""


DEFAULT_JOIN_OPTIONS: Final = JoinOptions()


def joined_topology(
    name: str,
    join: str | None,
    listen: str | None,
    join_options: JoinOptions,
    data: Path | None,
    secure: Path | None,
    machine: str = "",
) -> Topology:
    """Return the topology to start with, joining the cluster first if that is necessary.

    ``machine`` is the name of the machine if this is one of the nodes of ``--cores``.
    """
    saved = data / TOPOLOGY_FILE if data is not None else None
    if saved is not None and saved.exists():
        topology = read_topology(saved)
        _check_region(topology, name, join_options.region)
        known = {member.name: Address(member.host, member.port) for member in topology.members}
        if join is None or listen is None or known.get(name) == read_address("--listen", listen):
            return topology
    if join is None:
        raise SettingsInvalid(_no_cluster_message(data))
    if listen is None:
        raise SettingsInvalid(
            "--join needs --listen HOST:PORT, the address at which other nodes can reach this node"
        )
    _check_addresses(join, listen)
    owner = _identity_of(data) if data is not None else None
    if data is not None:
        _check_directory(data, name, owner)

    def enter() -> tuple[bytes, str]:
        file = str(secure or "")
        try:
            # Ignore KVORUM_REGION, because it may name the region that this node will create.
            client = connect_to(
                join, secure=file, timeout_seconds=CHANGE_TIMEOUT_SECONDS, region=""
            )
        except NodeTooOld as error:
            raise SettingsInvalid(f"cannot join: {error}") from None
        with client:
            if owner is not None:
                return _announce_address(name, listen, owner, client)
            return _join_as_new_member(name, listen, join_options, machine, client)

    def report_wait(error: KvorumError) -> None:
        reason = "no response yet" if isinstance(error, NoNodeReachable) else str(error)
        out.note(f"waiting to join {name} to the cluster at {join}: {reason}")

    try:
        document, message = retry_transient(enter, report_wait)
    except BadRequest as error:
        raise SettingsInvalid(f"cannot join: {error}") from None
    if data is not None:
        # The next start reads the topology from this file.
        write_atomically(data / TOPOLOGY_FILE, document)
    out.note(message)
    return decode_topology(document)


def _no_cluster_message(data: Path | None) -> str:
    """Return the error message for a node that was started without a way to find its cluster."""
    situation = "no cluster was specified."
    if data is not None and has_data(data) and (owner := _identity_of(data)) is not None:
        situation = f"{data} belongs to node {owner.name} in cluster {owner.cluster}."
    elif data is not None:
        situation = f"{data} contains no node data, and no cluster was specified."
    return (
        f"{situation} Use --topology FILE with the file from which the cluster was created. "
        "Alternatively, use --join HOST:PORT with the address of any node in the cluster, and "
        "give this node's own address with --listen HOST:PORT"
    )


def _check_directory(data: Path, name: str, owner: Identity | None) -> None:
    """Refuse a data directory that the node could not use after it has changed the topology."""
    if owner is not None and owner.name != name:
        raise SettingsInvalid(
            f"{data} belongs to node {owner.name}, not {name}. Use --name {owner.name}, or give "
            "each node a directory of its own"
        )
    if not os.access(data, os.W_OK):
        raise SettingsInvalid(f"the data directory {data} is not writable for this user")
    if owner is None and not has_data(data):
        for engine in BUILT_IN:
            folder = engine_folder(data, engine)
            if folder.is_dir() and any(map(Path.is_file, folder.iterdir())):
                raise SettingsInvalid(
                    f"{folder} has a node's records, but {data / STORE_FOLDER} is empty. Mount "
                    "or put back that folder, or join with an empty data directory"
                )


def _check_addresses(join: str, listen: str) -> None:
    """Reject an unusable ``--listen`` address, or a ``--join`` address that is this node's own."""
    own = read_address("--listen", listen)
    if problem := advertised_host_error(own.host, ()):
        raise SettingsInvalid(f"--listen: {problem}")
    try:
        nodes = read_connection_config(join).addresses
    except BadRequest as error:
        raise SettingsInvalid(f"--join: {error}") from None
    if nodes == [own]:
        raise SettingsInvalid(
            f"--join {own} is this node's own address; specify a node that is already in the "
            "cluster"
        )


def _check_reachable(name: str, listen: str, topology: Topology) -> None:
    """Reject a loopback address if other members run on other machines."""
    own = Member(MAX_MEMBER_ID, name, *read_address("--listen", listen))
    check_reachable([own, *(member for member in topology.members if member.name != name)])


def _check_region(topology: Topology, name: str, region: str) -> None:
    """Raise ``SettingsInvalid`` if ``--region`` contradicts the region of an existing member."""
    member = topology.named(name)
    if region and member is not None and member.region != region_from_text(region):
        raise SettingsInvalid(
            f"{name} belongs to region {region_name(member.region)}, and a node cannot change "
            "its region. Remove it with `kvorum leave`, and join it again as a new node"
        )


def warn_of_ignored_join_options(topology: Topology, name: str, join_options: JoinOptions) -> None:
    """Warn if --zone or --weight are ignored, because the node has joined with other values."""
    member = topology.named(name)
    if member is None:
        return
    ignored = []
    if join_options.zone and join_options.zone != member.zone:
        ignored.append(f"--zone {shlex.quote(join_options.zone)}")
    if join_options.weight != DEFAULT_JOIN_OPTIONS.weight and join_options.weight != member.weight:
        ignored.append(f"--weight {join_options.weight}")
    if ignored:
        options = " ".join(ignored)
        out.note(
            f"warning: ignoring {options}, because {name} is already a member of the cluster. "
            f"To apply the change, run: kvorum set-node {name} {options}"
        )


def _region_to_join(topology: Topology, typed: str) -> str:
    """Return the name of the region that the new node joins."""
    regions = [region_name(region) for region in topology.regions]
    if typed or HOME in regions:
        return typed or HOME
    if len(regions) > 1:
        raise BadRequest(
            f"the cluster has several regions ({', '.join(regions)}); choose one with --region"
        )
    return regions[0]


def _similar_region(region: str, known: Sequence[str]) -> str:
    """Return an existing region whose name is similar to ``region``, or "" if there is none."""
    from difflib import get_close_matches  # Imported here because few nodes create a region.

    def without_number(name: str) -> str:
        return name.rstrip("0123456789")

    others = [name for name in known if without_number(name) != without_number(region)]
    return next(iter(get_close_matches(region, others, 1, TYPO_CUTOFF)), "")


def _beside_neighbors(
    topology: Topology, host: str, machine: str, options: JoinOptions
) -> JoinOptions:
    """Return the options of a new node, completed from the other nodes of its machine.

    In another zone than its neighbors, the node would get replicas that they already have.
    """
    neighbors = [member for member in topology.staying if member.host == host]
    if not machine:
        region = region_from_text(options.region) if options.region else None
        zones = [other.zone for other in neighbors if region in (None, other.region)]
        inherits = zones and not options.zone and not is_loopback(host)
        return options._replace(zone=zones[0]) if inherits else options
    for neighbor in neighbors:
        if number_of(neighbor.name, machine):
            is_weighted = options.weight != DEFAULT_JOIN_OPTIONS.weight
            weight = options.weight if is_weighted else neighbor.weight
            return JoinOptions(
                neighbor.zone, weight, options.region or region_name(neighbor.region)
            )
    options = _beside_neighbors(topology, host, "", options)
    # Among nodes without zones, a zone of its own would get a replica of every partition. Nodes on
    # a loopback address need one, because their host does not show that they belong together.
    if not options.zone and (is_loopback(host) or any(other.zone for other in topology.staying)):
        return options._replace(zone=machine)
    return options


def _check_predecessor_is_gone(topology: Topology, name: str, listen: str) -> None:
    """Make the caller retry while a force-removed member still has this name or address."""
    own = read_address("--listen", listen)
    for member in topology.members:
        is_predecessor = member.name == name or Address(member.host, member.port) == own
        if is_predecessor and member.state == "lost":
            # The cluster's own refusal would end the service for good, although waiting helps.
            raise QuorumNotMet(
                f"the cluster is still removing the earlier node {member.name} at "
                f"{member.address}; `kvorum status` shows the progress"
            )


def _join_as_new_member(
    name: str, listen: str, join_options: JoinOptions, machine: str, client: Client
) -> tuple[bytes, str]:
    """Join the cluster, and return the encoded topology and a message about the data transfer."""
    before = client.learn_topology()
    _check_predecessor_is_gone(before, name, listen)
    host = read_address("--listen", listen).host
    join_options = _beside_neighbors(before, host, machine, join_options)
    region = _region_to_join(before, join_options.region)
    known = [region_name(existing) for existing in before.regions]
    _check_reachable(name, listen, before)
    # Fetch the node statuses before joining. After joining, the status request would also go to
    # this new node, which is not listening yet.
    statuses = client.statuses()
    wall = time.time_ns() // 1000
    options = join_options._replace(region=region)
    answer = client.add_member(name, listen, wall=wall, **options._asdict())
    topology = decode_topology(answer.document)
    # The first node of a new region becomes the owner of all partitions immediately, but it still
    # has to receive their data.
    owned = sum(answer.member in entry.owners for entry in topology.partitions)
    copies = owned or planned_transfers(topology).get(answer.member, 0)
    seconds = seconds_to_move({answer.member: copies}, statuses)
    uneven = uneven_zones_warning(topology.members)
    where = "" if len(topology.regions) == 1 else f", in region {region}"
    lines = []
    if region not in known:
        where = f", in the new region {region}"
        if similar := _similar_region(region, known):
            lines = [
                f"{region} is a new region; did you mean {similar}? If so, stop this node and "
                f"run `kvorum leave {name}`"
            ]
    text = (
        f"joined cluster {topology.cluster_id.hex()} as {name}{where}; this node will receive "
        f"{copies:,} of {topology.ring_size * topology.n:,} partition replicas, which takes "
        f"{rough_duration_text(seconds)}"
    )
    return answer.document, joined_lines([text, *lines, *([uneven] if uneven else [])])


def _identity_of(data: Path) -> Identity | None:
    """Return the node identity that is stored in a data directory, if any.

    A missing directory is created now, so that an unusable path fails before the node joins.
    """
    try:
        with contextlib.closing(DiskFolder(str(data / STORE_FOLDER))) as folder:
            return read_identity(folder)
    except (OSError, StorageError) as error:
        raise cannot_use(data, error) from error


def _check_stopped(name: str, listen: str, client: Client) -> None:
    """Refuse to take the address of a member that is running, as a cloned machine would."""
    member = client.topology.named(name)
    if member is None or Address(member.host, member.port) == read_address("--listen", listen):
        return
    answers = answers_in(client.statuses())
    if name in answers:
        # This is not ``InUse``, after which a service manager would retry until the original node
        # is restarted, and then succeed.
        raise BadRequest(
            f"{name} is already running at {member.address}, so this data directory is a copy. "
            "To move the node, stop it there first. To add a node, use another --name and an "
            "empty data directory"
        )
    for answer in answers.values():
        if any(peer.name == name and peer.connected and not peer.silent for peer in answer.peers):
            # The caller retries, because the connection to a node that has just died times out.
            raise QuorumNotMet(
                f"{answer.name} is still connected to {name} at {member.address}; stop {name} there"
            )


def _announce_address(name: str, listen: str, owner: Identity, client: Client) -> tuple[bytes, str]:
    """Announce this node's new address, and return the updated topology and a message."""
    topology = client.learn_topology()
    if topology.cluster_id.hex() != owner.cluster:
        raise BadRequest(
            f"the data directory belongs to cluster {owner.cluster}, but the --join address "
            f"belongs to cluster {topology.cluster_id.hex()}. Use another --data directory, or "
            "the address of a node in the original cluster"
        )
    if all(member.id != owner.member for member in topology.members):
        raise BadRequest(
            f"the data directory belongs to {owner.name}, which has left this cluster. Move the "
            "directory away, and join again as a new node"
        )
    _check_reachable(name, listen, topology)
    _check_stopped(name, listen, client)
    epoch = client.change_member(name, "set", address=listen)
    backoff = Backoff()
    while (topology := client.learn_topology()).epoch < epoch:
        time.sleep(backoff.next_pause_seconds())
    return encode_topology(topology), f"the address of {name} is now {listen}"
