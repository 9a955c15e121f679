"""``kvorum serve``: run one node of a cluster in this process, or all nodes of a machine."""

import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from kvorum.base.config import MEANINGS
from kvorum.cli.framework.common_options import EngineName, directory
from kvorum.cli.node.join import (
    DEFAULT_JOIN_OPTIONS,
    JoinOptions,
    joined_topology,
    warn_of_ignored_join_options,
)
from kvorum.cli.node.machine_plan import MachineOptions, is_machine
from kvorum.cli.node.multi_core import COMMAND_VARIABLE, run_machine
from kvorum.cli.node.port_checks import Listener, check_no_port_conflicts
from kvorum.cli.node.settings import (
    VARIABLE_PREFIX,
    SettingsFile,
    read_address,
    read_config,
    read_topology,
)
from kvorum.cli.node.starting_topology import starts_from_file
from kvorum.client.net.addresses import Address
from kvorum.dynamodb.server.runtime import add_native_port
from kvorum.errors import InUse, SettingsInvalid
from kvorum.model.cluster.topology import Topology
from kvorum.server.disk.datadir import check_unlocked
from kvorum.server.disk.engine_registry import VOLATILE
from kvorum.server.http_ports import RunningNode, Service
from kvorum.server.process import NodeOptions, check_machine, run_node
from kvorum.server.signals import Signals, StoppedEarly
from kvorum.server.tls.options import SecureOptions

if TYPE_CHECKING:
    from kvorum.api.http.server import HttpServer

Name = Annotated[str, "--name NAME", "The name of this node or machine in the cluster."]
DataDirectory = Annotated[
    Path | None,
    "--data DIR",
    "The data directory, which is created if it is missing. Required unless the engine is memory.",
    {"check": directory},
]
FoundingTopology = Annotated[
    Path | None,
    "--topology FILE",
    "The initial topology file of the cluster, created by `kvorum init`.",
]
JoinAddresses = Annotated[
    str | None,
    "--join HOST:PORT,...",
    "Join the running cluster that these nodes belong to. If they respond, the cluster overrides "
    "the --topology file.",
]
ListenAddress = Annotated[
    str | None,
    "--listen HOST:PORT",
    "With --join: the address at which other nodes and clients can reach this node.",
]
CoreCount = Annotated[
    int | None,
    "--cores N",
    "Use N CPU cores by running N nodes on this machine, all in the same zone. They are named "
    "NAME-1, NAME-2 and so on, and use consecutive ports. Missing nodes join the cluster. The "
    "default is the nodes that the machine already has, or one node.",
    {"min": 1, "max": 256},
]
HttpAddress = Annotated[
    str | None,
    "--http HOST[:PORT]",
    "Serve the HTTP API at this address. The default port is 7480.",
]
AdminAddress = Annotated[
    str | None,
    "--admin HOST[:PORT]",
    "Serve health checks, metrics and the admin page at this address. The default port is 7490.",
]
DynamodbAddress = Annotated[
    str | None,
    "--dynamodb HOST[:PORT]",
    "Serve the DynamoDB API at this address. The default port is 8000.",
]
InsecureNetwork = Annotated[
    bool,
    "--allow-insecure-network",
    "Allow listening on a non-loopback address without TLS. Anyone on the network can then read "
    "and write all data. Together with --secure, this option makes the node accept unencrypted "
    "connections as well as TLS.",
]
ClusterFile = Annotated[
    Path | None,
    "--secure FILE",
    "Use TLS on all ports, with this cluster file from `kvorum secure init`.",
]
NodeCertificate = Annotated[
    Path | None,
    "--certificate FILE",
    "With --secure: this node's certificate from an external CA, including its chain.",
]
NodeKey = Annotated[Path | None, "--key FILE", "The private key for --certificate."]
AuditLog = Annotated[
    Path | None,
    "--audit FILE",
    "With --secure: append an audit log to this file, as JSON. The log records denied access, "
    "and requests to change tables, users or cluster membership.",
]
LogJson = Annotated[
    bool,
    "--log-json, --json",
    "Write the log, including startup errors, as one JSON document per line.",
]
CutFile = Annotated[
    Path | None,
    "--cut-file FILE",
    "Simulate network partitions between regions, as described in this file. `kvorum up --cut` "
    "writes the file.",
    {"hidden": True},
]
Founding = Annotated[
    bool,
    "--founding",
    "Declare that this is the node's first start in a new cluster, so it has no earlier "
    "data to recover.",
    {"hidden": True},
]
MachineName = Annotated[
    str, "--machine NAME", "Run as one of the nodes of this machine.", {"hidden": True}
]
ParentDescriptor = Annotated[
    int, "--parent-fd N", "Stop when this file descriptor becomes readable.", {"hidden": True}
]
ReadyDescriptor = Annotated[
    int,
    "--ready-fd N",
    "Write a line to this file descriptor when the node is listening.",
    {"hidden": True},
]


def serve(
    name: Name,
    topology: FoundingTopology = None,
    join: JoinAddresses = None,
    listen: ListenAddress = None,
    join_options: JoinOptions = DEFAULT_JOIN_OPTIONS,
    cores: CoreCount = None,
    data: DataDirectory = None,
    engine: EngineName = None,
    config: SettingsFile = None,
    http: HttpAddress = None,
    admin: AdminAddress = None,
    dynamodb: DynamodbAddress = None,
    allow_insecure_network: InsecureNetwork = False,
    secure: ClusterFile = None,
    certificate: NodeCertificate = None,
    key: NodeKey = None,
    audit: AuditLog = None,
    log_json: LogJson = False,
    cut_file: CutFile = None,
    founding: Founding = False,
    parent_fd: ParentDescriptor = -1,
    ready_fd: ReadyDescriptor = -1,
    machine: MachineName = "",
) -> int:
    """Run a node or machine, or join it to a cluster, until SIGTERM or Ctrl-C stops it.

    The node listens on its address in the topology. A node that already has data does not need
    --topology, because it continues with the newest topology that it has stored. Each setting can
    also be given as an environment variable: KVORUM_ followed by the setting's name in uppercase.
    """
    addresses = _addresses(listen, http, admin, dynamodb)
    common = {
        "engine": engine,
        "config": config,
        "secure": secure,
        "certificate": certificate,
        "key": key,
        "audit": audit,
        "allow_insecure_network": allow_insecure_network,
        "log_json": log_json,
        "cut_file": cut_file,
    }
    secured = _secure_options(secure, certificate, key, audit)
    with suppress(StoppedEarly), ExitStack() as as_node:
        signals = as_node.enter_context(Signals(has_parent=parent_fd >= 0))
        as_node.enter_context(_explain_already_running(data))
        settings = read_config(config)
        chosen_engine = engine or settings.engine
        is_volatile = data is None or chosen_engine == VOLATILE
        origin = _cluster_options(topology, join, join_options) if is_volatile else []
        command = _restart_command(origin, addresses, name=name, cores=cores, data=data, **common)
        listed = read_topology(topology) if topology is not None else None
        whole = MachineOptions(name, cores, data, topology, listed, join, chosen_engine, addresses)
        if not machine and is_machine(whole):
            as_node.close()  # The parent has its own handlers, and must see those that nohup set.
            shared = _to_options(machine=name, **join_options._asdict(), **common)
            return run_machine(whole, shared, command, log_json)
        services = _services(addresses)
        options = NodeOptions(
            name,
            data,
            engine or "",
            settings,
            list(services.values()),
            allow_insecure_network,
            secured,
            log_json,
            os.environ.get(COMMAND_VARIABLE, command) if machine else command,
            founding,
            cut_file,
            parent_fd,
            lambda: report_ready(ready_fd),
            extensions=[add_native_port],
            machine=machine,
        )
        document = _starting_topology(options, listed, join, listen, join_options)
        _check_ports(document, name, services)
        return run_node(options, document, signals)
    return 0  # A signal stopped the node during startup.


def _starting_topology(
    options: NodeOptions,
    topology: Topology | None,
    join: str | None,
    listen: str | None,
    join_options: JoinOptions,
) -> Topology:
    """Return the topology from ``--topology`` or the data directory, or else join the cluster."""
    name = options.name
    secure = options.secure.file if options.secure is not None else None
    if topology is None or not starts_from_file(topology, name, join, listen, options.data, secure):
        if listen is not None:
            check_machine(options, read_address("--listen", listen))
        topology = joined_topology(
            name, join, listen, join_options, options.data, secure, options.machine
        )
    warn_of_ignored_join_options(topology, name, join_options)
    return topology


def _secure_options(
    secure: Path | None, certificate: Path | None, key: Path | None, audit: Path | None
) -> SecureOptions | None:
    if secure is None:
        if certificate is not None or key is not None:
            raise SettingsInvalid(
                "--certificate and --key need --secure FILE. That file contains the CA and the "
                "secret from which users' access keys are derived. Create the file with `kvorum "
                "secure init --ca FILE`"
            )
        if audit is not None:
            raise SettingsInvalid(
                "--audit needs --secure FILE, because a cluster without TLS has no users to record"
            )
        return None
    return SecureOptions(secure, certificate, key, audit)


def _to_options(**options: object) -> list[str]:
    """Convert keyword arguments to command-line options, omitting those that are not set."""
    words: list[str] = []
    for name, value in options.items():
        option = f"--{name.replace('_', '-')}"
        if value is True:
            words.append(option)
        elif value not in (None, False, ""):
            words += [option, str(value)]
    return words


def _cluster_options(
    topology: Path | None, join: str | None, join_options: JoinOptions
) -> list[str]:
    """Return the options that tell the node how to find its cluster, without credentials."""
    if topology is not None:
        return _to_options(topology=topology.absolute())
    nodes = (join or "").rpartition("@")[2].partition("/")[0]
    return _to_options(join=nodes, **join_options._asdict())


def _restart_command(origin: list[str], addresses: dict[str, Address], **options: object) -> str:
    """Return a command line that restarts this node from any working directory.

    Settings that are URLs are replaced with ``...``, because they can contain a database password
    and other nodes display this command.
    """
    variables = [
        f"{name}={'...' if name.endswith('URL') else shlex.quote(os.environ[name])}"
        for name in (VARIABLE_PREFIX + setting.upper() for setting in MEANINGS)
        if os.environ.get(name)
    ]
    words = origin + _to_options(
        **{
            name: value.absolute() if isinstance(value, Path) else value
            for name, value in options.items()
        }
    )
    for option, address in addresses.items():
        if option != "--listen" or "--join" in words:
            words += [option, str(address)]
    return " ".join([*variables, shlex.join(["kvorum", "serve", *words])])


def _addresses(
    listen: str | None, http: str | None, admin: str | None, dynamodb: str | None
) -> dict[str, Address]:
    """Parse the addresses that were given, and return them by option name."""
    texts = {"--listen": listen, "--http": http, "--admin": admin, "--dynamodb": dynamodb}
    return {
        option: read_address(option, text) for option, text in texts.items() if text is not None
    }


@contextmanager
def _explain_already_running(data: Path | None) -> Iterator[None]:
    """Replace a "port in use" error with a clearer one if this node is already running."""
    try:
        yield
    except InUse:
        if data is not None:
            check_unlocked(data)
        raise


def report_ready(ready_fd: int) -> None:
    """Tell the parent process, if it has passed ``--ready-fd``, that the node is listening."""
    if ready_fd < 0:
        return
    with suppress(BrokenPipeError):  # The parent process may have exited.
        os.write(ready_fd, b"\n")
    os.close(ready_fd)


def _check_ports(topology: Topology, name: str, services: dict[str, Service]) -> None:
    listeners = [
        Listener(f"node {name}", Address(member.host, member.port))
        for member in topology.members
        if member.name == name
    ]
    check_no_port_conflicts(
        [*listeners, *(Listener(option, service.address) for option, service in services.items())]
    )


def _services(addresses: dict[str, Address]) -> dict[str, Service]:
    """Return the requested HTTP services, by option name."""
    # The services are imported only when needed, so that other nodes and commands start faster.
    factories: dict[str, Callable[[RunningNode, Address], HttpServer]] = {}
    if "--http" in addresses:
        from kvorum.api.rest.api import RestApi

        factories["--http"] = RestApi.of_node
    if "--admin" in addresses:
        from kvorum.api.admin.server import AdminPort

        factories["--admin"] = AdminPort
    if "--dynamodb" in addresses:
        from kvorum.dynamodb.server.service import DynamoApi

        factories["--dynamodb"] = DynamoApi.of_node
    return {option: Service(addresses[option], factory) for option, factory in factories.items()}
