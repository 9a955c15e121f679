"""Every statistic of a node is exported as a documented metric with a conventional name."""

import re
from pathlib import Path

import msgspec
import pytest
from prometheus_client.parser import text_string_to_metric_families

from kvorum.api.admin.metrics.catalog import (
    GAUGES,
    PEER_GAUGES,
    MetricDefinition,
    describe,
    histogram_of,
)
from kvorum.base.counters import DURATION_BOUNDS, MEANINGS, DynamoCounts, bucket_of
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.follow.feature import Consumers
from kvorum.model.cluster.topology import Topology
from kvorum.model.consumers import ConsumerId
from kvorum.status.consumers import Consumer, ConsumerState
from kvorum.storage.engine import EngineFailed, EngineStats
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.wire.batch_client import OK
from kvorum.wire.messages import PeerStatus, RestorablePeriod, StatusAnswer
from kvorum.wire.messages.backup import HashesQuery
from kvorum.wire.messages.consumers import ConsumerEntry
from tests.support.fakes.admin import idle_node, scraped_text
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

NONE = 0
# Status fields that have no gauge of their own: names, ids, texts, labels and lists.
NON_GAUGE_FIELDS = (
    "backup_missing_regions", "copy_awaits", "restorable", "load", "forget_obstacles",
    "irreplaceable", "damage", "certificate_problem", "cluster_file_id",
    "uses_reserve", "transfer_rate", "transfer_limit", "non_voting", "restrictions",
    "limits_reached", "disk_shared_with", "layout", "converted_percent", "conversion_obstacle",
    "converting", "rollback_limits",
    "catch_up_awaits", "has_synced_writes", "timed_terms",
    "request", "member", "name", "software", "protocol_version", "cluster_id", "store_id",
    "engine", "volatile", "unwritable_reason", "peers", "counters", "operations",
    "reaping_blocked", "background_share", "commands", "admin_address",
    # The four storage sizes above are measured again for each scrape.
    "records", "used_bytes", "memory_bytes", "disk_free_bytes",
    "samples", "whole", "regions", "data_bytes", "engine_bytes",
)  # fmt: skip
NON_GAUGE_PEER_FIELDS = ("member", "name", "belief", "equal_for")


HOUR_US = 3_600_000_000
STORED = ConsumerState(
    [
        Consumer("jobs", "trigger/mail", 0, True, None, 0),
        Consumer("jobs", "feed/late", 3, True, None, 90_000_000),
        Consumer("jobs", "feed/lost", None, False, None, has_lost_changes=True),
        Consumer("jobs", "feed/unknown", None, False, None),
    ],
    {("jobs", "mail"): 10, ("carts", "search"): 0},
)


def samples(
    harness: OneNode, path: str = ""
) -> dict[str, dict[tuple[tuple[str, str], ...], float]]:
    """Scrape the node, and return the values by metric name and then by labels."""
    text = scraped_text(idle_node(harness, path=path), STORED)
    scraped: dict[str, dict[tuple[tuple[str, str], ...], float]] = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            scraped.setdefault(sample.name, {})[tuple(sorted(sample.labels.items()))] = sample.value
    return scraped


def busy_node(topology: Topology | None = None) -> OneNode:
    harness = OneNode(topology=topology).connect()
    harness.put(durability=NONE)
    harness.env.now += 3_000
    harness.answers(2, OK)
    harness.put(w=9)
    harness.get(r=1)
    harness.question(HashesQuery(1, [], restorable=RestorablePeriod(5, 9)))
    harness.node.background.p99 = 3_000
    harness.node.shared_limits.note("client connections", 10, "user shop", 9)
    harness.env.counters.dynamodb["GetItem"] = DynamoCounts()
    harness.node.anti_entropy.sessions[2].equal_since = harness.env.now
    return harness


def test_exported_metrics_match_the_reference_exactly(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    topology = some_topology(4, regions=("eu", "eu", "eu", "us"))
    consumer = ConsumerEntry("carts", ConsumerId(bytes(8), "search", 0).receipts_table, 0, False, 7)
    monkeypatch.setattr(Consumers, "local_entries", lambda _: [consumer])
    scraped = samples(busy_node(topology), str(tmp_path))
    kvorum_metrics = {
        name: labels for name, labels in scraped.items() if name.startswith("kvorum_")
    }
    described = {metric.name: metric for metric in describe()}
    for name, labelled in kvorum_metrics.items():
        plain = re.sub(r"_(bucket|count|sum)$", "", name)
        metric = described.get(name) or described.get(plain)
        assert metric is not None, f"{name} is not described"
        for labels in labelled:
            known = {label for label, _ in labels} - {"le"}
            assert known == set(metric.labels), name
    for name, metric in described.items():
        last = name + "_bucket" if metric.kind == "histogram" else name
        assert last in kvorum_metrics, f"{name} is described and never answered"


def test_lags_and_dead_letters_have_the_listed_names_of_their_consumers() -> None:
    scraped = samples(OneNode())

    def by_consumer(metric: str) -> dict[str, str]:
        values = scraped[f"kvorum_consumer_{metric}"].items()
        return {dict(labels)["consumer"]: str(float(value)) for labels, value in values}

    assert by_consumer("dead_letters") == {"trigger/mail": "10.0", "search": "0.0"}
    assert by_consumer("lag_seconds") == {
        "trigger/mail": "0.0",
        "feed/late": "90.0",
        "feed/lost": "inf",
        "feed/unknown": "nan",
    }


@pytest.mark.parametrize(("used_percent", "hours"), [(40, 24), (75, 4), (100, 3)])
def test_retention_of_changes_falls_when_they_approach_the_size_limit(
    used_percent: int, hours: int
) -> None:
    harness = OneNode()
    groups = harness.node.feature(AtomicTables).groups
    groups.retention.bytes_max, groups.retention._bytes = 100, used_percent
    for partition, (size, age_hours) in enumerate([(1, 20), (30, 3)]):
        log = groups.open(partition)
        log.retained_bytes, log.first_stored_time = size, harness.env.wall - age_hours * HOUR_US
    assert samples(harness)["kvorum_change_retention_seconds"] == {(): hours * 3600}


def test_latest_restorable_time_is_absent_without_a_continuous_backup() -> None:
    name = "kvorum_backup_latest_restorable_seconds"
    assert name not in samples(OneNode())
    assert samples(busy_node())[name] == {(): 9}


def test_failure_to_read_engine_statistics_does_not_hide_other_metrics(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = OneNode()

    def fail(engine: MemoryEngine) -> EngineStats:
        raise EngineFailed("an input/output error")

    assert "kvorum_engine_records" in samples(harness)
    monkeypatch.setattr(MemoryEngine, "stats", fail)
    scraped = samples(harness)
    assert "kvorum_engine_records" not in scraped
    assert "kvorum_log_entries_total" in scraped


@pytest.mark.parametrize("one", describe(), ids=lambda one: one.name)
def test_metric_names_follow_prometheus_conventions(one: MetricDefinition) -> None:
    name, kind, labels, meaning, _ = one
    assert re.fullmatch(r"kvorum_[a-z]+(_[a-z]+)*", name)
    assert name.endswith("_total") == (kind == "counter")
    assert not re.search(r"_(ms|us|micros|millis|kb|mib)(_|$)", name), "base units only"
    assert all(re.fullmatch(r"[a-z]+", label) for label in labels)
    assert re.match(r"[a-z0-9]|(Unix|Raft|Merkle) ", meaning)
    assert not meaning.endswith(".")


def test_every_counter_is_a_metric() -> None:
    described = {metric.name: metric.meaning for metric in describe()}
    for name, meaning in MEANINGS.items():
        assert described[f"kvorum_{name}_total"] == meaning


@pytest.mark.parametrize(
    ("struct", "gauges", "others"),
    [(StatusAnswer, GAUGES, NON_GAUGE_FIELDS), (PeerStatus, PEER_GAUGES, NON_GAUGE_PEER_FIELDS)],
)
def test_every_numeric_status_field_is_a_metric(
    struct: type[msgspec.Struct], gauges: tuple[tuple[str, ...], ...], others: tuple[str, ...]
) -> None:
    """A new numeric status field must be given a Prometheus name, or be listed as an exception."""
    fields = [field.name for field in msgspec.structs.fields(struct)]
    assert sorted([*(gauge[0] for gauge in gauges), *others]) == sorted(fields)


def test_metrics_reflect_the_requests_that_the_node_served() -> None:
    scraped = samples(busy_node())
    requests = scraped["kvorum_requests_total"]
    outcomes = {
        (dict(labels)["operation"], dict(labels)["outcome"]): value
        for labels, value in requests.items()
        if value
    }
    assert outcomes == {("put", "ok"): 1, ("put", "refused"): 1, ("get", "ok"): 1}
    assert scraped["kvorum_puts_total"] == {(): 2}
    put = (("operation", "put"), ("table", "default"))
    assert scraped["kvorum_request_duration_seconds_count"][put] == 1
    assert scraped["kvorum_request_duration_seconds_sum"][put] == pytest.approx(0.003, rel=0.15)
    buckets = [
        (float(dict(labels)["le"]), value)
        for labels, value in scraped["kvorum_request_duration_seconds_bucket"].items()
        if ("operation", "put") in labels
    ]
    assert all(value == (bound > 0.003) for bound, value in buckets)
    assert scraped["kvorum_peer_connected"] == {(("peer", "b"),): 1, (("peer", "c"),): 1}
    assert scraped["kvorum_client_connections"] == {(): 2}
    assert scraped["kvorum_background_latency_seconds"] == {(): 0.003}
    assert 0 < scraped["kvorum_background_share_ratio"][()] <= 1
    assert scraped["kvorum_connections"] == {(): 3}


def test_in_memory_node_exports_no_disk_metric() -> None:
    assert "kvorum_disk_free_bytes" not in samples(OneNode(durable=False))


def test_histogram_buckets_are_cumulative_and_end_with_infinity() -> None:
    durations = [0] * (len(DURATION_BOUNDS) + 1)
    for duration_us in (0, 100, 5_000, 1 << 40):
        durations[bucket_of(duration_us)] += 1
    buckets, total = histogram_of(durations)
    counts = [count for _, count in buckets]
    assert counts == sorted(counts)
    assert buckets[0] == ("0.000128", 2)
    assert buckets[-1] == ("+Inf", 4)
    assert [bound for bound, _ in buckets] == [bound for bound, _ in histogram_of([])[0]]
    assert total > 33


def test_process_and_garbage_collector_metrics_are_exported() -> None:
    scraped = samples(OneNode())
    assert "process_resident_memory_bytes" in scraped
    assert "python_gc_collections_total" in scraped
