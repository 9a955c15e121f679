"""The fault tolerance report says which requests another node failure would stop."""

from typing import Any

import msgspec
import pytest

from kvorum.client.inspection_results import TableDescription
from kvorum.status.fault_tolerance import (
    Margin,
    impact_of_one_failure,
    impact_of_stopping,
    margin_of,
    margin_without,
    refusals_in,
)
from kvorum.status.read_quorums import Readers
from tests.support.machine_topologies import machines_topology
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions


def table(name: str = "default", **settings: Any) -> TableDescription:
    defaults: dict[str, Any] = {
        "r": 2,
        "w": 2,
        "resolution": "siblings",
        "durability": "one",
        "sloppy": True,
        "ttl_seconds": 0,
        "max_siblings": 100,
        "max_record_bytes": 1 << 20,
    }
    return TableDescription(name, b"", **(defaults | settings))


PLAIN, ATOMIC = table(), table("seats", resolution="atomic")
STRICT, LOOSE = table("orders", sloppy=False, r=1, w=3), table("views", r=1, w=1)
CACHE = table("cache", extra_options={"sloppy_reads": True})
NO_READS = "some reads are refused, but writes continue"
NOTHING = "nothing can be read or written"


def tables_without_quorum(topology, tables, up) -> list[str]:
    reads, writes = refusals_in(topology, tables, up)
    return [table.name for table in tables if table.name in reads + writes]


@pytest.mark.wording("how the report is composed from clauses")
@pytest.mark.parametrize(
    ("nodes", "n", "down", "tables", "text"),
    [
        (3, 3, 0, [PLAIN, ATOMIC], ""),
        (3, 3, 1, [PLAIN], f"All tables remain available. If one more node fails, {NOTHING}."),
        (3, 3, 2, [PLAIN], "Nothing can be read or written."),
        (3, 3, 2, [PLAIN, LOOSE], "Requests for table default are refused."),
        (2, 3, 0, [PLAIN],
         f"Each record has only 2 replicas instead of 3. If one more node fails, {NOTHING}. "
         "Add a node."),
        (2, 3, 0, [LOOSE], "Each record has only 2 replicas instead of 3. Add a node."),
        (1, 3, 0, [LOOSE],
         f"Each record has only 1 replica instead of 3. If the node fails, {NOTHING}. Add 2 "
         "nodes."),
        (1, 3, 0, [PLAIN, LOOSE],
         "Each record has only 1 replica instead of 3. Writes with w=2 are acknowledged by only "
         f"1 node. If the node fails, {NOTHING}. Add 2 nodes."),
        (2, 3, 0, [STRICT],
         "Each record has only 2 replicas instead of 3. Writes with w=3 are acknowledged by only "
         "2 nodes. If one more node fails, writes are refused, but gets continue. Add a node."),
        (1, 1, 0, [PLAIN], f"If the node fails, {NOTHING}."),
        (2, 2, 0, [PLAIN], f"If one node fails, {NOTHING}."),
        (3, 2, 0, [CACHE, ATOMIC], "If one node fails, some requests for table seats are refused."),
        (3, 2, 0, [PLAIN, ATOMIC],
         "If one node fails, some requests for table seats are refused; some reads of table "
         "default are refused, but not writes."),
        (4, 4, 1, [PLAIN, ATOMIC],
         "All tables remain available. If one more node fails, requests for table seats are "
         "refused."),
        (4, 3, 1, [PLAIN], f"All tables remain available. If one more node fails, {NO_READS}."),
        (4, 3, 1, [CACHE], "All tables remain available."),
        (5, 3, 2, [PLAIN], f"{NO_READS.capitalize()}."),
        (5, 3, 2, [PLAIN, CACHE], "Some reads of table default are refused, but not writes."),
        (3, 3, 0, [PLAIN, STRICT],
         "If one node fails, writes to table orders are refused, but not gets."),
    ],
)  # fmt: skip
def test_report_describes_the_effect_of_one_more_node_failure(
    nodes: int, n: int, down: int, tables: list[TableDescription], text: str
) -> None:
    topology = some_topology(nodes, n=n)
    up = [member.id for member in topology.members[down:]]
    assert margin_of(topology, tables, up) == Margin(text, max(n - nodes, 0))


def test_lost_node_does_not_count_as_a_replica() -> None:
    topology = some_topology(3)
    *others, lost = topology.members
    members = (*others, msgspec.structs.replace(lost, state="lost"))
    topology = msgspec.structs.replace(topology, members=members)
    text = margin_of(topology, [PLAIN], [member.id for member in others]).text
    assert_mentions(text, "2 replicas", "3")


def test_too_few_zones_are_reported_only_if_a_table_is_affected() -> None:
    topology = some_topology(6, zones=("north", "south"))
    up = range(7)
    assert margin_of(topology, [CACHE], up).text == ""
    assert_mentions(margin_of(topology, [PLAIN], up).text, "zone north", "some reads")
    text = margin_of(topology, [PLAIN, ATOMIC], up).text
    assert_mentions(text, "3 replicas", "2 zones", "zone north", "some requests", "table seats")
    assert margin_of(some_topology(6, zones=("a", "b", "c")), [PLAIN, ATOMIC], up).text == ""


def test_fault_tolerance_is_predicted_before_a_node_is_removed() -> None:
    text = margin_without(some_topology(3), [PLAIN], "c").text
    assert_mentions(text, "2 replicas", "3", "one more node", "nothing")
    assert margin_without(some_topology(4), [PLAIN], "c") == Margin("", 0)


@pytest.mark.parametrize(
    ("machines", "up", "unavailable"),
    [
        (3, 12, []),
        (3, 11, []),
        (3, 8, ["all"]),
        (3, 4, ["default", "all", "seats"]),
        (2, 8, []),
        (2, 4, ["default", "all", "seats"]),
        (4, 12, []),
    ],
)
def test_fallback_nodes_of_one_machine_count_once(machines, up, unavailable) -> None:
    tables = [PLAIN, table("all", w=3), ATOMIC, LOOSE]
    topology = machines_topology(machines, 4)
    assert tables_without_quorum(topology, tables, range(1, up + 1)) == unavailable


def test_next_failure_is_that_of_a_whole_machine() -> None:
    three, two = machines_topology(3, 4), machines_topology(2, 4)
    assert margin_of(three, [PLAIN, ATOMIC], range(1, 13)).text == ""
    assert_mentions(margin_of(three, [PLAIN], range(1, 9)).text, "remain available", "machine")
    assert_mentions(margin_of(three, [PLAIN, ATOMIC], range(1, 12)).text, "machine", "seats")
    assert_mentions(margin_of(two, [PLAIN], range(1, 9)).text, "one machine", "gets continue")
    assert impact_of_one_failure(two, [PLAIN, ATOMIC]) == {"": ""}
    assert impact_of_stopping(three, [PLAIN, ATOMIC], three.members[:4]) == ""
    assert impact_of_stopping(two, [PLAIN], two.members[:4])


def test_strict_quorum_needs_both_machines_that_the_owners_span() -> None:
    two, tables = machines_topology(2, 4), [PLAIN, ATOMIC, table("strict", sloppy=False)]
    assert tables_without_quorum(two, tables, range(1, 9)) == []
    assert tables_without_quorum(two, tables, range(1, 8)) == ["strict"]
    assert_mentions(impact_of_one_failure(two, tables)[""], "table strict")
    assert tables_without_quorum(machines_topology(3, 4), tables, range(1, 9)) == []


def test_gets_survive_one_of_two_machines_unless_writes_need_only_one_node() -> None:
    tables = [PLAIN, table("strict", sloppy=False), table("fast", r=3, w=1)]
    refusals = refusals_in(machines_topology(2, 4), tables, range(1, 5))
    assert refusals == (["strict", "fast"], ["default", "strict"])


@pytest.mark.parametrize(("up", "unreadable"), [([1, 2, 3], []), ([1, 2], ["default"])])
def test_owner_without_its_data_counts_only_while_all_owners_respond(up, unreadable) -> None:
    topology = some_topology(3)
    readers = Readers(up, dict.fromkeys(range(len(topology.partitions)), frozenset([1])))
    assert refusals_in(topology, [PLAIN, CACHE], up, readers) == (unreadable, [])
    assert_mentions(margin_of(topology, [PLAIN], up, False, readers).text, "but writes continue")
