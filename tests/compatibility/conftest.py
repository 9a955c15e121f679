"""Runs the compatibility tests once for every stored release."""

from pathlib import Path

import pytest

RELEASES = sorted((Path(__file__).parent / "releases").iterdir())


@pytest.fixture(scope="module", params=RELEASES, ids=lambda release: release.name)
def release(request: pytest.FixtureRequest) -> Path:
    """Provide the directory of a release, which ``make.py`` describes."""
    directory: Path = request.param
    return directory
