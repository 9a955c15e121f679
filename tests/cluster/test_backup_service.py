"""Runs ``kvorum backup`` as a service, and stops it with a signal as systemd does."""

import json
import signal
import subprocess
import sys
from pathlib import Path

from kvorum.errors import InUse
from tests.support.command_line import kvorum
from tests.support.processes.cluster import ON_DISK, running_cluster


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


def test_continuous_backup_saves_the_last_writes_on_sigterm(tmp_path: Path) -> None:
    with running_cluster(1, ON_DISK, partitions=4) as cluster, cluster.connect() as client:
        nodes = f"--nodes={cluster.addresses[0]}"
        run = [sys.executable, "-m", "kvorum", "backup", str(tmp_path), "--continuous", "--json"]
        with subprocess.Popen([*run, nodes], stdout=subprocess.PIPE) as service:
            try:
                assert service.stdout is not None
                assert any(json.loads(line).get("restorable") for line in service.stdout)
                client.table("default").set("last", b"write")
            finally:
                service.send_signal(signal.SIGTERM)
            assert service.wait() == 0
        assert kvorum("restore", str(tmp_path), "-t", "default", "--as", "copy", nodes).code == 0
        assert client.table("copy")["last"] == b"write"
