"""``kvorum undo`` when the backup has a gap after the period, which can hide a conflict."""

import pytest

from kvorum.backup.continuous.timeline import Timeline
from kvorum.cli.backup.undo import command


@pytest.fixture
def orders(client, incident):
    """A table whose key ``k`` was deleted in the period."""
    client.create_table("orders")
    table = client.table("orders")
    table.set("k", b"good")
    with incident.period():
        table.delete("k")
    return table


def write_and_delete(cluster, table) -> None:
    """Write ``k`` again, delete it, and wait until no tombstone shows that."""
    table.set("k", b"newer")
    table.delete("k")
    while table.get("k").known:
        cluster.sleep(10)


def run_service(incident, polls: int = 30) -> None:
    for _ in range(polls):
        incident.service.step()


@pytest.mark.long
def test_undo_needs_a_choice_if_a_later_gap_hides_writes(orders, cluster, incident, monkeypatch):
    write_and_delete(cluster, orders)
    cluster.lose_power("abc")  # The service cannot fetch the logs from before a crash.
    cluster.start("abc")
    run_service(incident)
    incident.save()
    monkeypatch.setattr(command, "require_consent", lambda *_: pytest.fail("it asks"))
    for options in (["--yes"], []):
        result = incident.run("-t", "orders", *options)
        assert (result.code, "gap" in result.err, "k" in orders) == (1, True, False)
    assert "gap" in incident.run("-t", "orders", "--dry-run").err
    assert incident.undo("orders", "--skip-conflicts") == {"k": "restored"}


@pytest.mark.long
@pytest.mark.parametrize("cluster", [{"nodes": 1, "regions": ("eu", "us")}], indirect=True)
def test_current_gap_matters_only_for_the_tables_that_it_affects(cluster, client, incident):
    client.create_table("seats", resolution="atomic")
    tables = [client.table("default"), client.table("seats")]
    for table in tables:
        table.set("k", b"good")
    with incident.period():
        for table in tables:
            table.delete("k")
    cluster.kill("b")
    run_service(incident)
    result = incident.run("-t", "default", "--yes")
    assert (result.code, "gap" in result.err) == (1, True)
    assert incident.undo("seats") == {"k": "restored"}


@pytest.mark.long
def test_gap_whose_writes_were_fetched_later_hides_nothing(orders, cluster, incident):
    cluster.sleep(60)
    incident.save()
    assert Timeline(incident.folder).gaps()[-1].start > incident.until
    assert incident.undo("orders") == {"k": "restored"}


@pytest.mark.long
def test_log_stays_complete_across_new_bases(orders, cluster, incident):
    for node in "abc":
        cluster.lose_power(node)
        cluster.start(node)
        run_service(incident)
    assert len({span.verdict.base for span in Timeline(incident.folder).spans} - {None}) > 3
    assert incident.undo("orders") == {"k": "restored"}
