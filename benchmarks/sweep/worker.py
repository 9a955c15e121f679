"""Measure one group with the kvorum that this process imports, and print a JSON line for each row.

The argument is a ``Plan`` as JSON. The exit code is 1 if a row failed.
"""

import importlib
import os
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from benchmarks.sweep.lab import Lab
from benchmarks.sweep.meter import Meter, Pair
from benchmarks.sweep.plan import Plan
from benchmarks.sweep.processes import HOST, KVORUM, run
from benchmarks.sweep.rows import Row

ROW_TIMEOUT_SECONDS: Final = 180


def _give_up(*_: object) -> NoReturn:
    """End a job that hangs, for example on a feed that lost a change, so that the run continues."""
    raise RuntimeError(f"the row was not finished after {ROW_TIMEOUT_SECONDS} s")


def _isolate(port: int) -> None:
    """Make every client in this process and in its commands use the sweep's own nodes."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "KVORUM_"))]:
        del os.environ[name]
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # Each command would compile its imports.
    os.environ.update(
        KVORUM_NODES=f"{HOST}:{port}",
        AWS_ACCESS_KEY_ID="any",
        AWS_SECRET_ACCESS_KEY="any",
        AWS_DEFAULT_REGION="eu-west-1",
        AWS_EC2_METADATA_DISABLED="true",
        NO_PROXY="*",
        no_proxy="*",
    )


def _measure(group: str, pair: Pair, meter: Meter, build: str) -> Row:
    job, reference, servers_only = pair
    cost, other = meter.cost(job), meter.cost(reference)
    ours, theirs = (one.servers_us if servers_only else sum(one) for one in (cost, other))
    ratio = ours / max(theirs, 0.01)
    return Row(group, job.name, job.unit, *cost, reference.name, theirs, servers_only, ratio, build)


def main(plan: Plan) -> int:
    _isolate(plan.port)
    signal.signal(signal.SIGALRM, _give_up)
    signal.alarm(ROW_TIMEOUT_SECONDS)
    build = run(KVORUM, "--version").strip()
    group = importlib.import_module(f"benchmarks.sweep.groups.{plan.group}")
    meter, exit_code = Meter(plan.seconds, plan.is_quick), 0
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder, ExitStack() as stack:
        for pair in group.pairs(Lab(plan, meter, Path(folder), stack)):
            if not any(text in pair.job.name for text in plan.texts):
                continue
            try:
                row = _measure(plan.group, pair, meter, build)
            except Exception as error:  # An older release can lack a job, and still run the others.
                print(f"{plan.group}/{pair.job.name} failed: {error!r}", file=sys.stderr)
                exit_code = 1
            else:
                print(msgspec.json.encode(row).decode(), flush=True)
            signal.alarm(ROW_TIMEOUT_SECONDS)
    return exit_code


if __name__ == "__main__":
    sys.exit(main(msgspec.json.decode(sys.argv[1], type=Plan)))
