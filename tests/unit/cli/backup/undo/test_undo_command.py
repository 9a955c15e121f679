"""The period, the selection, the confirmation and the refusals of ``kvorum undo``."""

import tracemalloc
from datetime import timedelta

import pytest

from kvorum.backup.continuous.service import Intervals
from kvorum.backup.undo import reverter
from kvorum.cli.backup.undo import command
from kvorum.errors import CommandFailed
from kvorum.testing import Cluster
from tests.support.announcements import record_announcements
from tests.support.command_line import connect_commands_to, kvorum


@pytest.fixture
def orders(client, incident):
    """A table whose key ``k`` was damaged in the period."""
    client.create_table("orders")
    table = client.table("orders")
    table.put("k", b"good")
    with incident.period():
        table.set("k", b"bad")
    return table


def test_undo_tells_the_audit_log_its_tables_unless_it_is_a_dry_run(orders, incident, monkeypatch):
    announced = record_announcements(monkeypatch)
    incident.undo("orders", "--dry-run")
    assert [line for line in announced if line[1]] == []
    incident.undo("orders")
    assert [line for line in announced if line[1]] == [("undo", {"orders": "orders"})]


def test_prefixes_keys_and_sort_keys_select_records(client, incident):
    table = client.table("default")
    client.create_table("other")
    with incident.period():
        table.put_many([(key, b"bad") for key in ("eu-1", "eu-10", "us-1", ("eu-1", "a"), "asia")])
        client.table("other").put("eu-2", b"bad")

    def selected(options):
        return set(incident.undo("default", "--dry-run", *options.split()))

    assert selected("--prefix eu- --prefix us-") == {"eu-1", "eu-1/a", "eu-10", "us-1"}
    assert selected("--key eu-1 --key asia") == {"eu-1", "eu-1/a", "asia"}
    assert selected("--key eu-1 --sort-key=") == {"eu-1"}
    assert selected("--hex-key --prefix 7573") == {"us-1"}
    assert selected("--table other --key eu-2 --key asia") == {"eu-2", "asia"}
    assert incident.undo("default", "--key", "eu-1", "--sort-key", "a") == {"eu-1/a": "deleted"}
    assert table.get("eu-1")
    assert not table.get("eu-1", sort_key="a")


def test_invalid_or_ambiguous_input_is_refused_before_any_write(orders, incident):
    refusals = {
        "--prefix=": "--prefix",
        "--key=": "--key",
        "--key k --prefix k": "--prefix",
        "--sort-key a": "--sort-key",
        "--key k --key j --sort-key a": "--sort-key",
        "--hex-key --key zz": "zz",
        "--since 2026-01-01": "2026-01-01",
        "--until 2026-01-01": "2026-01-01",
        "--since 2025-06-15T10:00Z": "2025-06-1",
        "--until 2027-06-15T10:00Z": "2027-06-1",
        f"--until {incident.since.isoformat()}": "--until",
        "--table order": "orders",
    }
    for options, named in refusals.items():
        result = incident.run("-t", "orders", "--yes", *options.split())
        assert (result.code, named in result.err) == (2, True), result
    assert incident.run("--yes").code == 2
    assert orders.get("k").value == b"bad"


def test_dry_run_shows_the_part_in_which_long_values_differ(client, incident):
    table = client.table("default")
    table.put_many([(str(key), b"x" * 200 + b"good") for key in range(17)])
    with incident.period():
        for key in range(17):
            table.set(str(key), b"x" * 200 + b"bad")
    _, *examples, summary = incident.run("-t", "default", "--dry-run").out.splitlines()
    assert "17" in summary
    assert [("xgood" in row, row.count("xbad")) for row in examples] == [(True, 2)] * 3


def test_undo_writes_only_after_confirmation(orders, incident, monkeypatch):
    def decline(question, yes, nothing_done):
        raise CommandFailed(nothing_done)

    without_terminal = incident.run("-t", "orders")
    assert (without_terminal.code, "--yes" in without_terminal.err) == (2, True)
    monkeypatch.setattr(command, "require_consent", decline)
    assert incident.run("-t", "orders").code == 1
    assert orders.get("k").value == b"bad"
    monkeypatch.setattr(command, "require_consent", lambda *_: None)
    assert incident.run("-t", "orders").code == 0
    assert orders.get("k").value == b"good"


def test_key_that_changes_during_the_confirmation_is_a_conflict(orders, incident, monkeypatch):
    with incident.period():
        orders.set_many({"k": b"worse", "other": b"bad"})
    monkeypatch.setattr(command, "require_consent", lambda *_: orders.set("k", b"newer"))
    result = incident.run("-t", "orders")
    assert (result.code, "1 in conflict" in result.err) == (1, True)
    assert (orders["k"], orders["other"]) == (b"newer", b"bad")


def test_conflict_is_reported_before_the_confirmation(orders, incident, monkeypatch):
    monkeypatch.setattr(command, "require_consent", lambda *_: pytest.fail("it asks"))
    orders.set("k", b"newer")
    result = incident.run("-t", "orders")
    assert (result.code, "--skip-conflicts" in result.err, "newer" in result.out) == (1, True, True)
    assert incident.run("-t", "orders", "--skip-conflicts", "--overwrite").code == 2


def test_undo_without_until_waits_for_the_newest_writes_but_refuses_yes(
    orders, incident, monkeypatch
):
    words = ["undo", str(incident.folder), "-t", "orders", "--since", incident.since.isoformat()]
    orders.put("newest", b"bad")
    refused = kvorum(*words, "--yes")
    assert (refused.code, "--until" in refused.err) == (2, True)
    monkeypatch.setattr(command, "_pause", lambda client: incident.service.step())
    monkeypatch.setattr(command, "require_consent", lambda *_: None)
    assert kvorum(*words).code == 0
    assert {key: found.value for key, found in orders.items()} == {b"k": b"good"}


def test_undo_does_not_wait_for_the_regular_save_of_the_service(orders, incident, monkeypatch):
    service, pause = incident.service, command._pause
    service._intervals = Intervals(save_us=3_600_000_000)
    service.step()
    orders.put("newest", b"bad")
    incident.until = began = incident.now()
    monkeypatch.setattr(command, "_pause", lambda client: (pause(client), service.step()))
    assert kvorum(*incident.words("-t", "orders", "--yes")).code == 0
    assert incident.now() - began < timedelta(seconds=3)
    assert {key: found.value for key, found in orders.items()} == {b"k": b"good"}


def test_end_that_a_stopped_service_has_not_saved_is_refused(orders, cluster, incident):
    cluster.sleep(5)
    incident.until = incident.now()
    assert incident.run("-t", "orders", "--yes").code == 2
    assert orders.get("k").value == b"bad"


def test_undo_needs_a_choice_if_a_stopped_service_hides_later_writes(orders, incident):
    with incident.period():
        orders.delete("k")
    result = kvorum(*incident.words("-t", "orders", "--yes"))
    assert (result.code, "backup ends" in result.err, "k" in orders) == (1, True, False)
    result = kvorum(*incident.words("-t", "orders", "--yes", "--skip-conflicts"))
    assert (result.code, "backup ends" in result.err, orders["k"]) == (0, True, b"bad")


def test_period_may_contain_a_gap_but_not_start_or_end_in_it(orders, cluster, incident):
    with incident.period():
        incident.save()
        cluster.kill("bc")
        incident.service.step()
        cluster.start("bc")
        orders.set("k", b"worse")
        cluster.sleep(20)
        in_gap = incident.now() - timedelta(seconds=10)
        incident.save()
    for option in ("--since", "--until"):
        assert incident.run("-t", "orders", "--yes", option, in_gap.isoformat()).code == 2
    assert incident.undo("orders") == {"k": "restored"}
    assert orders.get("k").value == b"bad"


def test_dropped_recreated_and_new_tables_are_refused(orders, client, incident):
    client.drop_table("orders")
    dropped = incident.run("-t", "orders", "--yes")
    assert (dropped.code, "kvorum restore" in dropped.err) == (2, True)
    for name, advice in (("orders", "kvorum restore"), ("new", "kvorum table drop")):
        client.create_table(name)
        client.table(name).put("k", b"bad")
        incident.until = incident.now()
        incident.save()
        result = incident.run("-t", name, "--yes")
        assert (result.code, advice in result.err) == (2, True), result
        assert client.table(name).get("k").value == b"bad"


@pytest.mark.usefixtures("orders")
def test_backup_of_another_cluster_is_refused(client, incident, monkeypatch):
    with Cluster(seed=2) as other:
        connect_commands_to(other, monkeypatch)
        result = incident.run("-t", "default", "--yes")
    assert (result.code, client.topology.cluster_id.hex() in result.err) == (2, True)


def test_backup_without_a_log_is_refused(orders, incident, tmp_path):
    incident.folder = tmp_path / "one-time"
    assert kvorum("backup", str(incident.folder)).code == 0
    result = incident.run("-t", "orders", "--yes")
    assert (result.code, "--continuous" in result.err) == (2, True)
    assert orders.get("k").value == b"bad"


def test_damaged_base_is_not_taken_for_missing_keys(orders, incident):
    (data,) = incident.folder.glob("*.data")
    data.write_bytes(data.read_bytes().replace(b"good", b"g00d"))
    result = incident.run("-t", "orders", "--yes")
    assert (result.code, data.name in result.err) == (1, True)
    assert orders.get("k").value == b"bad"


def test_refused_key_fails_the_command_but_not_the_other_keys(client, incident):
    client.create_table("t", resolution="atomic")
    table = client.table("t")
    table.put_many([("large", bytes(5000)), ("small", b"good")])
    with incident.period():
        table.delete_many(["large", "small"])
    client.set_table("t", max_record_bytes=2000)
    result = incident.run("-t", "t", "--yes")
    assert (result.code, "large" in result.err) == (1, True)
    assert table.get("small").value == b"good"


def test_memory_does_not_grow_with_the_changed_data(client, incident, monkeypatch):
    table = client.table("default")
    keys, size = [str(key) for key in range(200)], 50_000
    # With w=3, no replica gets the values so late that they end up in one large log file.
    table.put_many([(key, b"x" * size) for key in keys], w=3)
    with incident.period():
        table.delete_many(keys)
    monkeypatch.setattr(reverter, "BATCH_BYTES", 4 * size)
    tracemalloc.start()
    try:
        result = incident.run("-t", "default", "--dry-run")
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert "200" in result.out.splitlines()[-1]
    assert peak < len(keys) * size / 2
