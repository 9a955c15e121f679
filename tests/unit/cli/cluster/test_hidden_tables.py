"""Status reports a hidden table, and the manual's procedure recovers its records."""

import json
import re
import shlex
from pathlib import Path

import pytest

import kvorum
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.tables import TableSettings
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to
from tests.support.command_line import kvorum as run
from tests.support.mentions import assert_mentions

PAGE = Path(__file__).parents[4] / "docs" / "operate" / "failures.md"
HIDDEN_ID, USED_ID = "9c41e07a55d2b316", "2f8a6c0d13e7b954"  # As in the manual.


@pytest.fixture(params=["lww", "siblings", "atomic"])
def client(request, monkeypatch):
    """A client of a cluster with two tables named "orders", as an earlier release could create."""

    def create(table_id):
        resolution = Resolution[request.param.upper()]
        settings = TableSettings(
            "orders", bytes.fromhex(table_id), 2, 2, resolution, Durability.QUORUM, sloppy=False
        )
        for process in cluster._world.running:
            process.node.tables.learn([settings])
        return cluster.client().table("orders", values=kvorum.JSON)

    with Cluster() as cluster:
        connect_commands_to(cluster, monkeypatch)
        create(HIDDEN_ID).set_many({"order-1": "hidden", "order-2": "hidden"})
        create(USED_ID).set_many({"order-2": "visible", "order-3": "visible"})
        cluster.sleep(15)
        yield cluster.client()


def test_status_reports_a_hidden_table_until_its_records_are_recovered(
    client, tmp_path, monkeypatch
):
    assert_mentions(run("status").err, "orders", HIDDEN_ID, "2 records")
    assert json.loads(run("status", "--json").out)["hidden_tables"] == [
        {"name": "orders", "id": HIDDEN_ID, "hidden_by": USED_ID, "records": 2}
    ]
    check = run("status", "--check", "--json")
    assert check.code == 0
    assert_mentions(" ".join(json.loads(check.out)["notes"]), "orders", HIDDEN_ID)
    assert_mentions(run("table", "show", "orders").err, USED_ID, HIDDEN_ID, "hidden")

    monkeypatch.chdir(tmp_path)
    section = PAGE.read_text().partition("## Two tables have one name")[2].partition("\n## ")[0]
    for command in re.findall(r"^ +\$ kvorum (.*)", section, re.MULTILINE):
        result = run(*shlex.split(command.replace("/backup", "backup")))
        assert result.code == 0, (command, result)

    orders = client.table("orders", values=kvorum.JSON)
    assert {key: found.value for key, found in orders.items()} == {
        "order-1": "hidden",
        "order-2": "visible",
        "order-3": "visible",
    }
    assert [table.name for table in client.tables()] == ["default", "orders"]
    assert json.loads(run("status", "--json").out)["hidden_tables"] == []
