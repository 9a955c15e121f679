"""Fails over with ``kvorum region`` on real processes, and then restarts the lost region."""

import json

import pytest

from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import NodePorts, free_ports
from tests.support.command_line import CommandResult, kvorum
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.waiting import wait_until


def test_old_primary_region_continues_after_a_failover_only_if_it_is_split_off() -> None:
    with running_cluster(1, ON_DISK, partitions=16) as cluster:

        def run_at(node: str, command: str) -> CommandResult:
            return kvorum(*command.split(), "--nodes", cluster.processes[node].address)

        def states_at(node: str) -> dict[str, str]:
            regions = json.loads(run_at(node, "region list --json").out or "[]")
            return {region["name"]: region["state"] for region in regions}

        cluster.add_node("b", Address("127.0.0.1", *free_ports(1)), NodePorts(), region="us")
        wait_until(lambda: states_at("b") == {"home": "up", "us": "up"}, "us does not catch up")
        assert run_at("a", "put cart book").code == 0
        cluster.kill("a")
        result = run_at("b", "region failover us --yes")
        assert result.code == 0, result.err
        assert_mentions(result.out, "ok: us", "primary", "lost: home")
        assert list(states_at("b")) == ["us"]

        cluster.processes["a"].start()
        wait_until(lambda: states_at("a").get("home") == "fenced", "the old primary is not fenced")
        assert run_at("b", "region split home --yes").code == 1
        cluster.kill("b")
        result = run_at("a", "region remove us --yes")
        assert result.code == 1
        assert "its nodes are fenced" in result.err

        assert run_at("a", "get cart").code == 1
        assert run_at("a", "region split home").code == 2, "it asks for confirmation"
        result = run_at("a", "region split home --yes")
        assert result.code == 0, result.err
        wait_until(lambda: run_at("a", "get cart").out == "book\n", "home serves no requests")
        assert list(states_at("a")) == ["home"]


@pytest.mark.parametrize(
    ("lost", "survivor", "region", "declaration", "advice"),
    [
        ("a", "b", "home", "region failover us", "region remove us --lost"),
        ("b", "a", "us", "region remove us --lost", "region failover us"),
    ],
)
def test_lost_region_that_was_never_fenced_is_told_how_to_salvage_its_writes(
    lost: str, survivor: str, region: str, declaration: str, advice: str
) -> None:
    with running_cluster(1, ON_DISK, partitions=16) as cluster:

        def run_at(node: str, command: str) -> CommandResult:
            return kvorum(*command.split(), "--nodes", cluster.processes[node].address)

        def states_at(node: str) -> list[str]:
            regions = json.loads(run_at(node, "region list --json").out or "[]")
            return [region["state"] for region in regions]

        cluster.add_node("b", Address("127.0.0.1", *free_ports(1)), NodePorts(), region="us")
        wait_until(lambda: states_at("b") == ["up", "up"], "us does not catch up")
        assert run_at(lost, "put cart book").code == 0
        cluster.kill(lost)
        assert run_at(survivor, f"{declaration} --yes").code == 0
        cluster.kill(survivor)  # The manual blocks the traffic before the old nodes start.
        cluster.processes[lost].start()
        wait_until(lambda: "unreachable" in states_at(lost), "the old node does not start")

        result = run_at(lost, f"region split {region} --yes")
        assert result.code == 1
        assert_mentions(result.err, f"`kvorum {advice}`")
        # A voter refuses changes for some seconds after a crash.
        wait_until(lambda: run_at(lost, f"{advice} --yes").code == 0, "the advice does not work")
        wait_until(lambda: run_at(lost, "get cart").out == "book\n", "the writes are unavailable")
        assert len(states_at(lost)) == 1
