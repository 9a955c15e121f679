"""The lag of a region is combined from the statuses of the nodes that answer."""

import msgspec
import pytest

from kvorum.status.regions import lag_into, last_lag_into
from kvorum.wire.messages import LAG_UNKNOWN, RegionStatus
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

# The nodes a and c are in eu; b and d are in us.
TWO_REGIONS = some_topology(4, 2, partitions=8, regions=("eu", "us"))


def answers(**regions: RegionStatus):
    status = OneNode().connect().node.status(0)
    return {
        name: msgspec.structs.replace(status, regions=[region_status])
        for name, region_status in regions.items()
    }


@pytest.mark.parametrize(("lag_at_c", "expected"), [(900, 900), (LAG_UNKNOWN, LAG_UNKNOWN)])
def test_replication_lag_is_the_largest_lag_that_any_source_node_reports(
    lag_at_c: int, expected: int
) -> None:
    statuses = answers(a=RegionStatus("us", 300), c=RegionStatus("us", lag_at_c))
    assert lag_into(TWO_REGIONS, statuses, "us") == expected


def test_target_region_knows_the_lag_when_the_source_region_does_not_answer() -> None:
    restarted = RegionStatus("eu", LAG_UNKNOWN)
    statuses = answers(b=RegionStatus("eu", 5, 0, 60_000_000, 400_000), d=restarted)
    assert lag_into(TWO_REGIONS, statuses, "us") == 60_000_000
    assert last_lag_into(TWO_REGIONS, statuses, "us") == 400_000


def test_lag_is_unknown_if_no_node_knows_it() -> None:
    statuses = answers(b=RegionStatus("eu", 5))
    assert (
        lag_into(TWO_REGIONS, statuses, "us")
        == last_lag_into(TWO_REGIONS, statuses, "us")
        == LAG_UNKNOWN
    )
