"""Sets the clocks of a simulated cluster, for tests that compare them with the local clock."""

from datetime import datetime, timedelta

import pytest

from kvorum.testing import Cluster


def set_cluster_time(cluster: Cluster, moment: datetime) -> None:
    """Move all clocks forward to ``moment``, unless they are past it."""
    behind = moment.timestamp() - cluster._machine("a").process.env.wall / 1_000_000
    if behind > 0:
        cluster.later(behind)


def allow_backdating(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a test date backups in the past, which would otherwise be recorded as a wrong clock."""
    monkeypatch.setattr("kvorum.backup.creation.create.clock_lead", lambda *arguments: timedelta())
