"""Tests that a refusal means that nothing was written, and that each request is counted once."""

from collections import Counter

import pytest

from kvorum.base.config import NodeConfig
from kvorum.client.ops.requests import make_put
from kvorum.errors import (
    BAD_CONTEXT,
    CONFLICT,
    NOT_OWNER,
    OUT_OF_TIME,
    OVERLOADED,
    QUORUM_NOT_MET,
    Conflict,
    OutcomeUnknown,
    QuorumNotMet,
)
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.mutations import FUNCTIONS, Changed
from kvorum.protocol.outcomes import allowing_for_write
from kvorum.protocol.replicas.version_writer import NotWritten
from kvorum.wire.client_frames import (
    CHANGE,
    DEFAULT,
    FORWARDED,
    TOMBSTONE,
    put_ok_frame,
    refused_frame,
    refused_frame_with_value,
    unknown_frame,
)
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.unit.features.atomic.raft.test_primary_region import SEATS, cut_off, in_us
from tests.unit.protocol.requests.test_forward import foreign_key

DEADLINE_US = NodeConfig().request_timeout_ms * 1000


def outcome_counts(*nodes: OneNode) -> dict[tuple[str, str], int]:
    """Return the number of requests by operation and outcome, summed over nodes and tables."""
    totals: Counter[tuple[str, str]] = Counter()
    for harness in nodes:
        for table in harness.env.counters.tables.values():
            for operation, counts in table.by_operation().items():
                totals.update({(operation, name): n for name, n in counts.by_outcome().items()})
    return dict(+totals)


def wait_for_response(cluster: Cluster, member: int) -> None:
    for _ in range(DEADLINE_US // 10_000 * 2):
        if cluster[member].client.payloads:
            return
        cluster.advance(10_000)
        cluster.sync()
    pytest.fail("the request has no response")


@pytest.mark.parametrize(
    "frame",
    [
        refused_frame(7, NOT_OWNER, "no luck"),
        refused_frame(7, OVERLOADED, "no luck; nothing was written"),
        unknown_frame(7, "no luck", OUT_OF_TIME),
    ],
)
def test_failure_after_a_possible_write_is_reported_as_an_unknown_outcome(frame: bytes) -> None:
    assert allowing_for_write(frame) == unknown_frame(7, "no luck")


@pytest.mark.parametrize(
    "frame",
    [put_ok_frame(7, 1, 1, b"", b""), refused_frame_with_value(7, CONFLICT, "taken", b"found")],
)
def test_success_and_conflict_are_never_downgraded_to_an_unknown_outcome(frame: bytes) -> None:
    assert allowing_for_write(frame) == frame


def test_deposed_leader_passes_on_a_write_that_is_already_in_its_log() -> None:
    cluster = Cluster()
    table = cluster.create("seats", resolution="atomic")
    cluster[1].put(table=table, sloppy=DEFAULT)
    wait_for_response(cluster, 1)
    leader = cluster[cluster[1].client.stored().coordinator]
    groups = leader.node.feature(AtomicTables).groups
    ((partition, raft_leader),) = groups.leaders.items()
    leader.put(table=table, sloppy=DEFAULT, flags=FORWARDED)
    groups.primary_region.owned = [-1] * leader.ring.partitions
    groups.step_down(raft_leader.log)
    assert partition not in groups.leaders
    wait_for_response(cluster, leader.node.me)
    assert leader.client.stored().w == 2
    assert leader.env.counters.forwarded > 0


@pytest.mark.parametrize("resolution", ["siblings", "atomic"])
def test_forwarded_request_is_counted_once_by_the_node_that_received_it(resolution: str) -> None:
    cluster = Cluster(4)
    table = cluster.create("things", resolution=resolution)
    entry = cluster[1]
    key = next(
        key
        for key in (b"%d" % number for number in range(1000))
        if 1 not in entry.ring.owners_of_engine_key(entry.key(key, table=table))
    )
    entry.put(key, table=table, sloppy=DEFAULT)
    wait_for_response(cluster, 1)
    entry.client.stored()
    entry.get(key, table=table)
    wait_for_response(cluster, 1)
    assert outcome_counts(entry) == {("put", "ok"): 1, ("get", "ok"): 1}
    assert outcome_counts(cluster[2], cluster[3], cluster[4]) == {}


def test_request_that_every_owner_refuses_is_counted_once() -> None:
    cluster = Cluster(4)
    entry = cluster[1]
    for source in (2, 3, 4):
        for target in {1, 2, 3, 4} - {source}:
            cluster.lose(source, target)
    entry.get(foreign_key(entry), sloppy=0)
    wait_for_response(cluster, 1)
    assert entry.client.refused().code == QUORUM_NOT_MET
    assert sum(cluster[member].env.counters.gets_refused for member in (2, 3, 4)) > 1
    assert outcome_counts(*cluster.nodes.values()) == {("get", "refused"): 1}


def test_requests_are_counted_while_the_primary_region_is_unreachable() -> None:
    harness = in_us()
    cut_off(harness)
    harness.put(table=SEATS.id, sloppy=DEFAULT)
    harness.get(table=SEATS.id)
    harness.advance(200_000)
    assert outcome_counts(harness) == {("put", "refused"): 1, ("get", "refused"): 1}


def test_metrics_treat_increments_as_puts_and_conflicts_as_non_failures() -> None:
    cluster = Cluster(1, 1)
    table = cluster.create("stock", resolution="atomic")
    harness = cluster[1]
    harness.advance(10_000_000)
    for value, flags in (
        (b"1  ", TOMBSTONE | CHANGE),
        (b"1  1", TOMBSTONE | CHANGE),
        (b"", TOMBSTONE),
    ):
        harness.put(value=value, flags=flags, table=table, sloppy=DEFAULT)
        wait_for_response(cluster, 1)
        harness.client.take()
    assert outcome_counts(harness) == {
        ("put", "ok"): 1,
        ("put", "conflict"): 1,
        ("delete", "ok"): 1,
    }
    cluster.advance(11_000_000)
    samples = harness.node.request_history.after(0)
    assert (sum(sample.puts for sample in samples), sum(sample.failed for sample in samples)) == (
        1,
        0,
    )


def test_atomic_function_calls_are_counted_as_the_operation_they_perform(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def locked(value: bytes | None, argument: bytes) -> Changed:
        raise NotWritten(BAD_CONTEXT, "a transaction has locked the item")

    monkeypatch.setitem(FUNCTIONS, b"test.put", locked)
    monkeypatch.setitem(FUNCTIONS, b"test.delete", lambda value, argument: Changed(None, b""))
    cluster = Cluster(1, 1)
    table = cluster.create("items", resolution="atomic")
    for name in (b"test.put", b"test.delete"):
        cluster[1].put(flags=TOMBSTONE | CHANGE, content_type=name, table=table, sloppy=DEFAULT)
        wait_for_response(cluster, 1)
        cluster[1].client.take()
    assert outcome_counts(cluster[1]) == {("put", "conflict"): 1, ("delete", "ok"): 1}


def test_client_reports_unknown_outcome_if_a_refused_put_may_already_be_written() -> None:
    put = make_put("default", "key", b"value")
    put.in_doubt = True
    put.fail(QuorumNotMet("too few owners answer; nothing was written"))
    assert isinstance(put.error, OutcomeUnknown)
    assert str(put.error).endswith("too few owners answer")
    put.fail(Conflict("the key has a value already"))
    assert isinstance(put.error, Conflict)
