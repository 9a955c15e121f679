"""``kvorum touch`` makes a value permanent only if it is asked to."""

import pytest


@pytest.mark.parametrize("resolution", ["siblings", "atomic", "set"])
def test_touch_needs_a_time_to_live_or_forever(terminal, cluster, resolution):
    client = cluster.client()
    table = client.table(client.create_table(f"touched-{resolution}", resolution=resolution).name)

    def run(*words):
        return terminal.run(*words, "--table", table.name)

    assert run("add" if resolution == "set" else "put", "k", "v") == 0
    assert run("touch", "k", "--ttl", "900") == 0
    expiry = table.get("k").expires_at
    assert expiry is not None
    for arguments in ((), ("--ttl", "never"), ("--ttl", "inf")):
        assert run("touch", "k", *arguments) != 0
        assert "forever" in terminal.stderr
        assert table.get("k").expires_at == expiry
    assert run("touch", "k", "--ttl", "forever") == 0
    assert table.get("k").expires_at is None


def test_touch_applies_the_default_time_to_live_of_the_table(terminal, cluster):
    client = cluster.client()
    table = client.table(client.create_table("touched-default", ttl_seconds=600).name)
    assert terminal.run("put", "k", "v", "--ttl", "forever", "--table", table.name) == 0
    assert table.get("k").expires_at is None
    assert terminal.run("touch", "k", "--table", table.name) == 0
    assert terminal.stderr == ""
    assert table.get("k").expires_at is not None
