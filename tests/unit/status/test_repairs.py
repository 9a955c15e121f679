"""The report of pending repairs, which is built from the statuses of the nodes."""

import msgspec
from msgspec import to_builtins

from kvorum.base.counters import MEANINGS
from kvorum.errors import NoNodeReachable
from kvorum.status.node_states import Statuses
from kvorum.status.repairs import ROWS_MAX, TO_DO, WORK, hints_owed, repairs_document
from kvorum.wire.messages import UNEQUAL, PeerStatus, StatusAnswer
from tests.support.fakes.recording import WALL, OneNode

# Counters that do not measure repair work: requests, connections, membership and their errors.
NOT_WORK = {
    "puts", "gets", "puts_ok", "puts_refused", "puts_unknown", "gets_ok", "gets_refused",
    "gets_that_may_miss", "partial_writes", "range_pages", "range_pages_refused",
    "forwarded", "forwarded_again", "retries_known", "retries_found",
    "retries_expired", "topologies_followed",
    "siblings_seen",
    "siblings_made", "lww_dropped", "hedged_gets", "silences", "replica_puts", "replica_merges",
    "replica_gets", "replica_refusals", "incarnations_ended", "clock_refusals", "overloads",
    "bad_frames", "handshakes_refused", "logins_refused", "not_allowed", "throttled",
    "log_refusals", "log_claims", "log_leads", "reads_disputed", "internal_errors",
    "peer_connects", "peer_losses", "probes",
    "probes_failed", "indirect_probes", "suspicions", "false_suspicions", "refutations",
    "deaths_declared", "push_pulls", "disk_waits", "thread_reads",
}  # fmt: skip


def peer(name: str, hints: int = 0, waiting: int = 0, equal_for: int = 0) -> PeerStatus:
    return PeerStatus(
        2, name, True, False, 0, 0, 0, "alive", 0, 0, hints, 10 * hints, waiting, equal_for
    )


def status(*peers: PeerStatus, **fields: int) -> StatusAnswer:
    template = OneNode().connect().node.status(0)
    return msgspec.structs.replace(template, peers=list(peers), **fields)


def test_every_counter_is_classified_as_repair_work_or_not() -> None:
    shown = [counter for counters in WORK.values() for counter in counters]
    assert len(set(shown)) == len(shown)
    assert set(shown).isdisjoint(NOT_WORK)
    assert {*shown, *NOT_WORK} == set(MEANINGS)


def test_hints_are_grouped_by_node_and_listed_oldest_first() -> None:
    statuses: Statuses = {
        "a": status(peer("b", 3, 5_000), peer("c", 2, 90_000), hints=4, hint_bytes=50),
        "b": status(peer("a"), peer("c", 1, 70_000), hints=1, hint_bytes=10),
        "c": NoNodeReachable("Connection refused"),
    }
    document = to_builtins(repairs_document(statuses, WALL))
    assert [
        (backlog["keeper"], backlog["owner"], backlog["hints"]) for backlog in document["owed"]
    ] == [
        ("a", "c", 2),
        ("b", "c", 1),
        ("a", "b", 3),
    ]
    assert document["owed"][0]["bytes"] == 20
    assert (document["hints"], document["hint_bytes"]) == (5, 60)
    assert document["hints_oldest_us"] == 90_000
    assert document["at_us"] == WALL
    assert [backlog.keeper for backlog in hints_owed(statuses)] == ["a", "a", "b"]


def test_report_lists_pending_work_and_diverged_replicas() -> None:
    statuses: Statuses = {
        "a": status(peer("b", equal_for=UNEQUAL), partitions_behind=3),
        "b": status(peer("a", equal_for=9)),
        "c": NoNodeReachable("Connection refused"),
    }
    document = to_builtins(repairs_document(statuses, WALL))
    assert document["differ"] == [{"node": "a", "peer": "b"}]
    assert document["to_do"]["a"] == {**dict.fromkeys(TO_DO, 0), "partitions_behind": 3}
    assert list(document["to_do"]) == ["a", "b"]


def test_repair_report_sums_counters_even_if_older_nodes_lack_some() -> None:
    first, second = status(), status()
    first.counters["hints_handed"] = 5
    second.counters = {"hints_handed": 2}
    document = to_builtins(repairs_document({"a": first, "b": second}, WALL))
    assert document["work"]["handoff"] == {
        "hints_offered": 0,
        "hints_put_off": 0,
        "hints_handed": 7,
    }


def test_report_is_truncated_for_a_large_cluster() -> None:
    many = [peer(str(number), 1, number, UNEQUAL) for number in range(ROWS_MAX + 7)]
    document = to_builtins(repairs_document({"a": status(*many)}, WALL))
    for name in ("owed", "differ"):
        assert len(document[name]) == ROWS_MAX
        assert document[f"{name}_left_out"] == 7
