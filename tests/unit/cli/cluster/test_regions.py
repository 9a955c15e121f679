"""The ``kvorum region`` commands, run against simulated clusters."""

import io
import json
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from kvorum.base.quantities import lag_text
from kvorum.cli import main
from kvorum.cli.cluster import members
from kvorum.errors import BadRequest, OutcomeUnknown
from kvorum.model.cluster.lost_regions import GIVEN_UP
from kvorum.status.availability import atomic_outages, unavailable_tables
from kvorum.status.node_states import available_members
from kvorum.status.regions import regions_of
from kvorum.testing import Cluster
from kvorum.testing.clients import SimulatedClient, SimulatedRuntime
from kvorum.wire.messages.membership_changes import RecoverQuery
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.mentions import assert_mentions

StartCluster = Callable[..., Cluster]


@pytest.fixture
def start_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[StartCluster]:
    """Start regions of three nodes each (abc, def, ghi). The first region is the primary."""
    with ExitStack() as stack:

        def start(*regions: str) -> Cluster:
            cluster = stack.enter_context(Cluster(regions=regions))
            connect_commands_to(cluster, monkeypatch)
            virtual_time = SimpleNamespace(sleep=cluster.sleep, monotonic=lambda: cluster.now / 1e6)
            monkeypatch.setattr(members, "time", virtual_time)
            with cluster.client() as client:
                client.create_table("seats", resolution="atomic")
                client.table("seats").put("12A", b"alice")
            cluster.sleep(5)
            return cluster

        yield start


def listed(field: str) -> dict[str, object]:
    """Return one field of ``kvorum region list --json`` for each region."""
    regions = json.loads(kvorum("region", "list", "--json").out)
    return {region["name"]: region[field] for region in regions}


def assert_refused(command: str, *terms: str, code: int = 1) -> None:
    roles = listed("role")
    result = kvorum("region", *command.split())
    assert (result.code, result.out) == (code, "")
    assert_mentions(result.err, *terms)
    assert listed("role") == roles


def test_list_shows_single_region_without_lag(start_cluster: StartCluster) -> None:
    start_cluster()
    header, row = (line.split("\t") for line in kvorum("region", "list").out.splitlines())
    assert header == ["region", "role", "nodes up", "state", "partitions", "lag", "last known lag"]
    assert row == ["home", "primary", "3 of 3", "up", "-", "-", "-"]
    assert_refused("remove home", "home is the only region")


def test_list_shows_state_and_lag_during_failures(start_cluster: StartCluster) -> None:
    cluster = start_cluster("eu", "us")
    assert listed("role") == {"eu": "primary", "us": "secondary"}
    assert listed("state") == {"eu": "up", "us": "up"}
    cluster.kill("abcd")
    assert listed("state") == {"eu": "unreachable", "us": "degraded"}
    assert listed("reachable_nodes") == {"eu": [], "us": ["e", "f"]}


def test_promoting_a_region_and_removing_the_old_primary_keeps_all_data(
    start_cluster: StartCluster,
) -> None:
    start_cluster("eu", "us")
    assert kvorum("region", "promote", "us").out == "ok: us is now the primary region\n"
    assert listed("role") == {"eu": "secondary", "us": "primary"}
    assert json.loads(kvorum("region", "remove", "eu", "--json").out)["lost"] is False
    assert listed("role") == {"us": "primary"}
    assert kvorum("get", "12A", "--table", "seats").out == "alice\n"


def test_unsafe_or_ambiguous_commands_change_nothing(start_cluster: StartCluster) -> None:
    cluster = start_cluster("eu", "us")
    for command in ("promote", "failover", "remove"):
        assert_refused(f"{command} asia", "no region 'asia'", "eu, us")
    assert_refused("failover us --yes", "Use `kvorum region promote us`")
    assert_refused("failover eu --yes", "eu is already the primary region")
    assert_refused("remove eu --yes", "kvorum region promote NAME")
    assert_refused("remove us --lost --yes", "Omit --lost")
    cluster.kill("d")
    assert_refused("remove us --yes", "responding: e, f; not responding: d")
    cluster.start("d")
    cluster.kill("ab")
    assert_refused("failover us --yes", "still reachable (responding nodes: c)")
    cluster.kill("c")
    assert_refused("promote us", "use `kvorum region failover us`")
    assert_refused("remove eu --yes", "kvorum region failover NAME")
    assert_refused("failover us --also-lost us --yes", "cannot both", code=2)


def test_failover_warns_about_the_last_known_lag_and_needs_no_quorum(
    start_cluster: StartCluster,
) -> None:
    cluster = start_cluster("eu", "us")
    cluster.kill("abc")
    cluster.sleep(20)
    last_lag_us, lag_us = listed("last_lag_us")["us"], listed("behind_us")["us"]
    assert isinstance(last_lag_us, int)
    assert isinstance(lag_us, int)
    assert 0 <= last_lag_us < 20_000_000 < lag_us
    assert_refused("failover us", "nothing was changed", code=2)
    result = kvorum("region", "failover", "us", "--yes")
    assert result.code == 0
    assert_mentions(result.out, "ok: us", "primary", "lost: eu\n")
    assert f"last known replication lag of us is {lag_text(last_lag_us)}." in result.err
    assert "atomic and DynamoDB tables" in result.err
    assert listed("role") == {"us": "primary"}
    assert kvorum("get", "12A", "--table", "seats").out == "alice\n"


def test_warning_says_that_lag_is_unknown_after_restart(start_cluster: StartCluster) -> None:
    cluster = start_cluster("eu", "us")
    cluster.kill("abcdef")
    cluster.start("def")
    assert_refused("failover us --incomplete", "last replication lag of us is unknown", code=2)


class Keyboard(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_prompt_in_json_mode_includes_the_warning_and_can_be_declined(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    start_cluster("eu", "us").kill("abc")
    screen = Keyboard()
    monkeypatch.setattr(sys, "stdin", Keyboard("n\n"))
    monkeypatch.setattr(sys, "stderr", screen)
    assert main.run(["region", "failover", "us", "--json"]) == 1
    assert "last known replication lag" in screen.getvalue()
    assert "Declare eu lost? [y/N]" in screen.getvalue()
    assert listed("role") == {"eu": "primary", "us": "secondary"}


@pytest.mark.long
@pytest.mark.parametrize("successor", ["us", "asia"])
def test_failover_makes_the_chosen_region_primary(
    start_cluster: StartCluster, successor: str
) -> None:
    start_cluster("eu", "us", "asia").kill("abc")
    assert_refused("failover us --also-lost asia --yes", "omit --also-lost asia")
    done = kvorum("region", "failover", successor, "--yes", "--json")
    assert done.code == 0, done.err
    result = json.loads(done.out)
    assert (result["primary"], result["lost"]) == (successor, ["eu"])
    assert listed("role") == {"us": "secondary", "asia": "secondary", successor: "primary"}
    assert kvorum("get", "12A", "--table", "seats").out == "alice\n"


def test_failover_requires_naming_other_lost_regions(start_cluster: StartCluster) -> None:
    start_cluster("eu", "us", "asia").kill("abcdef")
    assert_refused("failover us --yes", "us is unreachable", "kvorum region list")
    assert_refused("failover asia --yes", "--also-lost us")
    assert kvorum("region", "failover", "asia", "--also-lost", "us", "--yes").code == 0
    assert listed("role") == {"asia": "primary"}


def test_removing_an_unreachable_region_requires_confirmation(
    start_cluster: StartCluster,
) -> None:
    start_cluster("eu", "us").kill("def")
    assert_refused("remove us", "last known replication lag of eu", code=2)
    result = kvorum("region", "remove", "us", "--yes")
    assert result.out == "ok: region us was declared lost\n"
    assert "atomic" not in result.err
    assert listed("role") == {"eu": "primary"}


def test_two_unreachable_secondary_regions_are_removed_together(
    start_cluster: StartCluster,
) -> None:
    cluster = start_cluster("eu", "us", "asia")
    assert_refused("remove us --also-lost asia --yes", "us is still reachable")
    cluster.kill("defghi")
    assert_refused("remove us --yes", "--also-lost asia")
    assert_refused("remove us --also-lost eu --yes", "eu is the primary region")
    assert kvorum("region", "remove", "us", "--also-lost", "asia", "--yes").code == 0
    assert listed("role") == {"eu": "primary"}


def test_undo_keeps_a_leaving_region(start_cluster: StartCluster) -> None:
    cluster = start_cluster("eu", "us")
    assert_refused("remove us --undo", "us is not leaving")
    assert_refused("remove us --undo --lost", "--undo", code=2)
    assert "us is leaving" in kvorum("region", "remove", "us", "--no-wait").out
    assert listed("state")["us"] == "leaving"
    assert_refused("remove us", "already leaving", "kvorum region remove us --undo")
    assert_refused("promote us", "kvorum region remove us --undo")
    result = json.loads(kvorum("region", "remove", "us", "--undo", "--json").out)
    assert (result["nodes"], result["leaves"], result["lost"]) == (["d", "e", "f"], False, False)
    cluster.sleep(60)
    assert listed("state") == {"eu": "up", "us": "up"}
    cluster.kill("abc")
    assert kvorum("region", "failover", "us", "--yes").code == 0
    assert kvorum("get", "12A", "--table", "seats").out == "alice\n"


def test_region_that_fails_while_it_leaves_can_be_declared_lost(
    start_cluster: StartCluster,
) -> None:
    cluster = start_cluster("eu", "us")
    assert kvorum("region", "remove", "us", "--no-wait").code == 0
    cluster.kill("def", at_once=True)
    assert_refused("remove us --yes", "kvorum region remove us --undo")
    assert kvorum("region", "remove", "us", "--undo").code == 0
    assert kvorum("region", "remove", "us", "--yes").code == 0
    assert listed("role") == {"eu": "primary"}


def test_failover_to_a_leaving_region_works_if_no_other_region_survives(
    start_cluster: StartCluster,
) -> None:
    cluster = start_cluster("eu", "us")
    cluster.kill("c")  # The hand-over waits for this owner.
    assert kvorum("region", "remove", "us", "--no-wait").code == 0
    cluster.sleep(3)
    cluster.kill("ab")
    assert listed("state") == {"eu": "unreachable", "us": "leaving"}
    assert_refused("failover us --yes", "leaving", "--incomplete")
    assert_refused("failover us --incomplete", "cannot be undone", code=2)
    result = kvorum("region", "failover", "us", "--incomplete", "--yes")
    assert result.code == 0, result.err
    assert listed("role") == {"us": "primary"}
    assert kvorum("get", "12A", "--table", "seats").out == "alice\n"


def test_region_that_is_not_fenced_cannot_split_off(start_cluster: StartCluster) -> None:
    start_cluster("eu", "us").cut("us")
    assert_refused("split eu --yes", "no node of region eu", "fenced")
    assert_refused("split asia --yes", "no node of region asia", "fenced")


@pytest.mark.parametrize(
    ("line", "replacement"),
    [
        ("leave --region us", "remove"),
        ("leave --region=us --undo", "remove"),
        ("remove --region us --lost --yes", "failover"),
        ("topology home us", "promote"),
        ("topology recover --without-region us --yes", "split"),
    ],
)
def test_other_spellings_of_region_changes_fail_and_name_the_region_command(
    line: str, replacement: str
) -> None:
    result = kvorum(*line.split())
    assert (result.code, result.out) == (2, "")
    assert_mentions(result.err, f"kvorum region {replacement}")


def test_fenced_region_cannot_remove_the_surviving_regions(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    start_cluster("eu", "us").kill("def")
    statuses = SimulatedClient.statuses

    def fenced_statuses(client: SimulatedClient) -> dict[str, object]:
        return {
            name: replace(status, unwritable_reason=f"{GIVEN_UP} by us")
            if name in "abc"
            else status
            for name, status in statuses(client).items()
        }

    monkeypatch.setattr(SimulatedClient, "statuses", fenced_statuses)
    assert listed("state") == {"eu": "fenced", "us": "unreachable"}
    assert_refused("remove us --yes", "its nodes are fenced")


@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize(("error", "code"), [(BadRequest, 1), (OutcomeUnknown, 4)])
def test_failover_command_reports_failure_only_when_the_failover_did_not_happen(
    start_cluster: StartCluster,
    monkeypatch: pytest.MonkeyPatch,
    is_applied: bool,
    error: type[Exception],
    code: int,
) -> None:
    cluster = start_cluster("eu", "us")
    cluster.kill("abc")
    run = SimulatedRuntime.run

    def refuse(runtime: SimulatedRuntime, request: Any, *arguments: Any) -> Any:
        if not isinstance(getattr(request, "query", None), RecoverQuery):
            return run(runtime, request, *arguments)
        if is_applied:
            run(runtime, request, *arguments)
        raise error("refused by a second node")

    monkeypatch.setattr(SimulatedRuntime, "run", refuse)
    assert kvorum("region", "failover", "us", "--yes").code == (0 if is_applied else code)
    if is_applied:
        client = cluster.client("d")
        assert client.recover_topology(regions=["eu"]) == client.topology.epoch


@pytest.mark.parametrize(("lost", "nodes", "survivor"), [("eu", "abc", "d"), ("us", "def", "a")])
def test_status_through_a_fenced_region_reports_no_outage_elsewhere_and_suggests_no_failover(
    start_cluster: StartCluster, lost: str, nodes: str, survivor: str
) -> None:
    cluster = start_cluster("eu", "us")
    client = cluster.client(survivor)
    before, tables = client.learn_topology(), client.tables()
    machines = cluster._machines("abcdef")
    cluster.kill(nodes)
    client.recover_topology(regions=[lost])
    for machine in machines:
        machine.start()
    cluster.sleep(6)
    statuses = {
        machine.name: machine.process.node.status(0) for machine in machines if machine.process
    }
    up = available_members(before, statuses)
    assert list(unavailable_tables(before, statuses, tables, up)) == [lost]
    (outage,) = atomic_outages(before, statuses, tables)
    assert "region failover" not in outage
    assert {region.partitions_whole for region in regions_of(before, statuses)} == {
        before.ring_size
    }
