"""The build that this process runs: pure Python, or compiled from the same source."""

import sys
from pathlib import Path
from typing import Final

from kvorum import __version__
from kvorum.base.libraries import ACTIVE, PACKAGE

PURE: Final = "pure Python"
BUILD: Final = "compiled" if ACTIVE.is_compiled else PURE
SOFTWARE: Final = f"kvorum {__version__} ({BUILD})"  # Nodes report this to peers and clients.
COMPILE_ADVICE: Final = (
    "Pure Python needs much more CPU time than the compiled build. For production, "
    "run `kvorum compile` and restart the node."
)


def is_pure(software: str) -> bool:
    """Return whether a node's version string (``SOFTWARE``) names the pure Python build."""
    return software.endswith(f"({PURE})")


def started_by(module: str) -> list[str]:
    """Return the command that runs a module of this kvorum installation in a new process.

    Python's ``-P`` option keeps the current directory off the module search path, because a
    project's own files, such as a ``queue.py``, could shadow other modules. The option is omitted
    only if the kvorum package itself is in the current directory.
    """
    is_here = Path(PACKAGE).parent.samefile(".")
    return [sys.executable, *([] if is_here else ["-P"]), "-m", module]
