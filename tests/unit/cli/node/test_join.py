"""The checks that a joining node makes before it contacts the cluster."""

from pathlib import Path

import pytest

from kvorum.base.config import NodeConfig
from kvorum.cli.node.join import (
    JoinOptions,
    _beside_neighbors,
    _region_to_join,
    _similar_region,
    joined_topology,
    warn_of_ignored_join_options,
)
from kvorum.errors import BadRequest, SettingsInvalid
from kvorum.model.cluster.topology import encode_topology
from kvorum.server.disk.datadir import TOPOLOGY_FILE, open_data
from tests.support.machine_topologies import machines_topology
from tests.support.members import some_topology


@pytest.mark.parametrize(
    ("join", "listen", "expected"),
    [
        ("10.0.0.1:7401", "0.0.0.0:7401", r"--listen: .*0\.0\.0\.0 .*wildcard"),
        ("10.0.0.1:7401", "[::]:7401", "--listen: .*:: .*wildcard"),
        ("10.0.0.1:7401", "10.0.0.4:0", "--listen: .* from 1 to 65535"),
        ("10.0.0.1:7401", "224.0.0.1:7401", "--listen: .* cannot be a node's address"),
        ("10.0.0.1:0", "10.0.0.4:7401", "--join: .* from 1 to 65535"),
        ("10.0.0.4", "10.0.0.4:7401", "this node's own address"),
    ],
)
def test_join_rejects_unusable_address_immediately(join: str, listen: str, expected: str) -> None:
    with pytest.raises(SettingsInvalid, match=expected):
        joined_topology("d", join, listen, JoinOptions(), None, None)


def test_error_for_a_missing_topology_does_not_suggest_creating_a_cluster(
    tmp_path: Path,
) -> None:
    with pytest.raises(SettingsInvalid, match=r"no node data.*no cluster") as refused:
        joined_topology("a", None, None, JoinOptions(), tmp_path, None)
    assert "kvorum init" not in str(refused.value)
    topology = some_topology()
    assert open_data(topology, topology.members[0], tmp_path, "lmdb", NodeConfig()).close(0)
    assert joined_topology("a", None, None, JoinOptions(), tmp_path, None) == topology
    (tmp_path / TOPOLOGY_FILE).unlink()
    with pytest.raises(SettingsInvalid, match=f"in cluster {topology.cluster_id.hex()}. Use"):
        joined_topology("a", None, None, JoinOptions(), tmp_path, None)


def test_node_without_a_region_setting_joins_the_default_region_or_the_only_one() -> None:
    def joins(*regions: str, typed: str = "") -> str:
        return _region_to_join(some_topology(4, 2, regions=regions), typed)

    assert joins("") == joins("", "us") == "home"
    assert joins("eu") == "eu"
    assert joins("eu", "us", typed="asia") == "asia"
    with pytest.raises(BadRequest, match=r"several regions \(eu, us\); choose one"):
        joins("eu", "us")


@pytest.mark.parametrize(
    ("region", "meant"),
    [("us-est", "us-east"), ("eu-west-2", ""), ("asia", ""), ("hom", "home")],
)
def test_new_region_name_is_checked_for_typos(region: str, meant: str) -> None:
    assert _similar_region(region, ["home", "us-east", "eu-west-1"]) == meant


def test_existing_member_cannot_change_region(tmp_path: Path) -> None:
    topology = some_topology(4, 2, regions=("eu", "us"))
    (tmp_path / TOPOLOGY_FILE).write_bytes(encode_topology(topology))
    assert joined_topology("b", None, None, JoinOptions(region="us"), tmp_path, None) == topology
    with pytest.raises(SettingsInvalid, match=r"\bb .*region us.*cannot change"):
        joined_topology("b", None, None, JoinOptions(region="eu"), tmp_path, None)


def test_serve_warns_when_it_ignores_the_zone_of_an_existing_member(
    capsys: pytest.CaptureFixture[str],
) -> None:
    topology = some_topology()
    warn_of_ignored_join_options(topology, "a", JoinOptions(zone=topology.members[0].zone))
    assert capsys.readouterr().err == ""
    warn_of_ignored_join_options(topology, "a", JoinOptions(zone="north", weight=2))
    assert "kvorum set-node a --zone north --weight 2" in capsys.readouterr().err


def test_new_node_joins_the_zone_of_the_other_nodes_on_its_machine() -> None:
    def zone(host: str, machine: str, typed: str = "", zones: bool = True) -> str:
        topology = machines_topology(3, 2, ("north", "south", "west") if zones else ("",))
        return _beside_neighbors(topology, host, machine, JoinOptions(zone=typed)).zone

    assert zone("10.0.0.3", "m3") == zone("10.0.0.3", "m3", "north") == "west"
    assert zone("10.0.0.3", "") == zone("10.0.0.3", "other") == "west"
    assert zone("10.0.0.3", "", "north") == zone("10.0.0.4", "m4", "north") == "north"
    assert zone("10.0.0.4", "m4") == "m4"
    assert zone("10.0.0.4", "") == zone("10.0.0.4", "m4", zones=False) == ""
