"""``kvorum touch`` reports it when it makes an expiring value permanent."""

from datetime import datetime

import pytest


@pytest.mark.parametrize("resolution", ["siblings", "atomic", "set"])
def test_touch_reports_the_expiry_time_that_it_removes(terminal, cluster, resolution):
    client = cluster.client()
    table = client.table(client.create_table(f"touched-{resolution}", resolution=resolution).name)

    def run(*words):
        assert terminal.run(*words, "--table", table.name) == 0
        return terminal.stderr

    run("add" if resolution == "set" else "put", "k", "v")
    assert run("touch", "k") == ""
    assert run("touch", "k", "--ttl", "600") == ""
    assert run("touch", "k", "--ttl", "900") == ""
    expiry = table.get("k").expires_at
    note = run("touch", "k")
    assert all(part in note for part in ("permanent", f"{expiry:%Y-%m-%d %H:%M:%S}", "--ttl"))
    assert table.get("k").expires_at is None

    run("touch", "k", "--ttl", "600", "--json")
    assert "removed_expiry" not in terminal.document()
    expiry = table.get("k").expires_at
    run("touch", "k", "--json")
    assert datetime.fromisoformat(terminal.document()["removed_expiry"]) == expiry


def test_touch_in_a_table_with_a_default_time_to_live_reports_nothing(terminal, cluster):
    client = cluster.client()
    table = client.table(client.create_table("touched-default", ttl_seconds=600).name)
    table.put("k", b"v")
    assert terminal.run("touch", "k", "--table", table.name) == 0
    assert terminal.stderr == ""
    assert table.get("k").expires_at is not None
