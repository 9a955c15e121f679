"""A job costs in proportion to what it changes or returns, not to the size of the cluster's data.

Every job runs in a small cluster, and again with ten times the unrelated records, tables,
partitions or waiting clients. The rows read and the messages sent must stay about the same.
"""

from collections import Counter
from collections.abc import Callable
from functools import cache
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from kvorum.base.thresholds import CHECKED_LEAF_ROWS, CHECKED_ROWS_PER_SECOND, POSITIONS_MAX
from kvorum.protocol.anti_entropy.missed_writes import MissedWrites
from kvorum.protocol.replicas import table_stats
from kvorum.protocol.replicas.due_work import DueWork
from kvorum.protocol.replicas.read_checks import ReadChecks
from kvorum.testing import Cluster
from kvorum.testing import cluster as cluster_module
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.job_costs import KEYS, VALUES, Scale, Scenario, count_costs

pytestmark = [pytest.mark.long, pytest.mark.pure]

NODES: Final = 4  # With more nodes than replicas, no node can serve a whole table by itself.
BUDGET: Final = 200  # Rows a second for the verification of reads.
GROWTH_MAX: Final = 1.5
# The verification of a read covers its whole Merkle leaf, but only up to a fixed number of rows.
VERIFIED_GROWTH_MAX: Final = CHECKED_LEAF_ROWS.value / Scale().records
LIMITS: Final = {"rows": GROWTH_MAX, "messages": GROWTH_MAX, "verified rows": VERIFIED_GROWTH_MAX}
SLACK: Final = 30  # Allows for gossip and other periodic work that coincides with a job.
# The jobs whose cost may grow, with the amount on which it depends and the reason.
EXCEPTIONS: Final = {
    ("scrub after a crash", "records"): "it verifies every record",
    ("kvorum backup", "records"): "it copies every record",
    ("kvorum backup", "partitions"): "it copies each partition separately",
    ("kvorum backup, incremental", "records"): "it copies each changed Merkle leaf whole",
}


def run(*words: str) -> None:
    result = kvorum(*words)
    assert result.code == 0, result.err


def take_lock(scenario: Scenario) -> None:
    with scenario.client.lock("lock"):
        scenario.atomic.set(KEYS[0], b"locked")


def read_change(scenario: Scenario) -> None:
    with scenario.atomic.changes(timeout_seconds=10) as feed:
        scenario.atomic.set(KEYS[0], b"changed")
        assert next(feed).value == b"changed"


def follow(scenario: Scenario) -> None:
    with scenario.plain.follow("copy", timeout_seconds=10) as follower:
        assert len(list(islice(follower, len(KEYS)))) == len(KEYS)


def back_up_again(scenario: Scenario) -> None:
    scenario.lww.put_many(VALUES)
    run("backup", str(scenario.folder))


def catch_up(scenario: Scenario) -> None:
    assert scenario.cluster._machine("d").stop_clean()
    scenario.cluster.sleep(1)
    for key in KEYS:
        scenario.lww.put(key, b"missed", sloppy=False)  # A strict quorum leaves no hints.
    scenario.cluster.start("d")


def heal(scenario: Scenario) -> None:
    scenario.cluster.partition("d")
    scenario.lww.put_many(VALUES)
    scenario.atomic.set_many(VALUES)
    scenario.cluster.heal()


def crash(scenario: Scenario) -> None:
    scenario.cluster.kill("d")
    scenario.cluster.start("d")
    scenario.cluster.sleep(2)


def expire(scenario: Scenario) -> None:
    scenario.lww.put_many(dict.fromkeys(KEYS[:5], b"brief"), ttl_seconds=1)
    scenario.wait_until_reaped(5)


def report_expiry(scenario: Scenario) -> None:
    # A periodic round of anti-entropy that happens to meet a deferred Raft entry compares a whole
    # leaf. This job is shorter than the interval, so begin that interval now.
    for process in scenario.cluster._world.running:
        for session in process.node.anti_entropy.sessions.values():
            session.timer.start(process.node.config.exchange_interval_ms * 1000)
    for _ in range(2):
        scenario.atomic.set(KEYS[0], b"brief", ttl_seconds=1)
        with scenario.atomic.changes(timeout_seconds=3) as feed:
            assert next(feed).expired


def reap(scenario: Scenario) -> None:
    scenario.lww.delete_many(KEYS[5:10])
    scenario.cluster.sleep(2)
    scenario.wait_until_reaped(5)


def drop(scenario: Scenario) -> None:
    scenario.client.drop_table("lww")
    scenario.cluster.sleep(1)
    assert all(each.env.counters.dropped_records for each in scenario.cluster._world.running)


# The jobs run in this order, in one cluster.
JOBS: Final[dict[str, Callable[[Scenario], object]]] = {
    "idle": lambda s: s.cluster.sleep(10),
    "get": lambda s: s.plain.get_many(KEYS),
    "put": lambda s: s.plain.set_many(VALUES),
    "atomic get": lambda s: s.atomic.get_many(KEYS),
    "atomic put": lambda s: s.atomic.set_many(VALUES),
    "add to a set": lambda s: s.client.sets("set")["key"].add(1),
    "add to a counter": lambda s: s.client.counters("counter")["key"].add(1),
    "lock": take_lock,
    "range": lambda s: list(s.log.range("other", limit=5)),
    "keys": lambda s: list(s.plain.keys()),
    "keys of an atomic table": lambda s: list(s.atomic.keys()),
    "keys with many sort keys": lambda s: list(s.log.keys()),
    "records": lambda s: list(s.plain.records()),
    "changes": read_change,
    "follow": follow,
    "kvorum status": lambda s: run("status"),
    "kvorum status --check": lambda s: run("status", "--check"),
    "kvorum explain": lambda s: run("explain", KEYS[0], "--table", "lww"),
    "kvorum export": lambda s: run("export", "--table", "lww"),
    "kvorum backup": lambda s: run("backup", str(s.folder)),
    "kvorum backup, incremental": back_up_again,
    "create a table": lambda s: s.client.create_table("new"),
    "change a table": lambda s: s.client.set_table("new", r=1),
    "catch up after a restart": catch_up,
    "catch up after a network partition": heal,
    "scrub after a crash": crash,
    "remove expired values": expire,
    "remove tombstones": reap,
    "report an expiry": report_expiry,
    "drop a table": drop,
}


def count_verification_separately(costs: Counter[str], patch: pytest.MonkeyPatch) -> None:
    check_reads = ReadChecks.check_reads

    def counted(checks: ReadChecks) -> None:
        before = costs["rows"]
        check_reads(checks)
        costs["verified rows"] += costs["rows"] - before
        costs["rows"] = before

    patch.setattr(ReadChecks, "check_reads", counted)


def costs_at(scale: Scale) -> dict[str, Counter[str]]:
    results = {}
    with pytest.MonkeyPatch.context() as patch, TemporaryDirectory() as folder:
        costs = count_costs(patch)
        count_verification_separately(costs, patch)
        # The number of partitions must be a power of two, so the cluster rounds it up.
        patch.setattr(cluster_module, "PARTITIONS_PER_NODE", scale.partitions // NODES)
        # A table scan reads through gaps in which it expects few records. That estimate assumes
        # that records are spread evenly, which the unrelated records here are not.
        patch.setattr(table_stats, "SEEK_ROWS", 0)
        with Cluster(NODES) as cluster:
            connect_commands_to(cluster, patch)
            scenario = Scenario(cluster, scale, Path(folder))
            for name, job in JOBS.items():
                costs.clear()
                job(scenario)
                cluster.sleep(0.5)  # Include the replicas that the client has not waited for.
                results[name] = costs.copy()
            assert not any(client.result for client in scenario.waiting)
    return results


@cache
def costs_in_small_cluster() -> dict[str, Counter[str]]:
    return costs_at(Scale())


def jobs_that_grow_with(amount: str) -> dict[str, str]:
    small = costs_in_small_cluster()
    large = costs_at(Scale(**{amount: 10 * getattr(Scale(), amount)}))
    return {
        job: f"from {small[job][unit]} to {large[job][unit]} {unit}"
        for job in JOBS
        for unit, growth_max in LIMITS.items()
        if large[job][unit] > growth_max * small[job][unit] + SLACK
        and (job, amount) not in EXCEPTIONS
    }


@pytest.mark.parametrize("amount", Scale._fields)
def test_cost_of_jobs_does_not_grow_with_unrelated_amounts(amount: str) -> None:
    assert jobs_that_grow_with(amount) == {}


def test_verification_of_reads_stays_within_its_budget(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    costs = count_costs(monkeypatch)
    monkeypatch.setattr(table_stats, "SEEK_ROWS", 0)

    def list_keys(budget: int) -> tuple[int, float]:
        """Return the rows that listings read, and their duration in seconds."""
        monkeypatch.setattr(CHECKED_ROWS_PER_SECOND, "value", budget)
        with Cluster(NODES, engine="lmdb") as cluster:  # The default engine has checksums instead.
            scenario = Scenario(cluster, Scale(records=10), tmp_path)
            costs.clear()
            start = cluster.now
            for _ in range(20):
                assert len(list(scenario.plain.keys())) == len(KEYS)
            return costs["rows"], (cluster.now - start) / 1_000_000

    unchecked, _ = list_keys(0)
    checked, seconds = list_keys(BUDGET)
    # A node can save up its budget for one second.
    assert 0 < checked - unchecked <= NODES * BUDGET * (seconds + 1)


def test_jobs_that_read_whole_merkle_leaves_are_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    costs_in_small_cluster()
    monkeypatch.setattr(MissedWrites, "next_keys", lambda *_: [])
    examine = DueWork._examine

    def examine_and_read_all_records(work: DueWork, *arguments: object) -> None:
        examine(work, *arguments)
        work._index.rebuild_at = b""

    monkeypatch.setattr(DueWork, "_examine", examine_and_read_all_records)
    monkeypatch.setattr(POSITIONS_MAX, "value", 0)
    expected = {"catch up after a restart", "remove expired values", "keys", "drop a table"}
    assert expected <= set(jobs_that_grow_with("records"))
