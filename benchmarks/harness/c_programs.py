"""Compile the C programs in ``load_generators/`` on demand."""

import subprocess
from pathlib import Path
from typing import Final

SOURCES: Final = Path(__file__).parents[1] / "load_generators"
BUILT: Final = SOURCES / "build"
FLAGS: Final = ("-std=gnu11", "-O2", "-Wall", "-Wextra", "-Werror")


def program(name: str) -> Path:
    """Return the path of the program built from ``NAME.c``, recompiling it if it is stale."""
    source = SOURCES / f"{name}.c"
    built = BUILT / name
    newest = max(file.stat().st_mtime for file in (source, *SOURCES.glob("*.h")))
    if not built.exists() or built.stat().st_mtime < newest:
        BUILT.mkdir(exist_ok=True)
        # Compile to a temporary name, so that a concurrent run never starts a partial file.
        fresh = built.with_name(f"{name}.{Path('/proc/self').resolve().name}")
        subprocess.run(["gcc", *FLAGS, "-o", fresh, source], check=True)
        fresh.rename(built)
    return built
