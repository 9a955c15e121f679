"""A restart counts as safe only if the whole cluster is known to be at full strength."""

import re
from typing import Any

import pytest
from msgspec.structs import replace

from kvorum.client.inspection_results import Statuses
from kvorum.errors import KvorumError, NoNodeReachable
from kvorum.model.cluster.topology import HomeChange, Topology
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings
from kvorum.protocol.health.conditions import Condition, restriction_of
from kvorum.protocol.replicas.actions import VOTE
from kvorum.status.restart_check import LAG_MAX_US, check_restart
from kvorum.wire.messages import LAG_UNKNOWN, PeerStatus, RegionStatus, Restriction, StatusAnswer
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions

ONE_REGION = some_topology(3, 3, partitions=8)
# The nodes a, c and e are in eu; b, d and f are in us.
TWO_REGIONS = some_topology(6, 3, partitions=8, regions=("eu", "us"))
PLAIN = TableSettings("default", b"default", 2, 2)
ATOMIC = replace(PLAIN, name="orders", resolution=Resolution.ATOMIC)


def healthy(topology: Topology, **changes_of_a: Any) -> dict[str, StatusAnswer | KvorumError]:
    template = OneNode().connect().node.status(0)
    statuses: dict[str, StatusAnswer | KvorumError] = {}
    for member in topology.members:
        status = replace(
            template,
            member=member.id,
            name=member.name,
            uptime=60_000_000,
            topology_epoch=topology.epoch,
            partitions_behind=0,
            restrictions=[],
            peers=[
                PeerStatus(peer.id, peer.name, True, False, 0, 0, 0, "alive")
                for peer in topology.members
                if peer is not member
            ],
            regions=[
                RegionStatus(region, 400_000, 0, 400_000, 400_000)
                for region in topology.regions
                if region != member.region
            ],
        )
        statuses[member.name] = replace(status, **changes_of_a) if member.name == "a" else status
    return statuses


def reasons(topology: Topology, statuses: Statuses, *tables: TableSettings) -> list[str]:
    result = check_restart(topology, statuses, tables or [PLAIN, ATOMIC])
    assert result.safe == (not result.reasons)
    return result.reasons


def restricted(condition: Condition, reason: str = "", count: int = 1) -> dict[str, Any]:
    return {"restrictions": [restriction_of(condition, reason, count, b"")]}


def peer_b(**changes: Any) -> dict[str, Any]:
    return {"peers": [replace(PeerStatus(2, "b", True, False, 0, 0, 0, "alive"), **changes)]}


@pytest.mark.parametrize("topology", [ONE_REGION, TWO_REGIONS])
def test_restart_is_safe_in_a_healthy_cluster(topology: Topology) -> None:
    assert reasons(topology, healthy(topology, records_aside=3, backup_due=1)) == []


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"restrictions": [Restriction("new", VOTE, b"", "is tired")]}, "is tired"),
        (restricted(Condition.DISK_FULL, "disk full"), "refuses writes: disk full"),
        (restricted(Condition.HUNG_DISK), "has a disk that hangs"),
        (restricted(Condition.UNCONFIRMED_COPY), "cannot vote .* is a copy"),
        ({"topology_epoch": 9}, "uses version 9 of the cluster topology"),
        (restricted(Condition.UNVERIFIED), "does not serve 1 partition yet"),
        (restricted(Condition.CATCHING_UP, count=2), "is catching up in 2 partitions"),
        ({"logs_behind": 2}, "cannot vote .* 2 Raft groups"),
        ({"leaves_stale": 1}, "is rebuilding its Merkle trees"),
        (peer_b(silent=True), "cannot reach b"),
        (peer_b(belief="left"), ".* up: b$"),
        (peer_b(partitions_uncompared=3, missed_writes=70), ".* b: 3 partitions .* 70 writes"),
        (peer_b(hints=1), ".*hinted writes .* b$"),
    ],
)
def test_any_degraded_node_makes_a_restart_unsafe(changes: dict[str, Any], expected: str) -> None:
    [reason] = reasons(ONE_REGION, healthy(ONE_REGION, **changes))
    assert re.match(f"node a {expected}", reason)


def test_lost_connection_makes_a_restart_unsafe() -> None:
    statuses = healthy(ONE_REGION, **peer_b(connected=False, belief="dead"))
    assert reasons(ONE_REGION, statuses) == ["a is cut off from b"]


def test_recent_start_is_an_obstacle_only_with_several_regions() -> None:
    assert reasons(ONE_REGION, healthy(ONE_REGION, uptime=1)) == []
    [reason] = reasons(TWO_REGIONS, healthy(TWO_REGIONS, uptime=1))
    assert reason.startswith("node a started less than 5 s")


def test_unreachable_node_in_another_region_is_reported_once() -> None:
    statuses = healthy(TWO_REGIONS, **peer_b(connected=False))
    statuses["b"] = NoNodeReachable("no node responds: 10.0.0.2:7401: Connection refused")
    assert reasons(TWO_REGIONS, statuses) == [
        "node b is unreachable (10.0.0.2:7401: Connection refused)"
    ]


@pytest.mark.parametrize("field", ["next_owners", "last_owners", "keepers"])
def test_every_phase_of_rebalancing_makes_a_restart_unsafe(field: str) -> None:
    first, *others = ONE_REGION.partitions
    moving = replace(ONE_REGION, partitions=(replace(first, **{field: (1,)}), *others))
    assert reasons(moving, healthy(moving)) == ["rebalancing is in progress for 1 partition"]


def test_membership_or_primary_region_change_makes_a_restart_unsafe() -> None:
    a, b, c = ONE_REGION.members
    members = (a, replace(b, state="leaving"), replace(c, state="lost"), replace(a, id=4, name="d"))
    changing = replace(ONE_REGION, members=members)
    joining, leaving, removed = reasons(changing, healthy(changing))
    assert_mentions(joining, "node d", "joining")
    assert_mentions(leaving, "node b", "leaving")
    assert_mentions(removed, "node c", "removed")
    promoting = replace(TWO_REGIONS, home_change=HomeChange(1, "us"))
    assert reasons(promoting, healthy(promoting)) == ["region us is becoming the primary region"]
    promoted = replace(TWO_REGIONS, home_change=HomeChange(1))
    assert reasons(promoted, healthy(promoted)) == []


def test_table_that_needs_every_replica_makes_a_restart_unsafe() -> None:
    [reason] = reasons(ONE_REGION, healthy(ONE_REGION), PLAIN, replace(PLAIN, name="all", w=3))
    assert_mentions(reason, "one node", "stopped, writes", "table all")
    pair, lenient = some_topology(2, 2, partitions=8), replace(PLAIN, r=1, w=1)
    assert reasons(pair, healthy(pair), lenient) == []
    assert "orders" in reasons(pair, healthy(pair), lenient, ATOMIC)[0]


def test_restart_is_unsafe_with_a_single_replica_despite_fallback_nodes() -> None:
    topology = some_topology(3, 1, partitions=8)
    assert reasons(topology, healthy(topology), PLAIN) == ["each partition has only one replica"]


def test_missing_replicas_make_a_restart_unsafe() -> None:
    topology = replace(ONE_REGION, n=4)
    assert reasons(topology, healthy(topology)) == ["partitions have only 3 of 4 replicas"]


@pytest.mark.parametrize(
    ("lag", "expected"), [(LAG_UNKNOWN, "is not known yet"), (2 * LAG_MAX_US, "is 20 s")]
)
def test_unknown_or_large_replication_lag_makes_a_restart_unsafe(lag: int, expected: str) -> None:
    statuses = healthy(TWO_REGIONS, regions=[RegionStatus("us", lag, 0, LAG_UNKNOWN, LAG_UNKNOWN)])
    [reason] = reasons(TWO_REGIONS, statuses)
    assert reason.startswith(f"the replication lag of region us {expected}")
