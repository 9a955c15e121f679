"""The status reports the state of each region, and network partitions between regions."""

import msgspec
import pytest

from kvorum.client.inspection_results import Statuses
from kvorum.errors import NoNodeReachable
from kvorum.model.cluster.topology import Topology
from kvorum.model.tables import TableSettings
from kvorum.status.fault_tolerance import margin_of
from kvorum.status.node_states import coverage_of, states_of
from kvorum.status.rebalance_progress import moves_of, planned_transfers
from kvorum.status.regions import (
    STARTUP_GRACE_US,
    connectivity_text,
    regions_of,
    tombstone_growth_text,
)
from kvorum.wire.messages import RegionStatus, StatusAnswer
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions

change = msgspec.structs.replace
# The nodes a, c and e are in eu; b, d and f are in us.
TWO_REGIONS = some_topology(6, 3, partitions=8, regions=("eu", "us"))
ALL_PARTITIONS = b"\xff"
PLAIN = TableSettings("default", b"default", 2, 2)


@pytest.fixture(scope="module")
def answer() -> StatusAnswer:
    return OneNode().connect().node.status(0)


def statuses_of(topology: Topology, answer: StatusAnswer, cut: bool = False) -> Statuses:
    """Return statuses in which all nodes are fully replicated.

    With ``cut``, each node is connected only to the nodes of its own region.
    """
    [peer, *_] = answer.peers
    return {
        me.name: change(
            answer,
            member=me.id,
            name=me.name,
            uptime=STARTUP_GRACE_US,
            whole=ALL_PARTITIONS,
            partitions_behind=0,
            partitions_owned=8,
            peers=[
                change(
                    peer,
                    member=other.id,
                    name=other.name,
                    belief="alive",
                    connected=not cut or other.region == me.region,
                )
                for other in topology.members
                if other is not me
            ],
        )
        for me in topology.members
    }


def test_single_region_cluster_has_no_region_report(answer: StatusAnswer) -> None:
    topology = some_topology(3)
    assert regions_of(topology, statuses_of(topology, answer)) == []


def test_network_partition_between_regions_is_reported_and_nodes_stay_up(
    answer: StatusAnswer,
) -> None:
    regions = regions_of(TWO_REGIONS, statuses_of(TWO_REGIONS, answer))
    assert [(region.name, region.nodes, region.partitions_whole) for region in regions] == [
        ("eu", 3, 8),
        ("us", 3, 8),
    ]
    assert connectivity_text(regions) == ""
    cut = statuses_of(TWO_REGIONS, answer, cut=True)
    text = connectivity_text(regions_of(TWO_REGIONS, cut))
    assert_mentions(text, "eu and us", "each other", "paused")
    assert set(states_of(TWO_REGIONS, cut).values()) == {"up"}


def test_running_region_that_was_declared_lost_is_reported_as_fenced(answer: StatusAnswer) -> None:
    statuses = statuses_of(TWO_REGIONS, answer, cut=True)
    removal = "given up as lost by us at 2026-12-23 10:40 UTC"
    reason = f"{removal}. This node serves nobody"
    for name in "ace":
        one = statuses[name]
        assert isinstance(one, StatusAnswer)
        statuses[name] = change(one, writable=False, unwritable_reason=reason)
    regions = regions_of(TWO_REGIONS, statuses)
    assert [one.text for one in regions] == [
        removal,
        "continues without the lost region",
    ]
    assert connectivity_text(regions) == ""


def test_unreachable_region_does_not_count_as_missing_replicas(
    answer: StatusAnswer,
) -> None:
    statuses = statuses_of(TWO_REGIONS, answer, cut=True)
    statuses |= dict.fromkeys("bdf", NoNodeReachable("no answer"))
    [eu, us] = regions_of(TWO_REGIONS, statuses)
    assert (eu.text, us.text) == ("unknown", "unreachable")
    assert connectivity_text([eu, us]) == "region us is unreachable"
    assert coverage_of(TWO_REGIONS, statuses) == [0, 0, 0, 8]
    assert moves_of(TWO_REGIONS, statuses).missing == 0
    assert margin_of(TWO_REGIONS, [PLAIN], [1, 3, 5]).text == ""
    assert margin_of(TWO_REGIONS, [PLAIN], [1, 3, 4, 6]).text.startswith("Region eu: All tables")


def test_region_report_shows_replication_lag_and_tombstone_growth(answer: StatusAnswer) -> None:
    def of_us(behind: int, kept: int = 0) -> Statuses:
        statuses = statuses_of(TWO_REGIONS, answer)
        region_statuses = [RegionStatus("us", behind, kept)]
        status_of_a = change(
            answer,
            name="a",
            member=1,
            whole=ALL_PARTITIONS,
            regions=region_statuses,
            disk_free_bytes=10**12,
        )
        before = statuses["a"]
        assert isinstance(before, StatusAnswer)
        return {**statuses, "a": change(status_of_a, peers=before.peers)}

    assert regions_of(TWO_REGIONS, of_us(90_000))[1].text == "0.1 s"
    assert regions_of(TWO_REGIONS, of_us(90_000_000))[1].text == "1 min 30 s"
    assert tombstone_growth_text(of_us(90_000_000, 10**9)) == ""
    text = tombstone_growth_text(of_us(24 * 3_600_000_000, 10**9))
    assert_mentions(text, "node a", "953.7 MiB", "region us", "1,000 days")


def test_new_region_reports_estimated_time_to_catch_up(answer: StatusAnswer) -> None:
    statuses = statuses_of(TWO_REGIONS, change(answer, records=8_000_000))
    for name in "bdf":
        status = statuses[name]
        assert isinstance(status, StatusAnswer)
        statuses[name] = change(status, whole=b"\x07", partitions_behind=5, records=3_000_000)
    us = regions_of(TWO_REGIONS, statuses)[1]
    assert us.partitions_whole == 3
    assert us.text.endswith("minutes left; other regions serve some reads")
    assert planned_transfers(TWO_REGIONS) == {}
