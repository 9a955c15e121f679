"""While all owners of a key are down, no command takes the key for missing or deleted.

That also holds in a table with ``sloppy_reads``, which changes only gets and ranges.
"""

import pytest

import kvorum
from kvorum.sessions.maps import SessionMaps
from kvorum.testing import Cluster
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.mentions import assert_mentions
from tests.unit.cli.data.test_bulk_delete import feed

KEY = "k"
WRITES = {"siblings": "put k 1", "set": "add k 1", "map": "add k a=1", "counter": "add k 1"}


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    with Cluster(nodes=6) as cluster:
        connect_commands_to(cluster, monkeypatch)
        yield cluster


@pytest.fixture
def terminal(cluster, capfdbinary):
    return Terminal(capfdbinary)


def run(terminal, command):
    return terminal.run(*command.split(), "--table", "t")


def owners_of_key(cluster):
    world = cluster._world
    node = next(iter(world.running)).node
    row = node.requests.locator.engine_key(node.registry.by_name("t").id, KEY.encode(), b"")
    owners = node.ring.owners(node.ring.partition_of_engine_key(row))
    return "".join(world.machines[owner].name for owner in owners)


def lose_owners(cluster, terminal, resolution, option):
    """Write and export the key, and stop its owners. Return their names."""
    assert terminal.run("table", "create", "t", "--resolution", resolution, option) == 0
    assert run(terminal, WRITES[resolution]) == run(terminal, "export t.jsonl") == 0
    cluster.sleep(1)
    owners = owners_of_key(cluster)
    cluster.kill(owners)
    return owners


@pytest.mark.parametrize("option", ["--strict-reads", "--sloppy-reads"])
@pytest.mark.parametrize(
    ("resolution", "commands"),
    [
        ("siblings", ["delete k", "delete --stdin --yes", "touch k --ttl 9", "export u.jsonl"]),
        ("set", ["delete k 1", "delete k", "import t.jsonl"]),
        ("map", ["delete k a"]),
        ("counter", ["import t.jsonl"]),
    ],
)
def test_commands_fail_without_an_owner(
    cluster, terminal, monkeypatch, resolution, commands, option
):
    owners = lose_owners(cluster, terminal, resolution, option)
    monkeypatch.setattr("kvorum.importer.writer.TRANSIENT_ERRORS", ())  # Do not retry.
    for command in commands:
        feed(monkeypatch, b"k\n")
        assert run(terminal, command) == 1, command
        assert "owner" in terminal.stderr
    cluster.start(owners)
    assert run(terminal, "get k") == 0
    assert b"1" in terminal.stdout


def test_sloppy_reads_answer_gets_and_ranges_with_a_warning(cluster, terminal):
    lose_owners(cluster, terminal, "siblings", "--strict-reads")
    assert run(terminal, "get k") == run(terminal, "range k") == 1
    assert_mentions(terminal.stderr, "sloppy_reads")
    assert run(terminal, "range k --sloppy") == 0
    assert "warning" in terminal.stderr
    terminal.run("table", "set", "t", "--sloppy-reads")
    assert terminal.run("table", "list") == 0
    assert b"also reads" in terminal.stdout
    assert run(terminal, "get k") == 3
    assert_mentions(terminal.stderr, "may be outdated")
    assert run(terminal, "get k --strict") == run(terminal, "range k --strict") == 1


def test_session_is_not_read_from_fallback_nodes(cluster, terminal):
    lose_owners(cluster, terminal, "map", "--sloppy-reads")
    client = cluster.client()
    assert client.maps("t")[KEY].read() == {}
    with pytest.raises(kvorum.QuorumNotMet):
        SessionMaps(client, "t", "application/json").read(KEY)


def test_consumer_gets_the_changes_that_it_could_not_read_in_the_outage(cluster, terminal):
    client = cluster.client()
    client.create_table("t", sloppy_reads=True)
    table = client.table("t")
    table.put(KEY, b"old")
    with table.follow("copy", timeout_seconds=1) as changes:
        assert [change.values for change in changes] == [(b"old",)]
    owners = owners_of_key(cluster)[:2]
    cluster.kill(owners)
    table.put(KEY, b"new")
    with pytest.raises(kvorum.QuorumNotMet), table.follow("copy", timeout_seconds=5) as changes:
        list(changes)
    cluster.start(owners)
    with table.follow("copy", timeout_seconds=60) as changes:
        assert [change.values for change in changes][-1] == (b"new",)


def test_backup_restores_the_setting(cluster, terminal):
    assert terminal.run("table", "create", "t", "--sloppy-reads") == run(terminal, "put k 1") == 0
    assert terminal.run("backup", "backups") == 0
    assert terminal.run("restore", "backups", "--table", "t", "--as", "copy") == 0
    assert {one.name for one in cluster.client().tables() if one.sloppy_reads} == {"t", "copy"}
