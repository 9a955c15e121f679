"""Identifies the content of a working tree, so that a verdict counts only for what was tested."""

import os
import subprocess
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path


@dataclass(frozen=True, slots=True)
class WorkingTree:
    """The files that Git tracks or would add, at one moment."""

    # A digest of each file, by its path.
    files: dict[str, str]
    commit: str
    # Whether the files differ from those of the commit.
    is_dirty: bool

    @property
    def digest(self) -> str:
        return sha256(repr(sorted(self.files.items())).encode()).hexdigest()[:16]

    def describe(self) -> str:
        if self.is_dirty:
            return f"uncommitted tree {self.digest}"
        return f"commit {self.commit[:12]}"


def read_tree(root: Path) -> WorkingTree | None:
    """Return None if ``root`` is not a Git checkout, for example in an unpacked archive."""
    try:
        top, commit = _git(root, "rev-parse", "--show-toplevel", "HEAD").splitlines()
    except (OSError, subprocess.CalledProcessError):
        return None
    if not root.samefile(top):
        return None
    changes = _git(root, "status", "--porcelain", "--untracked-files=normal")
    return WorkingTree(_read_files(root), commit, is_dirty=bool(changes))


def changed_files(root: Path, tree: WorkingTree) -> list[str]:
    """Return the files that have been edited, added or deleted since ``tree`` was read."""
    return sorted({name for name, _ in _read_files(root).items() ^ tree.files.items()})


def _read_files(root: Path) -> dict[str, str]:
    names = _git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    return {name: digest for name in names if (digest := _digest_of(root / name))}


def _digest_of(file: Path) -> str:
    """Return "" for a deleted file, so that committing the deletion does not change the tree."""
    if file.is_symlink():
        return f"link to {file.readlink()}"
    try:
        return f"{file.stat().st_mode & 0o100} {sha256(file.read_bytes()).hexdigest()}"
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
        return ""


def _git(root: Path, *words: str) -> str:
    # Without its own process group, Git would die of a Ctrl-C before the runner has handled it.
    command = ("git", "--no-optional-locks", *words)
    done = subprocess.run(command, cwd=root, capture_output=True, check=True, process_group=0)
    return os.fsdecode(done.stdout)
