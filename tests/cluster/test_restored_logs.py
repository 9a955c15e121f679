"""Tests change feed consumers and fencing tokens of atomic tables across a backup and restore."""

import re
import subprocess
import sys
from itertools import islice
from pathlib import Path

import pytest

import kvorum
from tests.support.processes.cluster import RunningCluster, running_cluster

SEATS = [f"seat {number}" for number in range(20)]


def command(cluster: RunningCluster, *words: str) -> subprocess.CompletedProcess[str]:
    run = [sys.executable, "-m", "kvorum", *words, "--nodes", ",".join(cluster.addresses)]
    return subprocess.run(run, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("partitions", [4, 8])
def test_change_feed_consumers_must_start_over_after_a_restore(
    partitions: int, tmp_path: Path
) -> None:
    with running_cluster(1, partitions=4) as old, old.connect() as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats", values=kvorum.TEXT)
        seats.set_many((seat, "ann") for seat in SEATS)
        changes = seats.changes("billing")
        assert {change.key for change in islice(changes, 20)} == {*SEATS}
        before = seats.put("lock", "ann").index
        # Requesting the next change saves the consumer's position.
        assert next(changes).key == "lock"
        assert command(old, "backup", str(tmp_path)).returncode == 0
    with running_cluster(1, partitions=partitions) as new, new.connect() as client:
        assert command(new, "restore", str(tmp_path)).returncode == 0
        refused = command(new, "watch", "--table", "seats", "--name", "billing")
        assert refused.returncode == kvorum.BadRequest.exit_code
        (advice,) = re.findall(r"kvorum (delete \S+ --table kvorum\.consumers)", refused.stderr)
        seats = client.table("seats", values=kvorum.TEXT)
        assert seats.put("lock", "ben").index > before
        for is_anew in (True, False):
            if not is_anew:
                assert command(new, *advice.split()).returncode == 0
            changes = islice(seats.changes("billing", anew=is_anew), 22)
            received = {change.key: change.value for change in changes}
            assert received == dict.fromkeys(SEATS, "ann") | {"lock": "ben"}
