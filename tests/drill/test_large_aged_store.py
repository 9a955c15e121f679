"""The aged-store drill at its full size. ``make aged-store`` runs it with a fresh seed."""

import pytest

from tests.support.aged_store.contents import Size
from tests.support.aged_store.drill import PLANNED_SHARES, run_drill
from tests.support.requirements import requires


@requires("tmpfs-mounts")
@pytest.mark.exhaustive
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("engine", PLANNED_SHARES)
def test_maintenance_of_a_large_aged_store_refuses_no_request_and_loses_no_write(engine):
    run_drill(engine, Size(), 1, print)
