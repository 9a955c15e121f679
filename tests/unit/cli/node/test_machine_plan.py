"""Which nodes ``kvorum serve`` runs on a machine, and with which arguments."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from kvorum.base.config import NodeConfig
from kvorum.cli.node.machine_plan import MachineOptions, is_machine, plan_machine
from kvorum.client.net.addresses import Address
from kvorum.errors import SettingsInvalid
from kvorum.features.rebalancing.transitions import successor_of
from kvorum.model.cluster.topology import Member, Topology, encode_topology, make_topology
from kvorum.server.disk.datadir import open_data
from tests.support.machine_topologies import machines_topology
from tests.support.members import ENTROPY

FOUNDING = machines_topology(3, 2)
M2 = "10.0.0.2"


def options(
    data: Path | None,
    cores: int | None,
    topology: Topology | None = FOUNDING,
    name: str = "m2",
    join: str | None = None,
    **addresses: Address,
) -> MachineOptions:
    by_option = {f"--{option}": address for option, address in addresses.items()}
    file = Path("t.json") if topology is not None else None
    return MachineOptions(name, cores, data, file, topology, join, "", by_option)


def arguments(machine: MachineOptions) -> dict[str, dict[str, str]]:
    commands = plan_machine(machine).commands
    return {name: dict(zip(w[::2], w[1::2], strict=True)) for name, w in commands.items()}


def store(folder: Path, name: str, topology: Topology, newest: Topology | None = None) -> None:
    member = topology.named(name)
    assert member is not None
    assert open_data(topology, member, folder, "lmdb", NodeConfig()).close(0)
    if newest is not None:
        (folder / "store/members.json").write_bytes(encode_topology(newest))


def without(topology: Topology, name: str) -> Topology:
    members = [replace(m, state="lost") if m.name == name else m for m in topology.members]
    return successor_of(topology, 1, members)


def test_without_cores_option_the_machine_runs_the_nodes_that_the_topology_lists(tmp_path):
    assert is_machine(options(tmp_path, None))
    assert arguments(options(tmp_path, None)) == {
        name: {"--name": name, "--data": str(tmp_path / name), "--topology": "t.json"}
        for name in ("m2-1", "m2-2")
    }


@pytest.mark.parametrize("cores", [None, 1])
def test_single_node_is_not_mistaken_for_a_machine(cores: int | None, tmp_path: Path) -> None:
    for other in ("db-1", "db-2"):
        members = (Member(1, "db", M2, 7401), Member(2, other, M2, 7402))
        assert not is_machine(options(tmp_path, cores, make_topology(members, 1, 8, ENTROPY), "db"))
    assert not is_machine(options(tmp_path, cores, name="m2-1"))
    assert not is_machine(options(tmp_path, cores, None, "new", join=M2))
    elsewhere = Address("10.0.0.9", 7401)
    assert not is_machine(options(tmp_path, cores, join=M2, listen=elsewhere))


def test_more_cores_join_on_the_following_ports_through_other_machines(tmp_path: Path) -> None:
    store(tmp_path / "m2-1", "m2-1", FOUNDING)
    new = arguments(options(tmp_path, 4, None))["m2-4"]
    assert (new["--listen"], new["--engine"]) == (f"{M2}:7404", "lmdb")
    assert new["--join"] == "10.0.0.1:7401,10.0.0.2:7401,10.0.0.3:7401"
    assert "--topology" not in arguments(options(tmp_path, 4))["m2-4"]


def test_fewer_cores_keep_running_the_members_that_have_data_here(tmp_path: Path) -> None:
    assert list(plan_machine(options(tmp_path, 1)).commands) == ["m2-1"]
    store(tmp_path / "m2-2", "m2-2", FOUNDING)
    plan = plan_machine(options(tmp_path, 1))
    assert (list(plan.commands), plan.surplus) == (["m2-1", "m2-2"], ["m2-2"])


def test_node_that_has_left_is_skipped_until_its_directory_is_removed(tmp_path: Path) -> None:
    store(tmp_path / "m2-2", "m2-2", FOUNDING, without(FOUNDING, "m2-1"))
    assert list(arguments(options(tmp_path, None))) == ["m2-2"]
    # The file still lists the earlier node of this name, which the cluster would reject.
    again = arguments(options(tmp_path, 2))["m2-1"]
    assert (again["--listen"], "--topology" in again) == (f"{M2}:7401", False)
    store(tmp_path / "m2-1", "m2-1", FOUNDING)
    plan = plan_machine(options(tmp_path, 2))
    assert (list(plan.commands), plan.left) == (["m2-2"], {"m2-1": tmp_path / "m2-1"})


def test_machine_that_has_left_does_not_join_again_as_a_single_node(tmp_path: Path) -> None:
    store(tmp_path / "m2-1", "m2-1", FOUNDING, without(without(FOUNDING, "m2-1"), "m2-2"))
    machine = options(tmp_path, None, None, join="10.0.0.1", listen=Address(M2, 7401))
    assert is_machine(machine)
    assert not plan_machine(machine).commands


def test_unknown_machine_is_refused_with_the_known_ones(tmp_path: Path) -> None:
    with pytest.raises(SettingsInvalid, match=r"'m9'.*m1, m2, m3"):
        plan_machine(options(tmp_path, 2, name="m9"))


def ports(cores: int, **addresses: Address) -> dict[str, list[int]]:
    nodes = arguments(options(None, cores, listen=Address(M2, 7401), **addresses)).values()
    return {
        option: [int(node[f"--{option}"].rpartition(":")[2]) for node in nodes]
        for option in ("listen", *addresses)
    }


def test_64_cores_have_distinct_default_ports_and_earlier_layouts_keep_theirs() -> None:
    http, admin = Address(M2, 7480), Address("0.0.0.0", 7490)
    assert ports(64, http=http, admin=admin, dynamodb=Address(M2, 8000)) == {
        "listen": [*range(7401, 7465)],
        "http": [*range(7480, 7490), *range(7590, 7644)],
        "admin": [*range(7490, 7554)],
        "dynamodb": [*range(8000, 8064)],
    }
    consecutive = [*range(7480, 7496)]
    assert ports(16, http=http)["http"] == consecutive
    assert ports(16, http=http, admin=Address("127.0.0.1", 7490))["http"] == consecutive
    assert ports(16, http=http, admin=Address(M2, 9000))["http"] == consecutive
    with pytest.raises(SettingsInvalid, match="9001"):
        ports(2, http=Address(M2, 9000), admin=Address(M2, 9001))
