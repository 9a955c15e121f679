"""What real processes alone can show takes minutes, so most of this folder is a long stage.

Tests share two clusters of three nodes wherever they can, as nothing takes longer than a start. A
test may do to them what it likes, for afterwards every node is there again; it has keys of its own.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.cluster import RunningCluster, shared_cluster

QUICK = {"test_restarts.py"}  # which goes with every change


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent) and item.path.name not in QUICK:
            item.add_marker(pytest.mark.long)


@pytest.fixture(scope="session")
def _in_memory() -> Iterator[RunningCluster]:
    with shared_cluster(admin=True) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def _on_disks() -> Iterator[RunningCluster]:
    with shared_cluster("lmdb", {"flush_bytes": 100_000}) as cluster:  # so that overlays often move
        yield cluster


@pytest.fixture
def cluster(_in_memory: RunningCluster) -> Iterator[RunningCluster]:
    """Three nodes in memory, with administration ports."""
    yield _in_memory
    _in_memory.restore_all_nodes()


@pytest.fixture
def on_disks(_on_disks: RunningCluster) -> Iterator[RunningCluster]:
    """Three nodes with data on disks."""
    yield _on_disks
    _on_disks.restore_all_nodes()
