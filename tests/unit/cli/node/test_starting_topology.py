"""Whether a node that the original topology file lists starts from that file."""

from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from kvorum.cli.node import starting_topology
from kvorum.cli.node.join import _check_predecessor_is_gone
from kvorum.errors import TRANSIENT_ERRORS, NoNodeReachable, SettingsInvalid
from kvorum.model.cluster.topology import Topology
from tests.support.machine_topologies import machines_topology

FILE = machines_topology(4, 1)
NAME, OLD, NEW = "m4-1", "10.0.0.4:7401", "10.0.0.9:7401"


def changed(**fields: object) -> Topology:
    return replace(FILE, members=(*FILE.members[:3], replace(FILE.members[3], **fields)))


LOST, MOVED, ADDED_AGAIN = changed(state="lost"), changed(host="10.0.0.9"), changed(id=5)
GONE = replace(FILE, members=FILE.members[:3])
DOWN, NOT_ASKED = NoNodeReachable("down"), AssertionError("a restart must not need other nodes")


@pytest.fixture
def starts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def decide(stored, running, listen, join="10.0.0.1") -> bool:
        client = Mock(**{"learn_topology.side_effect": [running]})
        monkeypatch.setattr(starting_topology, "connect_to", lambda *_, **__: nullcontext(client))
        monkeypatch.setattr(
            starting_topology, "stored_topologies", lambda _: [stored] if stored else []
        )
        return starting_topology.starts_from_file(FILE, NAME, join, listen, tmp_path, None)

    return decide


@pytest.mark.parametrize(
    ("stored", "running", "listen", "from_file"),
    [
        pytest.param(None, DOWN, OLD, True, id="first node of a new cluster"),
        pytest.param(None, FILE, OLD, True, id="late founder or new disk"),
        pytest.param(None, GONE, OLD, False, id="removed"),
        pytest.param(None, LOST, OLD, False, id="being removed"),
        pytest.param(None, ADDED_AGAIN, OLD, False, id="new disk after it was added again"),
        pytest.param(None, MOVED, NEW, False, id="new disk after a move"),
        pytest.param(FILE, NOT_ASKED, OLD, True, id="restart"),
        pytest.param(FILE, FILE, NEW, False, id="move"),
        pytest.param(FILE, DOWN, NEW, True, id="move while the cluster is down"),
        pytest.param(MOVED, NOT_ASKED, NEW, False, id="restart after a move"),
        pytest.param(ADDED_AGAIN, NOT_ASKED, OLD, False, id="restart after it was added again"),
    ],
)
def test_running_cluster_overrides_the_file(starts, stored, running, listen, from_file) -> None:
    assert starts(stored, running, listen) == from_file


def test_without_join_the_file_applies_unless_the_node_was_added_again(starts) -> None:
    assert starts(None, NOT_ASKED, None, join=None)
    assert not starts(ADDED_AGAIN, NOT_ASKED, None, join=None)


def test_join_address_of_another_cluster_is_refused(starts) -> None:
    with pytest.raises(SettingsInvalid, match=FILE.cluster_id.hex()):
        starts(None, replace(FILE, cluster_id=bytes(len(FILE.cluster_id))), OLD)


@pytest.mark.parametrize(("name", "listen"), [(NAME, NEW), ("other", OLD)])
def test_join_is_retried_while_its_predecessor_is_being_removed(name: str, listen: str) -> None:
    with pytest.raises(TRANSIENT_ERRORS, match=NAME):
        _check_predecessor_is_gone(LOST, name, listen)
    _check_predecessor_is_gone(GONE, name, listen)
