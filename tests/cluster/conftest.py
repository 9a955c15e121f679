"""Fixtures for tests that run real node processes. Most of these tests are marked ``long``.

Starting a cluster is the slowest step, so tests share two three-node clusters where they can. A
test may stop or kill nodes, because the fixture restores them afterwards. Each test must use its
own keys.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes.cluster import ON_DISK, RunningCluster, shared_cluster

# Files that are not marked ``long``, so that they run for every change.
QUICK = {
    "test_aged_store.py",
    "test_api_model.py",
    "test_check_of_passing_tests.py",
    "test_conversion.py",
    "test_cluster_page_outages.py",
    "test_data_editors.py",
    "test_data_navigation.py",
    "test_default_engine.py",
    "test_dynamodb_commands.py",
    "test_dynamodb_node_setups.py",
    "test_dynamodb_redirection.py",
    "test_http_clients.py",
    "test_internal_errors.py",
    "test_lambda_invoke.py",
    "test_restarts.py",
    "test_rights.py",
    "test_runbooks_coverage.py",
    "test_session_double_click.py",
    "test_web_pages.py",
    "test_webhook_timeout.py",
}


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
    # A small limit makes the nodes flush their write buffers often.
    with shared_cluster(ON_DISK, {"flush_bytes": 100_000}) as cluster:
        yield cluster


@pytest.fixture
def cluster(_in_memory: RunningCluster) -> Iterator[RunningCluster]:
    """Provide the shared cluster of three in-memory nodes with admin ports."""
    yield _in_memory
    _in_memory.restore_all_nodes()


@pytest.fixture
def on_disks(_on_disks: RunningCluster) -> Iterator[RunningCluster]:
    """Provide the shared cluster of three nodes that store their data on disk."""
    yield _on_disks
    _on_disks.restore_all_nodes()
