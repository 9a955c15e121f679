"""The checks that the membership commands make before they contact the cluster."""

import pytest
from msgspec.structs import replace

from kvorum.cli.cluster.members import refuse_leave
from kvorum.errors import BadRequest
from kvorum.model.cluster.topology import Topology
from tests.support.members import some_topology


def on_disks(*disks: str) -> Topology:
    topology = some_topology(len(disks))
    members = [
        replace(member, disk=disk) for member, disk in zip(topology.members, disks, strict=True)
    ]
    return replace(topology, members=tuple(members))


def test_removing_the_last_durable_node_requires_the_fewer_copies_flag() -> None:
    topology = on_disks("12ab", "~34cd", "~56ef")
    name, other = topology.members[0].name, topology.members[1].name
    with pytest.raises(BadRequest, match=r"only in memory.*--fewer-copies"):
        refuse_leave(topology, name, undo=False, fewer_copies=False)
    refuse_leave(topology, name, undo=False, fewer_copies=True)
    refuse_leave(topology, other, undo=False, fewer_copies=False)
    for disks in (("12ab", "34cd", "~56ef"), ("~12ab", "~34cd"), ("", "")):
        refuse_leave(on_disks(*disks), name, undo=False, fewer_copies=False)
