"""``kvorum delete`` removes whatever is there, unless the user gives a context."""

import pytest

from kvorum.cli.data import delete
from tests.support.mentions import assert_mentions


@pytest.mark.parametrize("options", [[], ["--r", "1"]])
def test_delete_removes_a_later_value_than_its_own_read_has_found(
    terminal, cluster, monkeypatch, options
):
    client, read = cluster.client(), delete.read_before_write
    client.create_table("sessions", resolution="lww")
    table = client.table("sessions")
    table.set("ann", b"idle")

    def read_and_be_overtaken(*arguments):
        found = read(*arguments)
        table.set("ann", b"active")
        return found

    monkeypatch.setattr(delete, "read_before_write", read_and_be_overtaken)
    assert terminal.run("delete", "ann", "--table", "sessions", *options) == 0
    assert not table.get("ann")


def test_delete_with_a_given_context_spares_a_later_value(terminal, cluster):
    client = cluster.client()
    client.create_table("sessions", resolution="lww")
    table = client.table("sessions")
    context = table.set("ann", b"idle").context_text
    table.set("ann", b"active")
    assert terminal.run("delete", "ann", "--table", "sessions", f"--context={context}") == 0
    assert table.get("ann").value == b"active"


def test_counter_is_deleted_only_without_a_context(terminal, cluster):
    client = cluster.client()
    client.create_table("visits", resolution="counter")
    counter = client.counters("visits")["home"]
    context = counter.add(3).context_text
    assert terminal.run("delete", "home", "--table", "visits", f"--context={context}") != 0
    assert_mentions(terminal.stderr, "counter", "context")
    assert counter.read() == 3
    assert terminal.run("delete", "home", "--table", "visits") == 0
    assert counter.read() == 0
