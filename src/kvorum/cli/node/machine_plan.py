"""Decides which nodes ``kvorum serve`` runs on a machine, and with which arguments.

The nodes of the machine NAME are called NAME-1, NAME-2 and so on, and each has a subdirectory of
``--data``. If the machine began as the single node NAME, that node keeps its name and its place in
``--data`` itself, and counts as the first one.

The plan is made from local files alone, because a machine must start while the others are down. The
newest topology that any of its nodes has stored says which nodes are members. A node that is not a
member joins the cluster, unless its data directory shows that it was one and has left.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.cli.node.port_checks import Listener, check_no_port_conflicts, hosts_overlap
from kvorum.cli.node.settings import DEFAULT_PORTS
from kvorum.client.net.addresses import Address
from kvorum.errors import SettingsInvalid
from kvorum.local.child_processes import PORT_MAX
from kvorum.model.cluster.lost_regions import is_active, is_newer
from kvorum.model.cluster.machines import machines_of
from kvorum.model.cluster.node_names import number_of, numbered_name
from kvorum.model.cluster.topology import Member, Topology
from kvorum.server.disk.datadir import has_data
from kvorum.server.disk.engine_choice import has_former_default
from kvorum.server.disk.engine_registry import package_problem
from kvorum.server.disk.stored_node import stored_identity, stored_topologies

# The default HTTP and admin ports are only ten apart. The HTTP ports that would reach the admin
# ports are raised by this much, so that the eleventh node serves HTTP on port 7590.
HTTP_PORT_JUMP: Final = 100
# A new node asks at most this many other machines to admit it.
JOIN_MACHINES_MAX: Final = 5


class MachineOptions(NamedTuple):
    """The options of ``kvorum serve`` that differ between the nodes of a machine."""

    name: str
    cores: int | None  # None runs the nodes that the machine already has.
    data: Path | None
    topology_file: Path | None
    topology: Topology | None  # The content of that file.
    join: str | None
    engine: str  # From the command line or the settings, or empty.
    addresses: Mapping[str, Address]  # The first node's address for each option.


class MachinePlan(NamedTuple):
    """The nodes of a machine."""

    # The arguments of each node to run, without those that are the same for all nodes.
    commands: dict[str, list[str]]
    # The nodes that are skipped because they have left the cluster, with their data directories.
    left: dict[str, Path]
    # The members beyond ``--cores``. Those that have their data here are run nevertheless, because
    # the cluster would otherwise miss their replicas.
    surplus: list[str]


def is_machine(options: MachineOptions) -> bool:
    """Return whether the options describe several nodes, or one that is not called ``--name``."""
    if options.cores is not None and options.cores > 1:
        return True
    folders = list(_find_folders(options).values())
    is_listed = options.topology is not None and options.topology.named(options.name) is not None
    if folders == [options.data] or (is_listed and not folders):
        return False
    machine = _Machine(options)
    # Even if all of them have left, the nodes of a machine must not give way to a new node NAME.
    has_only_subfolders = bool(folders) and options.data not in folders
    return has_only_subfolders or any(
        machine.node_name(number) != options.name for number in machine.numbers_to_run()
    )


def plan_machine(options: MachineOptions) -> MachinePlan:
    """Return the nodes to run. Raises ``SettingsInvalid``."""
    machine = _Machine(options)
    numbers = machine.numbers_to_run()
    check_no_port_conflicts(
        Listener(f"the {option} of {machine.node_name(number)}", address)
        for number in numbers
        for option, address in machine.addresses_of(number).items()
    )
    cores = options.cores
    return MachinePlan(
        {machine.node_name(number): machine.arguments_of(number) for number in numbers},
        {
            machine.node_name(number): folder
            for number, folder in machine.folders.items()
            if machine.has_left(number)
        },
        [
            member.name
            for number, member in machine.members.items()
            if cores is not None and number > cores and not member.state
        ],
    )


def _find_folders(options: MachineOptions) -> dict[int, Path]:
    """Return the data directories that the machine's nodes have used, by node number."""
    data, name = options.data, options.name
    if data is None:
        return {}
    try:
        folders = {
            number: folder
            for folder in data.iterdir()
            if folder.name != name and (number := number_of(folder.name, name)) and has_data(folder)
        }
        if 1 not in folders and has_data(data):
            identity = stored_identity(data)
            if identity is None or identity.name == name:
                folders[1] = data
    except OSError:
        return {}  # If the directory is unusable, and not just new, the nodes report why.
    return dict(sorted(folders.items()))


class _Machine:
    """The state of a machine's nodes, as the local files show it. Nodes are numbered."""

    def __init__(self, options: MachineOptions) -> None:
        self._options = options
        self._file = options.topology
        self.folders = _find_folders(options)
        self._identities = {
            number: identity
            for number, folder in self.folders.items()
            if (identity := stored_identity(folder)) is not None
        }
        self._newest = self._newest_topology()
        self.members = self._find_members()
        first = self.members.get(1)
        self._began_as_one_node = (
            self.folders[1] == options.data
            if 1 in self.folders
            else first is not None and first.name == options.name
        )

    def _newest_topology(self) -> Topology | None:
        newest = self._file
        for folder in self.folders.values():
            for topology in stored_topologies(folder):
                if newest is None or (
                    topology.cluster_id == newest.cluster_id and is_newer(topology, newest)
                ):
                    newest = topology
        return newest

    def _find_members(self) -> dict[int, Member]:
        """Return the members that belong to this machine, judging by their names and hosts."""
        if self._newest is None:
            return {}
        members: dict[int, Member] = {}
        # NAME-1 is sorted after NAME, and so takes its place if the cluster has both.
        for member in sorted(self._newest.members, key=lambda member: member.name):
            if (number := number_of(member.name, self._options.name)) and member.state != "lost":
                members[number] = member
        members = dict(sorted(members.items()))
        hosts = {member.host for number, member in members.items() if number in self.folders}
        if "--listen" in self._options.addresses:
            hosts.add(self._options.addresses["--listen"].host)
        elif not hosts and members:
            hosts.add(next(iter(members.values())).host)
        return {number: member for number, member in members.items() if member.host in hosts}

    def node_name(self, number: int) -> str:
        name = self._options.name
        return name if number == 1 and self._began_as_one_node else numbered_name(name, number)

    def has_left(self, number: int) -> bool:
        """Return whether a data directory belongs to a former member of the cluster."""
        identity, newest = self._identities.get(number), self._newest
        return (
            identity is not None
            and newest is not None
            and identity.cluster == newest.cluster_id.hex()
            and identity.member < newest.next_member
            and not is_active(newest, identity.member)
        )

    def numbers_to_run(self) -> list[int]:
        cores = self._options.cores
        numbers = set(self.folders)
        if cores is not None and (cores > 1 or numbers or self.members):
            numbers.update(range(1, cores + 1))
        elif self._began_as_one_node:
            # Other members with similar names may have commands and directories of their own.
            numbers.update(self.members.keys() & {1})
        else:
            numbers.update(self.members)
        return sorted(number for number in numbers if not self.has_left(number))

    def addresses_of(self, number: int) -> dict[str, Address]:
        """Return a node's address for each option that was given."""
        given = self._options.addresses
        addresses = {
            option: self._address_after(option, first, number - 1, number)
            for option, first in given.items()
        }
        http, admin = given.get("--http"), given.get("--admin")
        if (
            http is not None
            and admin is not None
            and (http.port, admin.port) == (DEFAULT_PORTS["--http"], DEFAULT_PORTS["--admin"])
            and addresses["--http"].port >= admin.port
            and hosts_overlap(http, admin)
        ):
            addresses["--http"] = Address(http.host, addresses["--http"].port + HTTP_PORT_JUMP)
        return addresses

    def _address_after(self, option: str, first: Address, distance: int, number: int) -> Address:
        port = first.port + distance
        if not 0 < port <= PORT_MAX:
            raise SettingsInvalid(
                f"{option}: port {port} for {self.node_name(number)} is out of range"
            )
        return Address(first.host, port)

    def arguments_of(self, number: int) -> list[str]:
        """Return the arguments of ``kvorum serve`` that are specific to one node."""
        options, name = self._options, self.node_name(number)
        words = ["--name", name]
        if options.data is not None:
            words += ["--data", str(options.data if name == options.name else options.data / name)]
        addresses, join = self.addresses_of(number), options.join
        if self._starts_from_file(number):
            words += ["--topology", str(options.topology_file)]
        elif number not in self.folders:
            addresses.setdefault("--listen", self._address_to_join(number, addresses))
            join = join or ",".join(self._contacts(name))
        if join:
            words += ["--join", join]
        if number not in self.folders and not options.engine and self._identities:
            sibling, identity = next(iter(self._identities.items()))
            # The option would count as a choice, and keep this node on LMDB for good.
            if not has_former_default(self.folders[sibling], identity.engine) or package_problem():
                words += ["--engine", identity.engine]
        for option, address in addresses.items():
            words += [option, str(address)]
        return words

    def _starts_from_file(self, number: int) -> bool:
        """Return whether ``--topology`` lists this node, and not an earlier one of that name."""
        if self._file is None:
            return False
        listed = self._file.named(self.node_name(number))
        identity = self._identities.get(number)
        if listed is None or self._newest is None:
            return False
        if identity is not None and identity.cluster != self._file.cluster_id.hex():
            return True  # The node refuses to start, and says why.
        return is_active(self._newest, listed.id)

    def _address_to_join(self, number: int, addresses: Mapping[str, Address]) -> Address:
        """Return the native address of a node without data, which follows its neighbors'."""
        if "--listen" in addresses:
            return addresses["--listen"]
        if not self.members:
            raise SettingsInvalid(self._unknown_machine_text())
        nearest = min(self.members, key=lambda known: abs(known - number))
        neighbor = Address(self.members[nearest].host, self.members[nearest].port)
        return self._address_after("--cores", neighbor, number - nearest, number)

    def _contacts(self, name: str) -> Iterator[str]:
        """Yield the addresses of members that a new node can ask to admit it."""
        if self._newest is None or not self.members:
            raise SettingsInvalid(self._unknown_machine_text())
        others = [member for member in self._newest.staying if member.name != name]
        for machine in machines_of(others)[:JOIN_MACHINES_MAX]:
            yield machine.members[0].address

    def _unknown_machine_text(self) -> str:
        name = self._options.name
        situation = f"no topology that lists the nodes of {name} was found."
        if self._newest is not None:
            known = ", ".join(machine.name for machine in machines_of(self._newest.members))
            situation = f"the topology has no machine {name!r}; its machines are {known}."
        return (
            f"{situation} For a new cluster, use --topology FILE. To add this machine to a "
            "cluster, use --join HOST:PORT with the address of any of its nodes, and give this "
            "machine's own address with --listen HOST:PORT"
        )
