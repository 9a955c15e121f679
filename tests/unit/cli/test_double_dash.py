"""Arguments after ``--`` work like any others."""

import json

from tests.support.command_line import connect_commands_to, kvorum


def test_names_after_a_double_dash_reach_the_cluster_and_the_json_output(
    kvorum_cluster, monkeypatch
):
    connect_commands_to(kvorum_cluster, monkeypatch)
    assert kvorum("table", "create", "--resolution", "set", "--", "-tags").code == 0
    assert kvorum("add", "--json", "--table=-tags", "--", "-key", "-vip").code == 0
    found = json.loads(kvorum("get", "--json", "--table=-tags", "--", "-key").out)
    assert found["elements"] == ["-vip"]
    assert kvorum("table", "drop", "--yes", "--", "-tags").code == 0
