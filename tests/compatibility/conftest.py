"""Runs the tests of stored data once for every stored release."""

from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

from tests.compatibility.release_order import RELEASES
from tests.compatibility.sources import extract_source


@pytest.fixture(scope="module", params=RELEASES, ids=lambda release: release.name)
def release(request: pytest.FixtureRequest) -> Path:
    """Provide the directory of a release, which ``make.py`` describes."""
    directory: Path = request.param
    return directory


@pytest.fixture(scope="session")
def source_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[Path], Path]:
    """Provide a release's code for ``PYTHONPATH``. Tests share it, and thus its bytecode."""

    @cache
    def extracted(release: Path) -> Path:
        folder = tmp_path_factory.mktemp("source")
        extract_source(release, folder)
        return folder

    return extracted
