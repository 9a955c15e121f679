"""The ``kvorum up`` command, which runs a cluster on this machine with one process per node."""

import shlex
import signal
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from kvorum.cli.cluster.certificates import local_file
from kvorum.cli.framework.common_options import EngineName, directory, note_substitute_engine
from kvorum.cli.framework.output import out
from kvorum.cli.local.initial_topology import FIRST_PORT, HOST, local_topology, region_names
from kvorum.cli.local.network_split import cut_regions, reset_cut_file
from kvorum.cli.local.scale import Scaling, is_running
from kvorum.cli.local.scale import scale as scale_cluster
from kvorum.cli.node.port_checks import check_native_ports, further_ports, save_ports
from kvorum.cli.node.settings import DEFAULT_PORTS, SettingsFile, read_config
from kvorum.errors import CommandFailed, InUse
from kvorum.local.child_processes import (
    LocalCluster,
    NodeProcess,
    StopSignals,
    local_members,
    node_document,
)
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import DEFAULT_PARTITIONS, REGIONS_FORMAT, needed_format
from kvorum.server.disk.filesystem import DiskFolder

DYNAMODB_PARTITIONS: Final = 128


Regions = Annotated[
    str,
    "--regions NAME,...",
    "The regions of a new cluster. Each region stores all data. --nodes sets the number of "
    "nodes in each region.",
    {"check": region_names},
]
Cut = Annotated[
    str,
    "--cut REGION,...",
    "Simulate a network partition between these regions and the other regions. Applies to the "
    "cluster that is running in the --data directory.",
    {"check": region_names},
]
Heal = Annotated[bool, "--heal", "End the network partition that --cut started."]
Scale = Annotated[
    int | None,
    "--scale N",
    "Resize the cluster that is running in the --data directory to N nodes in each region.",
    {"min": 1, "max": 100},
]
FewerCopies = Annotated[
    bool, "--fewer-copies", "With --scale, allow fewer nodes than the replication factor."
]
Secure = Annotated[
    bool,
    "--secure",
    (
        "Use TLS and require credentials from clients. The setting is saved in the --data "
        "directory and applies to later runs."
    ),
]

Dynamodb = Annotated[
    bool, "--dynamodb", "Also serve the DynamoDB API, on ports 8000, 8001 and so on."
]
DynamodbPort = Annotated[
    int | None,
    "--dynamodb-port PORT",
    "The first node's port for the DynamoDB API. The default with --dynamodb is 8000.",
    {"min": 1, "max": 65535},
]
HttpPort = Annotated[
    int | None,
    "--http-port PORT",
    "The first node's HTTP port, or 0 to disable HTTP. The default is --port plus 80, or higher "
    "if the cluster has more than 80 nodes.",
    {"min": 0, "max": 65535},
]
AdminPort = Annotated[
    int | None,
    "--admin-port PORT",
    "The first node's admin port, or 0 to disable it. The default is --port plus 90, or higher "
    "if the HTTP ports of the nodes need that port.",
    {"min": 0, "max": 65535},
]
Partitions = Annotated[
    int | None,
    "--partitions N",
    "The number of partitions. It must be a power of two, and cannot be changed later. The "
    "default is 1024. With --dynamodb it is 128, because fewer partitions make a DynamoDB Scan "
    "faster.",
]
POLL_INTERVAL_SECONDS: Final = 0.2
# The exit codes of a node that was stopped or killed on purpose, as opposed to failing.
STOPPED_EXIT_CODES: Final = (0, -signal.SIGINT, -signal.SIGTERM, -signal.SIGKILL)

ALREADY_RUNNING: Final = (
    "the cluster in {} is already running. If one of its nodes is down, `kvorum status` shows "
    "how to restart it. To change the number of nodes, use `kvorum up --scale N`"
)


class UpChangeOptions(NamedTuple):
    """The options that change a running cluster from another terminal."""

    scale: Scale = None
    fewer_copies: FewerCopies = False
    cut: Cut = ""
    heal: Heal = False

    def apply(self, data: Path) -> bool:
        """Apply the requested change. Returns False if no change was requested."""
        if self.scale is not None:
            scale_cluster(data, self.scale, self.fewer_copies)
        elif self.cut or self.heal:
            cut_regions(data, region_names(self.cut))
        return self.scale is not None or bool(self.cut) or self.heal


NO_CHANGE: Final = UpChangeOptions()


def up(
    nodes: Annotated[
        int | None,
        "--nodes N",
        "The number of nodes in each region. The default for a new cluster is 3.",
        {"min": 1, "max": 100},
    ] = None,
    change: UpChangeOptions = NO_CHANGE,
    regions: Regions = "",
    data: Annotated[
        Path,
        "--data DIR",
        "The directory for the cluster's data and logs. It is created if it does not exist.",
        {"check": directory},
    ] = Path("kvorum-data"),
    engine: EngineName = None,
    port: Annotated[
        int,
        "--port PORT",
        "The first node's port. The other nodes use the next higher port numbers.",
        {"min": 1, "max": 65535},
    ] = FIRST_PORT,
    http_port: HttpPort = None,
    admin_port: AdminPort = None,
    dynamodb: Dynamodb = False,
    dynamodb_port: DynamodbPort = None,
    partitions: Partitions = None,
    config: SettingsFile = None,
    secure: Secure = False,
) -> None:
    """Run a cluster on this machine until Ctrl-C, or resize the one that is running.

    The data is kept, and the next kvorum up continues with it. If a node exits, the command reports
    this and the other nodes keep running. The exit code is 1 if a node failed, as opposed to being
    stopped or killed.

    To add or remove nodes, run 'kvorum up --scale N' in another terminal. If you interrupt that
    command, the change continues in the background.
    """
    if change.apply(data):
        return
    engine_name = engine or read_config(config).engine
    if not engine_name:
        note_substitute_engine()
    first_dynamodb_port = dynamodb_port or (DEFAULT_PORTS["--dynamodb"] if dynamodb else 0)
    partition_count = partitions or (
        DYNAMODB_PARTITIONS if first_dynamodb_port else DEFAULT_PARTITIONS
    )
    topology = local_topology(
        data, nodes, engine_name, port, partition_count, region_names(regions)
    )
    members = local_members(topology, data)
    if is_running(data):
        raise InUse(ALREADY_RUNNING.format(data))
    check_native_ports(members)
    file = local_file(data, secure)
    options = ["--config", str(config.absolute())] if config is not None else []
    if needed_format(topology.members) == REGIONS_FORMAT:
        options += ["--cut-file", str(reset_cut_file(data))]
    ports = further_ports(data, members, port, http_port, admin_port, first_dynamodb_port)
    with (
        locked(data),
        StopSignals() as stop,
        LocalCluster(topology, data, engine_name, options, ports, file) as cluster,
    ):
        _start(cluster, stop)
        save_ports(data, cluster.processes.values())
        _print_ready(cluster)
        ended = [cluster.processes[name] for name in watch(cluster, stop)]
        out.note("stopping")
        cluster.stop()
    _report_stopped(data, ended, stop.number != 0)


def _start(cluster: LocalCluster, stop: StopSignals) -> None:
    """Start all nodes, and show progress until they are ready."""
    names = ", ".join(cluster.processes)
    out.note(f"starting nodes {names}; their data and logs are in {cluster.folder}")
    cluster.start()

    def while_waiting(problem: str) -> None:
        stop.check()
        out.progress(problem)

    cluster.wait_until_ready(while_waiting)


@contextmanager
def locked(data: Path) -> Iterator[None]:
    """Lock the cluster's folder, so that other processes can tell that it is in use."""
    with closing(DiskFolder(str(data))) as folder:
        folder.lock()
        yield


def _print_ready(cluster: LocalCluster) -> None:
    addresses = ",".join(cluster.addresses)
    nodes = {node.name: node_document(node) for node in cluster.processes.values()}
    out.json({"ready": True, "addresses": addresses, "nodes": nodes})
    scheme = "https" if cluster.secure else "http"
    firsts = {node.member.region: node for node in reversed(cluster.processes.values())}
    has_regions = len(firsts) > 1
    out.table(
        [
            "node",
            *(["region"] if has_regions else []),
            "!address",
            "!http",
            "!admin page",
            ">process",
        ],
        [
            [
                node.name,
                *([region_name(node.member.region)] if has_regions else []),
                node.address,
                f"{scheme}://{node.http}" if node.http else "none",
                f"{scheme}://{node.admin}/" if node.admin else "none",
                str(node.pid),
            ]
            for node in cluster.processes.values()
        ],
    )
    out.line()
    first = next(iter(cluster.processes.values())).member
    if served := [node.dynamodb for node in cluster.processes.values() if node.dynamodb]:
        ports = ", ".join([str(served[0]), *[str(other.port) for other in served[1:]]])
        out.line(f"DynamoDB's API: {scheme}://{ports}")
    out.line("Ready. In another terminal:")
    if (first.host, first.port) != (HOST, FIRST_PORT):
        # List the nodes of only one region, because a client keeps using the region of the node
        # that responds first.
        local_nodes = [
            process
            for process in cluster.processes.values()
            if process.member.region == first.region
        ]
        out.line(f"  export KVORUM_NODES={','.join(node.address for node in local_nodes)}")
    if cluster.secure:
        out.line(f"  export KVORUM_SECURE={shlex.quote(cluster.secure)}")
    out.line("  kvorum put alice book")
    out.line("  kvorum get alice")
    if has_regions:
        # ``firsts`` is in reverse order, so this is a node of the last region.
        remote_node = next(iter(firsts.values()))
        name = region_name(remote_node.member.region)
        out.line(f"  kvorum get alice --nodes {remote_node.address}     # in {name}")
        out.line(f"  kvorum up --cut {name}")
        out.line("  kvorum up --heal")
    out.line("  kvorum status")
    http = next(iter(cluster.processes.values())).http
    if cluster.secure:
        out.line("  kvorum user add shop --write default --monitor")
    elif http is not None:
        out.line(f"  curl -i http://{http}/tables/default/keys/alice")
    out.line("Press Ctrl-C to stop all nodes. The data directory is kept.")


def _report_stopped(data: Path, ended: list[NodeProcess], stop_requested: bool) -> None:
    """Report the shutdown. Raises ``CommandFailed`` if a node had failed earlier."""
    failed = [
        node.name
        for node in ended
        if node.exit_code not in STOPPED_EXIT_CODES or not stop_requested
    ]
    if failed:
        raise CommandFailed(f"{', '.join(failed)} died; see the logs in {data}")
    out.note(f"stopped; the data is in {data}")
    for node in ended:
        out.note(f"earlier, {node.exit_text()}")


def watch(cluster: LocalCluster, stop: StopSignals) -> list[str]:
    """Supervise the nodes until a stop signal arrives or no node is left running.

    Returns the nodes that died. A node that the user restarted by hand is not included, because the
    user now manages that node.
    """
    dead: list[str] = []
    taken_over: list[str] = []
    scaling = Scaling(cluster)
    nodes = cluster.processes
    while not stop.number and len(dead) + len(taken_over) < len(nodes):
        if stop.take_hangup():
            for node in nodes.values():
                node.signal(signal.SIGHUP)
        for node in list(nodes.values()):
            if node.running or scaling.is_starting(node):
                continue
            if node.name in taken_over:
                # The result is not needed. The call updates the process ID file if the user has
                # restarted the node by hand.
                node.runs_elsewhere()
            elif node.name not in dead:
                # Waiting for the process also removes the node's process ID from its file.
                node.wait()
                if not scaling.has_left(node):
                    dead.append(node.name)
                    report_dead_node(node)
            elif node.runs_elsewhere():
                dead.remove(node.name)
                taken_over.append(node.name)
                out.json({"back": node.name})
                out.line(
                    f"node {node.name} was restarted outside this command, so pressing Ctrl-C "
                    "here will not stop it"
                )
        scaling.poll()
        time.sleep(POLL_INTERVAL_SECONDS)
    cluster.save_topology()
    return dead


def report_dead_node(node: NodeProcess) -> None:
    code = node.exit_code or 0
    out.json({"died": node.name, "exit_code": code})
    out.line(f"{node.exit_text()}; the other nodes keep running. Its log: {node.log}")
    last = node.log_tail().rstrip().splitlines()[-3:]
    for line in last if code != -signal.SIGKILL else []:
        out.line(f"  {line}")
    out.line("To restart it, run this in another terminal in this folder:")
    out.line(f"  {node.command_line}")
