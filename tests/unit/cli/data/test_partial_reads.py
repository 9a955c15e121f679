"""The commands that write need no more nodes than ``w``."""

import pytest

from tests.unit.cli.data.test_bulk_delete import Table, feed


@pytest.mark.parametrize(
    ("resolution", "command"),
    [
        ("siblings", "put kept 2"),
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


@pytest.mark.parametrize("lines", [b"kept\nunseen\n", b"unseen\n"])
def test_partial_read_does_not_take_a_listed_key_for_missing(terminal, cluster, monkeypatch, lines):
    table = Table(terminal, "lww")
    cluster.sleep(1)
    cluster.kill("bc")
    feed(monkeypatch, lines)
    assert table.run("delete", "--stdin", "--yes", "--w", "1") == 1
    assert "'unseen'" in terminal.stderr
    assert table.run("get", "kept", "--r", "1") == 0


def test_partial_read_deletes_the_keys_of_a_json_listing(terminal, cluster, monkeypatch):
    table = Table(terminal, "lww")
    cluster.sleep(1)
    cluster.kill("bc")
    assert table.run("keys", "--r", "1", "--prefix", "tmp", "--json") == 0
    feed(monkeypatch, terminal.stdout)
    assert table.run("delete", "--stdin", "--yes", "--w", "1") == 0, terminal.stderr
    assert table.run("keys", "--r", "1") == 0
    assert terminal.stdout == b"kept\n"


@pytest.mark.parametrize("resolution", ["map", "set"])
def test_partial_read_does_not_report_an_element_as_missing(terminal, cluster, resolution):
    table = Table(terminal, resolution)
    cluster.sleep(1)
    cluster.kill("bc")
    assert table.run("delete", "kept", "unseen", "--w", "1", "--json") == 0
    assert terminal.document()["missing"] == []
