"""The steps of the ``large`` benchmark that have an equivalent in Redis."""

import subprocess
import sys
import time
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from rich.console import Console

from benchmarks.harness.clusters import ClusterFailed
from benchmarks.harness.other_stores import NotInstalled, redis_servers
from benchmarks.harness.progress import reporting
from benchmarks.harness.results import ROOT
from benchmarks.large import client_programs
from benchmarks.large.plan import Plan, Step, WrongCount, check_count, check_export

STEPS: Final = frozenset({Step.EXPORT, Step.BACKUP, Step.REFILL})
POLL_SECONDS: Final = 0.01
TIMEOUT_SECONDS: Final = 3600.0


def measure(
    plan: Plan, records: int, folder: Path, console: Console, report: Callable[[str, float], None]
) -> None:
    """Run the selected steps on a new Redis server. Raises `NotInstalled`."""
    if find_spec("redis") is None:
        raise NotInstalled("redis-py is not installed (pip install redis hiredis)")
    with redis_servers(None, folder, replicas=0) as servers:
        (port,) = servers.ports
        with _connect(port) as primary:
            with reporting(console, "load of Redis") as progress:
                for batch in client_programs.batches(records, plan.value_bytes):
                    primary.mset(batch)
                    progress.records += len(batch)
            check_count("Redis", primary.dbsize(), records)
            steps = {
                Step.EXPORT: lambda: _export(port, folder / "redis.jsonl", records, plan),
                Step.BACKUP: lambda: _dump(primary, records * plan.value_bytes),
                Step.REFILL: lambda: _full_sync(port, folder / "replica", records),
            }
            for step, run in steps.items():
                if step in plan.steps:
                    with reporting(console, f"{step} of Redis"):
                        report(step, run())


def _connect(port: int) -> Any:
    import redis

    return redis.Redis("127.0.0.1", port, socket_timeout=TIMEOUT_SECONDS)


def _export(port: int, file: Path, records: int, plan: Plan) -> float:
    command = [sys.executable, "-m", client_programs.__name__, "export-redis", str(port), str(file)]
    began = time.monotonic()
    subprocess.run(command, cwd=ROOT, check=True)
    seconds = time.monotonic() - began
    check_export(file, records, plan.value_bytes)
    return seconds


def _dump(primary: Any, value_bytes_total: int) -> float:
    began = time.monotonic()
    primary.save()
    seconds = time.monotonic() - began
    size = Path(primary.config_get("dir")["dir"], "dump.rdb").stat().st_size
    if size < value_bytes_total:
        raise WrongCount(f"Redis' dump has {size:,} bytes, which is less than its values")
    return seconds


def _full_sync(primary_port: int, folder: Path, records: int) -> float:
    """Time the full sync of a running, empty server. The primary starts it without a delay."""
    folder.mkdir()
    with redis_servers(None, folder, replicas=0) as servers, _connect(servers.ports[0]) as replica:
        began = time.monotonic()
        replica.replicaof("127.0.0.1", primary_port)
        while replica.info("replication")["master_link_status"] != "up":
            if time.monotonic() > began + TIMEOUT_SECONDS:
                raise ClusterFailed("Redis' replica did not finish its full sync")
            time.sleep(POLL_SECONDS)
        seconds = time.monotonic() - began
        check_count("Redis' replica", replica.dbsize(), records)
    return seconds
