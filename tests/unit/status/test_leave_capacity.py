"""A leave is refused if it would fill the disks of the remaining nodes."""

import pytest
from msgspec.structs import replace

from kvorum.errors import BadRequest, NoNodeReachable
from kvorum.model.cluster.topology import make_topology
from kvorum.status.leave_capacity import check_disk_space, disk_use_without
from tests.support.disk_statuses import GIGABYTE, statuses_with
from tests.support.members import ENTROPY, machine_members, some_topology
from tests.support.mentions import assert_mentions

FOUR = some_topology(4, partitions=64)
FIVE = some_topology(5, partitions=64)


def test_leave_is_refused_above_seventy_percent() -> None:
    check_disk_space(FOUR, statuses_with(FOUR, 51, 49), "d")
    with pytest.raises(BadRequest) as refusal:
        check_disk_space(FOUR, statuses_with(FOUR, 54, 46), "d")
    assert_mentions(str(refusal.value), "a to 72%", "c to 72%", "leave d --ignore-disk-space")


def test_one_full_disk_prevents_the_leave_of_others_but_not_its_own() -> None:
    statuses = statuses_with(FOUR, 30, 900)
    statuses["b"] = replace(statuses["b"], disk_free_bytes=0, writable=False)
    with pytest.raises(BadRequest, match="fill b to 133% "):
        check_disk_space(FOUR, statuses, "d")
    check_disk_space(FOUR, statuses, "b")


@pytest.mark.parametrize(
    "fields",
    [
        {"records": 0},
        {"used_bytes": GIGABYTE // 100},
        {"reusable_bytes": 50 * GIGABYTE},
        {"volatile": True, "disk_free_bytes": 0},
    ],
)
def test_cluster_with_little_data_can_shrink_on_a_nearly_full_disk(fields: dict) -> None:
    statuses = {name: replace(one, **fields) for name, one in statuses_with(FOUR, 60, 1).items()}
    assert max(disk_use_without(FOUR, statuses, "d").values(), default=0) < 0.3


def test_leaving_and_unreachable_nodes_take_no_data() -> None:
    statuses = statuses_with(FIVE, 48, 52)
    assert disk_use_without(FIVE, statuses, "d")["a"] == pytest.approx(0.6, abs=0.02)
    leaving = replace(FIVE, members=(*FIVE.members[:4], replace(FIVE.members[4], state="leaving")))
    assert disk_use_without(leaving, statuses, "d")["a"] == pytest.approx(0.8, abs=0.02)
    without_e = statuses | {"e": NoNodeReachable("")}
    assert disk_use_without(FIVE, without_e, "d")["a"] == pytest.approx(0.8, abs=0.02)


def test_leave_that_must_wait_for_an_unreachable_node_is_checked_too() -> None:
    statuses = statuses_with(FOUR, 60, 40) | {"c": NoNodeReachable("")}
    assert disk_use_without(FOUR, statuses, "d") == pytest.approx({"a": 0.8, "b": 0.8})


def test_only_the_disks_of_the_same_region_count() -> None:
    members = (*FOUR.members, replace(FIVE.members[4], region="us"))
    topology = make_topology(members, 3, 64, bytes(24))
    statuses = statuses_with(topology, 60, 40)
    assert disk_use_without(topology, statuses, "d") == pytest.approx(dict.fromkeys("abc", 0.8))
    assert not disk_use_without(topology, statuses, "e")


def test_nodes_on_one_disk_share_its_free_space() -> None:
    topology = make_topology(machine_members(4, 4, 4, 4), 3, 64, ENTROPY)
    separate = statuses_with(topology, 15, 40)
    leaving = [name for name in separate if name.startswith("m4")]
    check_disk_space(topology, separate, "m4", leaving)
    shared = {
        name: replace(
            one, disk_shared_with=[n for n in separate if n[:2] == name[:2] and n != name]
        )
        for name, one in separate.items()
    }
    with pytest.raises(BadRequest) as refusal:
        check_disk_space(topology, shared, "m4", leaving)
    assert_mentions(str(refusal.value), "m1-1 to 80%", "m2-1 to 80%", "m3-1 to 80%")
