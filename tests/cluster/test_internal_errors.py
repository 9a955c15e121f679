"""Real nodes survive a bug in a feature, and tell the operator about it."""

import json
import re

import pytest
import urllib3

from kvorum import InternalError
from tests.support.command_line import kvorum
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import running_cluster


def test_node_survives_and_reports_an_exception_in_a_background_task(
    tmp_path, monkeypatch, internal_errors
):
    break_nodes(monkeypatch, tmp_path, "fail_in_key_listings")
    with (
        running_cluster(1, options=("--log-json",), http=True, admin=True) as cluster,
        cluster.connect() as client,
        urllib3.PoolManager() as pool,
    ):
        node, table = cluster.processes["a"], client.table("default")
        table["key"] = b"value"
        with pytest.raises(InternalError, match="ZeroDivisionError"):
            list(table.keys())
        assert kvorum("keys", "--nodes", node.address).code == 1
        response = pool.request("GET", f"http://{node.http}/tables/default/keys")
        assert (response.status, response.json()["code"]) == (500, "internal_error")

        assert table["key"] == b"value"
        assert "3 internal errors" in kvorum("status", "--nodes", node.address).out
        metrics = pool.request("GET", f"http://{node.admin}/metrics").data.decode()
        assert re.search(r"^kvorum_internal_errors_total\S* 3", metrics, re.MULTILINE)
        assert node.stop() == 0
        events = [json.loads(line)["event"] for line in node.log.read_text().splitlines()]
    assert (events.count("internal_error"), events.count("traceback")) == (3, 1)
    assert internal_errors.take().count("ZeroDivisionError") == 3
