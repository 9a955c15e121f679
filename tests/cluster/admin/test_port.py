"""The administration port of real nodes: true figures, an honest health, no way to hurt them."""

import json
from typing import Any

from kvorum.client.net.addresses import Address
from tests.support.command_line import kvorum as typed
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.http import ask
from tests.support.waiting import wait_until

SIZES = ("records", "record_bytes", "about")


def admin_of(cluster: RunningCluster, name: str = "a") -> Address:
    admin = cluster.processes[name].admin
    assert admin is not None
    return admin


def without_sizes(tables: Any) -> list[dict[str, object]]:
    return [{name: value for name, value in table.items() if name not in SIZES} for table in tables]


def test_admin_port_and_command_line_report_the_same_information(cluster: RunningCluster) -> None:
    with cluster.connect() as client:
        client.table("default").put("alice", b"book", w=3)
    nodes = ["--nodes", ",".join(cluster.addresses), "--json"]

    def said(*command: str) -> object:
        done = typed(*command, *nodes)
        assert done.code == 0, done
        return json.loads(done.out)

    admin = admin_of(cluster)
    # Each may come from another node, and sizes are as that one sees them.
    tables = ask(admin, "/api/tables").json()
    assert without_sizes(tables) == without_sizes(said("table", "list"))
    assert ask(admin, "/api/explain?key=alice").json() == said("explain", "alice")
    shown = ask(admin, "/api/key?key=alice").json()
    told = said("get", "alice")
    assert isinstance(told, dict)
    for field in ("key", "values", "siblings", "deleted"):
        assert shown[field] == told[field]
    status = ask(admin, "/api/status").json()
    told = said("status")
    assert isinstance(told, dict)
    assert [*status, "tables", "margin", "outages", "hidden_tables", "consumers"] == list(told)
    assert list(status["nodes"]["a"]) == list(told["nodes"]["a"])


def test_admin_port_reports_a_dead_node_within_five_seconds(
    cluster: RunningCluster, is_timed: bool
) -> None:
    admin = admin_of(cluster)

    def answers(name: str) -> bool:
        return bool(ask(admin, "/api/overview").json()["nodes"][name]["answers"])

    wait_until(lambda: answers("c"), "c is alive and not shown")
    cluster.processes["c"].kill()
    killed_seconds = wait_until(lambda: not answers("c"), "c is dead and shown as alive")
    assert ask(admin, "/health/ready").status == 200
    cluster.processes["b"].pause()
    paused_seconds = wait_until(lambda: not answers("b"), "b is there, and mute")
    cluster.processes["b"].resume()
    wait_until(lambda: answers("b"), "b answers again and is not shown")
    cluster.processes["b"].kill()
    wait_until(lambda: ask(admin, "/health/ready").status == 503, "a is alone and ready")
    assert ask(admin, "/health/live").status == 200
    cluster.start_again("b")
    wait_until(lambda: answers("b"), "b is back and not shown")
    assert ask(admin, "/health/ready").status == 200
    if is_timed:
        assert max(killed_seconds, paused_seconds) < 5
