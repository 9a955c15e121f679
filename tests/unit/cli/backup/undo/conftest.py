"""A simulated cluster with disks and a continuous backup, for each test."""

from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvorum import Client
from kvorum.cli.backup.undo import command
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to
from tests.support.undo import Incident


@pytest.fixture
def cluster(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    with Cluster(**getattr(request, "param", {})) as cluster:
        connect_commands_to(cluster, monkeypatch)
        yield cluster


@pytest.fixture
def client(cluster: Cluster) -> Client:
    return cluster.client()


@pytest.fixture
def incident(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Incident]:
    def now() -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(microseconds=cluster.now)

    monkeypatch.setattr(command, "now_in_utc", now)
    with closing(Incident(cluster.client(), tmp_path / "backup", now, 1_000_000)) as incident:
        yield incident
