"""Values expire across a rolling upgrade from a release, a rollback, and a second upgrade."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

NAMES, KEYS = "abc", 20
TTL_SECONDS = 10  # Long enough for the values to outlast the restart of all nodes.


@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", EARLIER_SUPPORTED, ids=lambda release: release.name)
def test_values_of_one_release_are_removed_by_the_other(
    release: Path, source_of: Callable[[Path], Path], tmp_path: Path
) -> None:
    """The nodes stop cleanly, because after a crash they would read all their records anyway."""
    port = free_port_range(len(NAMES))
    members = tuple(Member(at + 1, name, "127.0.0.1", port + at) for at, name in enumerate(NAMES))
    topology = founding_view(make_topology(members, 3, 16, os.urandom(ENTROPY_BYTES)))
    settings, folder = tmp_path / "settings.toml", tmp_path / "cluster"
    settings.write_text("max_clock_skew_ms = 1000\n")
    folder.mkdir()

    def start(name: str, is_release: bool) -> None:
        with pytest.MonkeyPatch.context() as environment:
            if is_release:
                environment.setenv("PYTHONPATH", str(source_of(release)))
            cluster.processes[name].start()

    def stored_records() -> int:
        with cluster.connect() as client:
            return sum(client.status(name).records for name in NAMES)

    with RunningCluster(topology, folder, "lmdb", ["--config", str(settings)]) as cluster:
        for name in NAMES:
            start(name, is_release=True)
        cluster.wait_until_ready(whole=True)
        for is_release in (False, True, False):
            with cluster.connect() as client:
                for key in range(KEYS):
                    client.table("default").put(f"key {key}", b"x", ttl_seconds=TTL_SECONDS, w=3)
            assert stored_records()
            for name in NAMES:
                assert cluster.processes[name].stop() == 0
                start(name, is_release)
                cluster.wait_until_ready(whole=True)
            wait_until(lambda: not stored_records(), "expired records remain", 60)
