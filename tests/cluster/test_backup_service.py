"""Runs ``kvorum backup --every`` as a service, and stops it with a signal as systemd does."""

import json
import signal
import subprocess
import sys
from pathlib import Path

from kvorum.errors import InUse
from tests.support.processes.cluster import running_cluster


def test_backup_service_locks_its_directory_and_exits_cleanly_on_sigterm(tmp_path: Path) -> None:
    with running_cluster(1, partitions=4) as cluster:
        words = ["backup", str(tmp_path), "--every", "1h", "--keep", "30d", "--json"]
        run = [sys.executable, "-m", "kvorum", *words, "--nodes", ",".join(cluster.addresses)]
        with subprocess.Popen(run, stdout=subprocess.PIPE) as service:
            assert service.stdout is not None
            report = json.loads(service.stdout.readline())
            second = subprocess.run(run, capture_output=True, check=False)
            assert second.returncode == InUse.exit_code
            assert b"another service" in second.stderr
            service.send_signal(signal.SIGTERM)
            assert service.wait() == 0
    verify = [sys.executable, "-m", "kvorum", "backup", "verify", report["backup"]]
    assert subprocess.run(verify, check=False, capture_output=True).returncode == 0
