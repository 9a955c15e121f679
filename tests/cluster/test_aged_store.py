"""A small form of the aged-store drill. ``tests/drill`` has the full one."""

import pytest

from tests.support.aged_store.contents import Size
from tests.support.aged_store.drill import PLANNED_SHARES, run_drill
from tests.support.requirements import requires

SMALL = Size(tables=500, records=5_000, megabytes=100, partitions=16)


@requires("tmpfs-mounts")
@pytest.mark.timeout(900)
@pytest.mark.parametrize("engine", PLANNED_SHARES)
def test_maintenance_of_an_aged_store_refuses_no_request_and_loses_no_write(engine):
    run_drill(engine, SMALL, 1, print)
