"""Run mypy for Linux and macOS, and for the modules that must work on Windows.

``python -m scripts.typecheck linux`` checks only the named platforms.
"""

import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent

# These parts of src/kvorum are used only by nodes and by commands that refuse to run on Windows.
# Every other module, including any new one, must pass the type check for Windows.
POSIX_ONLY: Final = (
    "api/admin/metrics/catalog.py",
    "cli/node/compile.py",
    "cli/node/multi_core.py",
    "cli/local/up.py",
    "compiler/",
    "local/child_processes.py",
    "server/",
    "simulator/worker_pool.py",
    "storage/engines/",
)
OPTIONS: Final = {
    "linux": [],
    "darwin": [],
    "win32": ["--follow-imports=silent", *(f"--exclude=src/kvorum/{path}" for path in POSIX_ONLY)],
}


def main() -> int:
    platforms = sys.argv[1:] or list(OPTIONS)
    if not set(platforms) <= set(OPTIONS):
        sys.exit(f"unknown platform; the platforms are {', '.join(OPTIONS)}")
    failed = False
    for platform in platforms:
        options = OPTIONS[platform]
        print(f"mypy for {platform}: ", end="", flush=True)
        # mypy discards a cache that was made for another platform, so each gets its own.
        cache = ".mypy_cache" if platform == sys.platform else f".mypy_cache/{platform}"
        command = [sys.executable, "-m", "mypy", f"--platform={platform}", f"--cache-dir={cache}"]
        failed |= subprocess.run([*command, *options], cwd=ROOT, check=False).returncode != 0
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
