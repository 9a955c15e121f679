"""Checks that a read with ``after=`` waits for the only replica that has the write."""

from collections.abc import Iterator
from threading import Thread

import pytest

from kvorum.client.results import Found
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster


@pytest.fixture
def on_disks() -> Iterator[RunningCluster]:
    """Provide a cluster whose reads wait long enough for a node to start on a busy machine."""
    with running_cluster(engine=ON_DISK, config={"request_timeout_ms": 25_000}) as cluster:
        yield cluster


def test_read_waits_for_the_restart_of_the_only_replica_that_has_the_write(
    on_disks: RunningCluster,
) -> None:
    nodes = on_disks.processes
    for name in "ab":
        nodes[name].kill()
    with on_disks.connect("c") as client:
        stored = client.table("default").put("after", b"book", w=1, sloppy=False)
        assert stored.replicas == (3,)
    nodes["c"].kill()
    on_disks.start_again("a", "b")
    results: list[Found] = []
    with on_disks.connect("a", timeout_seconds=30.0) as client:
        table = client.table("default")
        assert not table.get("after", r=1)
        reader = Thread(
            target=lambda: results.append(table.get("after", r=1, after=stored.context_text))
        )
        reader.start()
        on_disks.start_again("c")
        reader.join()
    assert [result.value for result in results] == [b"book"]
