"""``kvorum backup history`` finds the times that an undo or a restore needs."""

import pytest

from kvorum.backup.continuous import service
from tests.support.command_line import kvorum


@pytest.fixture
def orders(client, incident, monkeypatch):
    monkeypatch.setattr(service, "FILE_BYTES", 1)  # Batches precede the files with their points.
    client.create_table("orders")
    table = client.table("orders")
    table.set("k", b"first")
    incident.save()
    table.set("k", b"good")
    client.table("default").set("k", b"another table")
    incident.save()
    with incident.period():
        table.set("k", b"bad")
        table.set("k", b"other", sort_key="s")
        table.delete("k")
    return table


def rows(incident, *options):
    result = kvorum("backup", "history", str(incident.folder), *options)
    return [line.split("\t") for line in result.out.splitlines()[1:]]


def test_versions_are_listed_once_with_times_that_suit_an_undo(orders, incident):
    listed = rows(incident, "-t", "orders", "--key", "k")
    assert [row[3] for row in listed] == ["first", "good", "bad", "other", "(deleted)"]
    period = "--since", listed[2][0], "--until", listed[-1][1]
    incident.save()
    assert incident.undo("orders", *period) == {"k": "restored", "k/s": "deleted"}
    assert orders.get("k").value == b"good"


@pytest.mark.usefixtures("orders")
def test_period_and_sort_key_select_versions(incident):
    def values(*options):
        lines = incident.history("-t", "orders", "--hex-key", "--key", "6b", *options)
        return [entry["value"] for line in lines for entry in line["contents"]]

    assert values("--until", incident.since.isoformat()) == ["first", "good"]
    assert values("--since", incident.since.isoformat(), "--sort-key=") == ["good", "bad"]


@pytest.mark.usefixtures("orders")
def test_chart_counts_each_write_once_and_gives_a_time_before_a_drop(cluster, client, incident):
    cluster.sleep(120)
    incident.save()
    client.drop_table("orders")
    incident.save()
    assert [(line["writes"], line["deletes"]) for line in incident.history()] == [(4, 1), (0, 0)]
    busy, not_polled, dropped = rows(incident, "-t", "orders")
    assert (busy[1:4], not_polled[1]) == (["3", "1", "+" * 23 + "-" * 8], "")
    time = dropped[4].removeprefix("orders dropped after ")
    assert kvorum("restore", str(incident.folder), "-t", "orders", "--at", time).code == 0
    assert client.table("orders").get("k", sort_key="s").value == b"other"
    assert incident.history("-t", "orders", "--key", "k")[-1]["event"] == "table_dropped"


@pytest.mark.usefixtures("orders")
def test_invalid_input_is_refused(incident):
    for options, named in {
        "--key k": "--table",
        "-t orders --sort-key s": "--key",
        "-t order": "orders",
        "-t orders --hex-key --key zz": "zz",
        "--since 2027-06-15T10:00Z": "kvorum backup list",
        "--since 2026-01-02T10:00Z --until 2026-01-01T10:00Z": "--since",
    }.items():
        result = kvorum("backup", "history", str(incident.folder), *options.split())
        assert (result.code, named in result.err) == (2, True), result
