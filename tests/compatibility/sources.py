"""Takes the code of an earlier release from Git, so that its clients and nodes can run."""

import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.compatibility.make import extract
from tests.compatibility.release_order import COMMITS
from tests.support.requirements import require

ROOT = Path(__file__).parents[2]


def extract_source(release: Path, folder: Path) -> None:
    """Put a release's package into ``folder``. The running test thereby requires the history."""
    extract_tree(release, "src", folder)


def extract_tree(release: Path, tree: str, folder: Path, *paths: str) -> None:
    """Put a directory of a release into ``folder``, or only the given paths in that directory."""
    require("history")
    with TemporaryDirectory() as scratch:
        archive = Path(scratch, "source.tar")
        command = ["git", "archive", "--output", archive, f"{COMMITS[release.name]}:{tree}", *paths]
        subprocess.run(command, cwd=ROOT, check=True)
        extract(archive, folder)
