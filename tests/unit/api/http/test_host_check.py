"""A port without authentication refuses the ``Host`` of a web page (DNS rebinding)."""

from typing import Any

import pytest
from msgspec.structs import replace

from kvorum.base.config import NodeConfig, check_config
from kvorum.errors import SettingsInvalid
from tests.support.fakes.http_node import HttpNode
from tests.support.fakes.secure_node import SecureNode
from tests.support.members import next_epoch
from tests.support.mentions import assert_mentions

LOCAL = ["localhost:7480", "10.0.0.1:7480", "[::1]:7480"]
PRIVATE = ["first:7480", "host.docker.internal", "db.shop.svc", "db.shop.svc.cluster.local."]
FOREIGN = ["pages.example:7480", "local.example", "db.svc.example", "first:port", "db.notlocal"]


def ask(node: HttpNode, host: str) -> Any:
    (reply,) = node.client().send(f"GET / HTTP/1.1\r\nHost: {host}\r\n\r\n".encode()).take()
    return reply


def accepted(node: HttpNode, hosts: list[str]) -> list[str]:
    statuses = {host: ask(node, host).status for host in hosts}
    assert set(statuses.values()) <= {200, 421}
    return [host for host, status in statuses.items() if status == 200]


@pytest.mark.parametrize(("loopback", "expected"), [(True, LOCAL), (False, LOCAL + PRIVATE)])
def test_only_names_that_no_stranger_can_own_are_accepted(loopback: bool, expected: list[str]):
    assert accepted(HttpNode(loopback=loopback), LOCAL + PRIVATE + FOREIGN) == expected


@pytest.mark.parametrize("loopback", [True, False])
def test_refusal_names_the_setting_that_accepts_the_name(loopback: bool) -> None:
    refusal = ask(HttpNode(loopback=loopback), "db.example:80")
    assert_mentions(refusal.body.decode(), "db.example", "http_hosts")
    node = HttpNode(loopback=loopback, config=NodeConfig(http_hosts="a.example, DB.example"))
    assert accepted(node, ["db.EXAMPLE:80", *FOREIGN]) == ["db.EXAMPLE:80"]
    node = HttpNode(loopback=loopback, config=NodeConfig(http_hosts="*"))
    assert accepted(node, FOREIGN) == FOREIGN


def test_hosts_of_allowed_origins_and_of_new_members_are_accepted() -> None:
    config = NodeConfig(http_cors_origins="https://app.example:3000", dynamodb_cors_origin="*")
    node = HttpNode(loopback=False, config=config)
    hosts = ["app.example:7480", "db1.example", *FOREIGN]
    assert accepted(node, hosts) == hosts[:1]
    topology = node.one.node.ring.topology
    members = (replace(topology.members[0], host="db1.example"),)
    node.one.node.partitions.change(replace(next_epoch(topology), members=members))
    assert accepted(node, hosts) == hosts[:2]


@pytest.mark.parametrize("is_required", [True, False])
def test_any_name_is_accepted_only_if_credentials_are_required(is_required: bool) -> None:
    node = SecureNode()
    node.api.loopback, node.access.is_required = False, is_required
    assert accepted(node, FOREIGN) == (FOREIGN if is_required else [])


@pytest.mark.parametrize("wrong", ["http://db.example", "db.example:7480", "*.example"])
def test_malformed_name_is_rejected(wrong: str) -> None:
    with pytest.raises(SettingsInvalid, match="http_hosts"):
        check_config(NodeConfig(http_hosts=f"db.example,{wrong}"))
