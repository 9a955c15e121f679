"""Fixtures for the session tests: a cluster for each module, and a fake clock."""

import time
from collections.abc import Iterator

import pytest

from kvorum.testing import Cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


class Clock:
    """Advances ``time.time()`` and the clocks of the nodes together."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.now = time.time()

    def later(self, seconds: float) -> None:
        self.now += seconds
        self._cluster.later(seconds)


@pytest.fixture
def clock(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock(cluster)
    monkeypatch.setattr("time.time", lambda: clock.now)
    return clock
