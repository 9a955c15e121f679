"""The list of admin ports for Prometheus's HTTP service discovery."""

import json

import pytest
from msgspec.structs import replace

from kvorum.api.admin.scrape_targets import ScrapeTargets
from kvorum.api.admin.server import AdminPort
from kvorum.client.net.addresses import Address
from kvorum.errors import QuorumNotMet
from tests.support.fakes.admin import ADDRESS, ask, idle_node
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

FOUNDED = some_topology(3, 3)
A, B, C = (replace(one, host=f"10.0.0.{one.id}", port=7401) for one in FOUNDED.members)
TOPOLOGY = replace(FOUNDED, members=(A, B, C))


def targets_after_status_of_b(admin_address):
    targets = ScrapeTargets(A, Address("0.0.0.0", 7490))
    status = replace(OneNode(B.id, topology=FOUNDED).node.status(0), admin_address=admin_address)
    targets.learn(TOPOLOGY, {B.name: status})
    return targets


def listed(targets, *members):
    return [group.targets[0] for group in targets.groups(replace(TOPOLOGY, members=members))]


@pytest.mark.parametrize(
    ("stated", "target"),
    [
        ("10.1.0.2:9000", "10.1.0.2:9000"),
        ("[fd00::2]:9000", "[fd00::2]:9000"),
        ("0.0.0.0:9000", "10.0.0.2:9000"),
        ("[::]:9000", "10.0.0.2:9000"),
        ("127.0.0.1:9000", "10.0.0.2:9000"),
        ("", "10.0.0.2:7490"),
    ],
)
def test_target_is_the_address_by_which_other_machines_reach_the_admin_port(stated, target):
    targets = targets_after_status_of_b(stated)
    assert listed(targets, A, B, C) == ["10.0.0.1:7490", target, "10.0.0.3:7490"]


def test_member_that_is_down_keeps_its_target_until_it_moves_or_is_removed():
    targets = targets_after_status_of_b("10.0.0.2:9000")
    targets.learn(TOPOLOGY, {B.name: QuorumNotMet("b is unreachable")})
    assert listed(targets, B) == listed(targets, replace(B, state="leaving")) == ["10.0.0.2:9000"]
    assert listed(targets, replace(B, host="10.0.0.9")) == ["10.0.0.9:7490"]
    assert listed(targets, A, replace(B, state="lost")) == ["10.0.0.1:7490"]


def test_all_members_are_listed_even_if_no_status_can_be_read():
    class Unreachable:
        async def statuses(self):
            raise QuorumNotMet("no node is reachable")

        client = statuses

    one = OneNode(count=3)
    response = ask(AdminPort(idle_node(one), ADDRESS, Unreachable()), "/metrics/targets")
    groups = json.loads(response.body)
    assert [group["labels"]["__meta_kvorum_node"] for group in groups] == [
        member.name for member in one.topology.members
    ]
    assert groups[0]["labels"]["__meta_kvorum_region"] == "home"
    assert one.node.status(0).admin_address == str(ADDRESS)
