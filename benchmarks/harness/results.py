"""Print results, and save them as JSON Lines together with the commit and the machine."""

import json
import os
import platform
import subprocess
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any, Final

from rich.console import Console
from rich.table import Table

ROOT: Final = Path(__file__).parents[2]
RESULTS: Final = Path(__file__).parents[1] / "results"


def append(benchmark: str, rows: list[dict[str, Any]], folder: Path = RESULTS) -> Path:
    """Append ``rows`` to the result file of ``benchmark``, and return the file's path."""
    folder.mkdir(parents=True, exist_ok=True)
    file = folder / f"{benchmark}.jsonl"
    origin = {
        "commit": commit(),
        "time": datetime.now(UTC).isoformat(timespec="seconds"),
        "machine": machine(),
    }
    with file.open("a") as lines:
        for row in rows:
            lines.write(json.dumps(row | origin) + "\n")
    return file


def show(title: str, rows: list[dict[str, Any]], console: Console) -> None:
    """Print the rows as a table with the given title."""
    columns = [name for name in rows[0] if name not in ("figure", "beside")]
    table = Table(title=title)
    for name in columns:
        table.add_column(name.replace("_", " "), justify="right")
    for row in rows:
        cells = (row[name] for name in columns)
        table.add_row(*(f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in cells))
    console.print(table)


@cache
def commit() -> str:
    """Return the current commit, followed by "+" if the measured source has uncommitted changes."""
    name = _git("rev-parse", "--short=12", "HEAD")
    changed = _git("status", "--porcelain", "--untracked-files=no", "--", "src", "benchmarks/*.c")
    return (name or "unknown") + ("+" if changed else "")


def _git(*arguments: str) -> str:
    try:
        process = subprocess.run(
            ["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False
        )
    except FileNotFoundError:
        return ""
    return process.stdout.strip() if process.returncode == 0 else ""


@cache
def machine() -> dict[str, Any]:
    """Return the properties of this machine that affect measurements."""
    return {
        "processor": _processor(),
        "cores": len(os.sched_getaffinity(0)),
        "kernel": platform.release(),
        "python": f"{platform.python_implementation()} {platform.python_version()}",
    }


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()
