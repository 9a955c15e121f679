"""Finds the states in which a power loss can leave the files of a real process.

The process is stopped at each sync of any file, which is when that file has the most unsynced
data. Comparing each file with its content at its last sync shows which bytes are at risk, so no
knowledge of an engine's formats is needed. Creations, renames and removals count as durable.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from enum import Enum
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.support.processes.shim import Shim

SECTOR_BYTES = 512
PAGE_BYTES = 4096
# Berkeley DB requires a disk that writes a page either completely or not at all.
WHOLE_PAGES = ("records.db",)


class Tear(Enum):
    """What happens to the unsynced bytes of a file."""

    SHORT = "short"  # They are missing from some point on.
    ZEROED = "zeroed"  # The same, but the file has its new length.
    WITHOUT_START = "without start"  # All have arrived but those in the first sector or page.
    WITH_HOLES = "with holes"  # Any sectors or pages are missing.


class File(NamedTuple):
    """The content of a file at its last sync, and now."""

    synced: bytes
    written: bytes

    def torn(self, tear: Tear, unit: int, random: Random) -> bytes:
        """Return what the disk may have. Unwritten parts keep their old content, or are zeros."""
        new = self.written
        old = self.synced[: len(new)].ljust(len(new), b"\0")
        parts = [slice(at, at + unit) for at in range(0, len(new), unit)]
        changed = [part for part in parts if old[part] != new[part]]
        if not changed:
            return random.choice((self.synced, new))
        if tear is Tear.WITHOUT_START:
            lost = changed[:1]
        elif tear is Tear.WITH_HOLES:
            lost = random.sample(changed, random.choice((1, (len(changed) + 1) // 2)))
        else:
            lost = changed[random.randrange(len(changed)) :]
        content = bytearray(new)
        for part in lost:
            content[part] = old[part]
        if tear is Tear.SHORT:
            del content[max(lost[0].start, len(self.synced)) :]
        return bytes(content)


class Moment(NamedTuple):
    """The state of a process that is about to sync a file or a directory."""

    files: dict[Path, File]  # By their relative paths.
    syncing: File | None  # None for a directory.
    output: str  # The last line that the process has printed.

    def tears(self, random: Random) -> list[Tear]:
        """Return all kinds if they differ for the file that is being synced, and otherwise one."""
        file = self.syncing
        if file is not None and file.synced != file.written and len(file.written) > SECTOR_BYTES:
            return list(Tear)
        return [random.choice(list(Tear))]

    @property
    def unsynced(self) -> list[Path]:
        return [path for path, file in self.files.items() if file.synced != file.written]

    def lose_power(self, folder: Path, tear: Tear, random: Random) -> None:
        """Create the files in a new folder, as they may be after a power loss."""
        for path, file in self.files.items():
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            units = (PAGE_BYTES,) if path.name in WHOLE_PAGES else (SECTOR_BYTES, PAGE_BYTES)
            (folder / path).write_bytes(file.torn(tear, random.choice(units), random))


def moments_of(module: str, arguments: list[str], disk: Path, scratch: Path) -> Iterator[Moment]:
    """Run a module, and yield the files below ``disk`` at each of its syncs."""
    shim, output = Shim(scratch), ""
    shim.stop_at_syncs()
    with ExitStack() as stack:
        inodes: set[int] = set()

        def read_files() -> dict[Path, tuple[int, bytes]]:
            found = {
                path: (path.stat().st_ino, path.read_bytes())
                for path in sorted(disk.rglob("*"))
                if path.is_file()
            }
            for path, (inode, _) in found.items():
                if inode not in inodes:
                    inodes.add(inode)
                    stack.enter_context(path.open("rb"))  # This keeps its number from being reused.
            return found

        synced = dict(read_files().values())
        with shim.loaded(disk):
            command, root = [sys.executable, "-m", module, *arguments], Path(__file__).parents[3]
            child = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=root)
        stack.enter_context(child)
        stack.callback(child.kill)
        for line in child.stdout:
            if not line.startswith("sync "):
                output = line.strip()
                continue
            os.waitid(os.P_PID, child.pid, os.WSTOPPED)
            target = os.stat(f"/proc/{child.pid}/fd/{line.split()[1]}").st_ino
            files, syncing = {}, None
            for path, (inode, content) in read_files().items():
                file = files[path.relative_to(disk)] = File(synced.get(inode, b""), content)
                if inode == target:
                    syncing, synced[inode] = file, content
            yield Moment(files, syncing, output)
            child.send_signal(signal.SIGCONT)
        assert child.wait() == 0
