"""The commands that write need no more nodes than ``w``."""

import pytest

from tests.unit.cli.data.test_bulk_delete import Table, feed


@pytest.mark.parametrize(
    ("resolution", "command"),
    [
        ("siblings", "put kept 2"),
        ("siblings", "touch kept --ttl 60"),
        ("siblings", "delete kept"),
        ("lww", "delete unseen"),
        ("lww", "delete --prefix tmp --yes"),
        ("lww", "delete --stdin --yes"),
        ("map", "delete kept a"),
        ("set", "delete kept a"),
    ],
)
def test_command_with_w_1_needs_one_node(terminal, cluster, monkeypatch, resolution, command):
    table = Table(terminal, resolution)
    cluster.sleep(1)
    cluster.kill("bc")

    def run(options):
        feed(monkeypatch, b"kept\n")
        return table.run(*command.split(), *options.split())

    assert run("") == run("--w 1 --strict") == 1
    assert run("--w 1 --json") == 0, terminal.stderr
    assert terminal.document()["partial_read"] is True
