"""The ``kvorum dynamodb`` command: one node with the DynamoDB API, for development and tests."""

import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from threading import Thread
from typing import Annotated, Final

from kvorum.base.file_errors import using
from kvorum.base.overrides import override
from kvorum.base.variables import SECURE_VARIABLE
from kvorum.cli.framework.common_options import connect_to, directory, note_substitute_engine
from kvorum.cli.framework.output import out
from kvorum.cli.local.initial_topology import FIRST_PORT, HOST, local_topology
from kvorum.cli.node.port_checks import Listener, check_no_port_conflicts
from kvorum.cli.node.serve import ParentDescriptor, ReadyDescriptor, report_ready
from kvorum.cli.node.settings import SettingsFile, read_address, read_config
from kvorum.client.net.addresses import Address
from kvorum.dynamodb.emulator.behaviors import Behavior, behaviors_without
from kvorum.dynamodb.emulator.service import EmulatorApi
from kvorum.dynamodb.server.runtime import add_native_port
from kvorum.errors import SettingsInvalid
from kvorum.local.child_processes import TOPOLOGY_FILE
from kvorum.model.cluster.host_checks import is_loopback
from kvorum.model.cluster.topology import (
    CLUSTER_ID_BYTES,
    Member,
    Topology,
    encode_topology,
    make_topology,
)
from kvorum.model.key_hashing import REPEATABLE_HASH_KEY
from kvorum.model.quorum import Durability
from kvorum.server.disk.atomic_write import write_atomically
from kvorum.server.disk.datadir import has_data
from kvorum.server.disk.engine_registry import VOLATILE, development_engine
from kvorum.server.http_ports import RunningNode, Service
from kvorum.server.process import NodeOptions, run_node
from kvorum.server.signals import Signals

NODE: Final = "a"
# The number of partitions. It is small because a Scan has to read every partition.
PARTITIONS: Final = 4
POLL_SECONDS: Final = 0.02

ApiAddress = Annotated[
    str, "--listen HOST[:PORT]", "The address on which to serve the DynamoDB API."
]
SeedFolder = Annotated[
    Path | None,
    "--load PATH",
    "Create the tables of a CloudFormation, SAM or serverless template, or of a NoSQL Workbench "
    "model. A directory can contain several of these, definitions named NAME.table.json, and "
    "items in files named NAME.items.*.",
    {"check": directory},
]
Parameters = Annotated[
    list[str] | None,
    "--parameter NAME=VALUE",
    "The value of a parameter or variable in a template of --load, such as Stage=test or "
    "AWS::StackName=shop. Repeat the option for each one.",
]
DataFolder = Annotated[
    Path | None,
    "--data DIR",
    "Store the tables in this directory. By default, they are kept in memory only.",
    {"check": directory},
]
InsecureNetwork = Annotated[
    bool,
    "--allow-insecure-network",
    "Allow listening on an address that other machines can reach. Anyone who can connect can "
    "then read and write all data.",
]
NativePortNumber = Annotated[
    int,
    "--port PORT",
    "The port on 127.0.0.1 for kvorum's native protocol. The other kvorum commands connect to "
    "this port.",
    {"min": 1, "max": 65535},
]
AdminAddress = Annotated[
    str,
    "--admin HOST[:PORT]",
    "The address for health checks, metrics and the admin page, or off.",
]
Strict = Annotated[
    bool,
    "--strict",
    "Behave as badly as AWS is allowed to, for example with stale reads, short pages and "
    "unprocessed items, so that mistakes in programs show at once. The log explains each case.",
]
Without = Annotated[
    list[str] | None,
    "--without BEHAVIOR",
    f"With --strict: switch off one of {', '.join(Behavior)}. Repeat the option for each one.",
]
ListenPort = Annotated[
    int | None,
    "--listen-port PORT",
    "Replace the port of --listen, as DynamoDB Local's -port does.",
    {"min": 1, "max": 65535, "hidden": True},
]


def dynamodb(
    listen: ApiAddress = "127.0.0.1:8000",
    load: SeedFolder = None,
    data: DataFolder = None,
    allow_insecure_network: InsecureNetwork = False,
    port: NativePortNumber = FIRST_PORT,
    admin: AdminAddress = "127.0.0.1:7490",
    config: SettingsFile = None,
    parameter: Parameters = None,
    strict: Strict = False,
    without: Without = None,
    listen_port: ListenPort = None,
    parent_fd: ParentDescriptor = -1,
    ready_fd: ReadyDescriptor = -1,
) -> int:
    """Run a single node with the DynamoDB API until Ctrl-C, as a replacement for DynamoDB Local.

    The node has no replication, TLS or users, and it accepts any access key and region. To run a
    cluster, use kvorum up --dynamodb or kvorum serve --dynamodb.

    With --load, requests wait until all tables are loaded. Tables that already exist in --data are
    not loaded again.

    The arguments of DynamoDB Local, such as -inMemory, -sharedDb, -dbPath, -port and -cors, are
    accepted too. As in DynamoDB Local, the tables are then stored unless you pass -inMemory: in
    the directory of -dbPath, or else in ./kvorum-dynamodb.

    To start nodes only for the duration of a test command, use kvorum dynamodb run or kvorum
    dynamodb check.
    """
    behaviors = _behaviors(strict, without or [])
    api = read_address("--dynamodb", listen)
    addresses = {
        "--port": Address(HOST, port),
        "--listen": Address(api.host, listen_port or api.port),
    }
    if admin != "off":
        addresses["--admin"] = read_address("--admin", admin)
    check_no_port_conflicts([Listener(option, address) for option, address in addresses.items()])
    for option, address in addresses.items():
        if not is_loopback(address.host) and not allow_insecure_network:
            raise SettingsInvalid(
                f"{option} {address} is reachable from other machines or containers, and anyone "
                "who connects could read and write all data. To accept this risk, add "
                "--allow-insecure-network"
            )
    load_tables = table_loader(load, parameter or [])
    loader = _Loader(partial(load_tables, str(addresses["--port"]))) if load_tables else None
    # Ignore KVORUM_SECURE. This node does not use TLS, so the variable must be meant for another
    # cluster.
    os.environ.pop(SECURE_VARIABLE, None)
    # The admin port opens after the DynamoDB port, and the DynamoDB port opens after the tables are
    # loaded. The admin port's health check therefore succeeds only when loading has finished.
    services = [
        Service(addresses["--listen"], partial(_LoadedApi, behaviors=behaviors, loader=loader))
    ]
    if "--admin" in addresses:
        from kvorum.api.admin.server import AdminPort  # Imported here, so that tests start faster.

        services.append(Service(addresses["--admin"], AdminPort))
    exit_code = 0
    with Signals(has_parent=parent_fd >= 0) as signals:
        settings = read_config(config)
        topology = _topology(data, port, settings.engine)
        is_new = data is None or not has_data(data / NODE)
        engine = VOLATILE if data is None else settings.engine
        if is_new and not engine:
            engine = development_engine()
            note_substitute_engine()
        options = NodeOptions(
            name=NODE,
            data=None if data is None else data / NODE,
            engine=engine,
            config=settings,
            services=services,
            allow_insecure_network=allow_insecure_network,
            founding=is_new,
            parent_fd=parent_fd,
            on_ready=partial(report_ready, ready_fd),
            extensions=[partial(add_native_port, as_emulator=True)],
        )
        exit_code = run_node(options, topology, signals)
    if loader is not None and loader.error is not None:
        raise loader.error
    return exit_code


def _behaviors(strict: bool, without: list[str]) -> frozenset[Behavior]:
    if without and not strict:
        raise SettingsInvalid(
            "--without switches off a behavior of strict mode, so it needs --strict"
        )
    try:
        return behaviors_without(without) if strict else frozenset()
    except ValueError as error:
        raise SettingsInvalid(f"--without: {error}") from None


def table_loader(load: Path | None, assignments: list[str]) -> Callable[[str], None] | None:
    """Read the files of ``--load``, and return a function that loads them at a native address."""
    for assignment in assignments:
        if load is None or "=" not in assignment:
            raise SettingsInvalid(f"--parameter {assignment} needs --load and the form NAME=VALUE")
    if load is None:
        return None
    # Imported here, so that a node without tables to load starts faster.
    from kvorum.dynamodb.seeds.loading import load_seeds, read_seeds

    seeds = read_seeds(load, out, dict(assignment.split("=", 1) for assignment in assignments))
    return lambda nodes: load_seeds(seeds, partial(connect_to, nodes, secure=""), out)


def _topology(data: Path | None, port: int, engine: str) -> Topology:
    """Return the node's topology. The data directory has the same layout as for ``kvorum up``."""
    if data is None:
        members = (Member(1, NODE, HOST, port),)
        entropy = os.urandom(CLUSTER_ID_BYTES) + REPEATABLE_HASH_KEY
        return make_topology(members, 1, PARTITIONS, entropy, default_durability=Durability.NONE)
    topology = local_topology(data, 1, engine, port, PARTITIONS)
    file = data / TOPOLOGY_FILE
    if not file.exists():
        with using(file):
            write_atomically(file, encode_topology(topology))
    return topology


class _Loader(Thread):
    """Loads the tables through the native port, while the node's event loop keeps running."""

    def __init__(self, load: Callable[[], None]) -> None:
        super().__init__(name="load", daemon=True)
        self._load = load
        # The error that made loading fail, if any. The command raises it after the node has
        # stopped.
        self.error: Exception | None = None
        self.is_abandoned = False

    @override
    def run(self) -> None:
        try:
            self._load()
        except Exception as error:
            if not self.is_abandoned:  # Errors are expected once the node is stopping.
                self.error = error


class _LoadedApi(EmulatorApi):
    """The DynamoDB API server. Connections wait in the listen backlog until loading finishes."""

    def __init__(
        self,
        node: RunningNode,
        address: Address,
        behaviors: frozenset[Behavior],
        loader: _Loader | None,
    ) -> None:
        loopback = is_loopback(address.host)
        super().__init__(node.driver, node.config, loopback, node.member.address, behaviors)
        self._loader = loader

    @override
    async def open(
        self, node: RunningNode, address: Address, listening: Sequence[socket.socket]
    ) -> None:
        stop_wanted = node.driver.env.stop_wanted
        await self.prepare()
        if (loader := self._loader) is not None:
            loader.start()
            while loader.is_alive() and not stop_wanted.is_set():
                await asyncio.sleep(POLL_SECONDS)
            loader.is_abandoned = True
            if loader.error is not None:
                stop_wanted.set()
        if not stop_wanted.is_set():
            await super().open(node, address, listening)
