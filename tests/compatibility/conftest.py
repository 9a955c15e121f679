"""Runs the compatibility tests once for every stored release."""

from pathlib import Path

import pytest

from tests.compatibility.release_order import RELEASES


@pytest.fixture(scope="module", params=RELEASES, ids=lambda release: release.name)
def release(request: pytest.FixtureRequest) -> Path:
    """Provide the directory of a release, which ``make.py`` describes."""
    directory: Path = request.param
    return directory
