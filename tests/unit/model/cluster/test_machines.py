"""Which nodes form a machine, and what users call it."""

import pytest

from kvorum.model.cluster.machines import (
    count_sharing_a_machine,
    failure_domains,
    machine_begun_as,
    machine_named,
    machines_by_member,
    machines_of,
    unambiguous_name,
)
from kvorum.model.cluster.topology import Member


def members_of(*nodes: str) -> list[Member]:
    """Return members for texts of the form ``name@host`` or ``name@host@region``."""
    parts = [[*node.split("@"), ""] for node in nodes]
    return [
        Member(number, part[0], part[1], 7000 + number, region=part[2])
        for number, part in enumerate(parts, 1)
    ]


def layout(*nodes: str) -> dict[str, list[int]]:
    machines = machines_of(members_of(*nodes))
    return {machine.name: [member.id for member in machine.members] for machine in machines}


def test_nodes_with_one_host_are_one_machine_named_after_their_common_stem():
    nodes = ("m1-1@10.0.0.1", "m2-1@db.example", "m1-2@10.0.0.1", "m2-2@DB.example.")
    assert layout(*nodes) == {"m1": [1, 3], "m2": [2, 4]}
    assert machines_by_member(members_of(*nodes))[4].name == "m2"


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "::1"])
def test_each_loopback_node_is_a_machine(host):
    assert layout(f"m-1@{host}", f"m-2@{host}") == {"m-1": [1], "m-2": [2]}
    assert machine_named(members_of(f"m-1@{host}", f"m-2@{host}"), "m") is None
    assert machine_named(members_of(f"m-1@{host}"), host) is None


def test_each_pod_is_a_machine_and_their_stem_names_none():
    pods = ("kv-0@kv-0.kv.svc", "kv-1@kv-1.kv.svc")
    assert layout(*pods) == {"kv-0": [1], "kv-1": [2]}
    assert machine_named(members_of(*pods), "kv") is None


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        (("a@h1", "b@h1", "c@h2"), {"h1": [1, 2], "c": [3]}),
        (("n-1@h1", "n-2@h1", "n-3@h2", "n-4@h2"), {"h1": [1, 2], "h2": [3, 4]}),
        (("m-1@h1", "m-2@h1", "m@h2"), {"h1": [1, 2], "m": [3]}),
        (("m-1@m", "m-2@m", "c@h2"), {"m": [1, 2], "c": [3]}),
        (("m@m", "b@m", "c@h2"), {"m:*": [1, 2], "c": [3]}),
    ],
)
def test_machine_without_an_unambiguous_stem_is_named_after_its_host(nodes, expected):
    assert layout(*nodes) == expected


def test_machine_is_found_by_name_or_host_but_not_by_one_of_its_nodes():
    members = members_of("m1-1@h1", "m1-2@h1", "m2-1@h2")
    first, second = machines_of(members)
    found = [machine_named(members, name) for name in ("m1", "H1", "m2", "m2-1", "m1-1", "m3")]
    assert found == [first, first, second, second, None, None]


@pytest.mark.parametrize(("host", "expected"), [("h1", "h1"), ("a", "a:*")])
def test_machine_that_began_as_one_node_keeps_its_name_and_has_another(host, expected):
    members = members_of(f"a@{host}", "b@h2", f"a-2@{host}", "b-2@h3")
    grown = machines_of(members)[0]
    assert (grown.name, unambiguous_name(members, grown)) == ("a", expected)
    assert machine_named(members, "a") == machine_named(members, expected) == grown
    assert [machine_begun_as(members, name) for name in ("a", "a-2", "b")] == [grown, None, None]


def test_nodes_of_a_region_on_a_single_machine_count_separately():
    members = members_of("a@h1", "b@h1", "c@h2", "d@h3@far", "e@h3@far")
    assert failure_domains(members) == {1: 1, 2: 1, 3: 3, 4: 4, 5: 5}


def test_owners_share_a_machine_also_if_it_is_the_only_one_but_not_on_loopback():
    groups = [(1, 2), (1, 3), (2, 3)]
    hosts = [("h1", "h1", "h2"), ("h1",) * 3, ("127.0.0.1",) * 3]
    clusters = [members_of(*(f"n{i}@{host}" for i, host in enumerate(each))) for each in hosts]
    assert [count_sharing_a_machine(members, groups) for members in clusters] == [1, 3, 0]
