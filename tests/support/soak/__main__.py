"""Run all features together on real nodes, with faults, and check what the clients see."""

import argparse
import random
import shutil
import signal
import sys
import time
from contextlib import closing
from pathlib import Path

from kvorum.base.libraries import ACTIVE
from tests.support.soak.journal import Journal
from tests.support.soak.run import Soak

KEPT_AFTER_SUCCESS = ("resources.svg", "samples.jsonl")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.support.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="the duration of the load")
    parser.add_argument(
        "--seed", type=int, default=random.randrange(1 << 30), help="chooses the faults and keys"
    )
    parser.add_argument(
        "--output",
        type=Path,
        default=time.strftime("test-results/soak-%Y%m%d-%H%M%S"),
        help="a new folder for the chart, the logs, the history and the nodes' data",
    )
    parser.add_argument("--keep", action="store_true", help="keep all files even if the run passes")
    arguments = parser.parse_args()
    folder = arguments.output.resolve()
    if sys.platform != "linux":
        parser.error("the soak test needs Linux, to measure the memory of processes")
    if not arguments.minutes > 0:
        parser.error("--minutes must be greater than 0")
    if folder.exists():
        parser.error(f"{folder} already exists; choose a new folder")
    folder.mkdir(parents=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Stop the child processes too.
    with closing(Journal(folder / "history.jsonl")) as journal:
        build = "compiled" if ACTIVE.is_compiled else "pure Python"
        journal.say(f"{arguments.minutes:g} min, seed {arguments.seed}, {build}, in {folder}")
        try:
            with journal.reporting_exceptions("the run"):
                Soak(folder, journal, arguments.minutes, arguments.seed).run()
        except KeyboardInterrupt:
            sys.stdout.write(f"interrupted; the logs and the history are in {folder}\n")
            return 130
    if journal.violations:
        sys.stdout.write(
            f"FAILED: {len(journal.violations)} violations; see the logs and history in {folder}\n"
        )
        return 1
    if not arguments.keep:
        _remove_logs_and_data(folder)
    sys.stdout.write(
        f"ok: {journal.requests:,} requests; the chart is {folder / 'resources.svg'}\n"
    )
    return 0


def _remove_logs_and_data(folder: Path) -> None:
    for path in list(folder.iterdir()):
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name not in KEPT_AFTER_SUCCESS:
            path.unlink()


if __name__ == "__main__":
    sys.exit(main())
