"""An ext4 file system that can be mounted at full speed, or at the speed of a cloud volume.

The slow volume takes 1 ms for each request, and serves 3,000 requests and 125 MB a second. It is a
loop device on a file of ``volume.c``. Each mount begins with an empty page cache.
"""

import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

IMAGE_SIZE: Final = "12G"  # The image is sparse.


def _run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


class Volume:
    """A volume that is mounted at ``folder``. Its other files are beside that folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._image = folder.with_suffix(".image")
        self._device = ""
        folder.mkdir(exist_ok=True)

    def format(self) -> None:
        self._image.write_bytes(b"")
        options = "lazy_itable_init=0,lazy_journal_init=0"
        _run("mkfs.ext4", "-q", "-b", "4096", "-N", "4096", "-E", options, self._image, IMAGE_SIZE)

    def save(self, snapshot: str) -> None:
        _run("cp", "--sparse=always", self._image, self.folder.with_suffix("." + snapshot))

    def restore(self, snapshot: str) -> None:
        _run("cp", self.folder.with_suffix("." + snapshot), self._image)

    @contextmanager
    def mounted(self, is_slow: bool) -> Iterator[None]:
        with ExitStack() as stack:
            file = stack.enter_context(self._slow_file()) if is_slow else self._image
            direct = ["--direct-io=on"] if is_slow else []
            self._device = _run("losetup", "--find", "--show", *direct, file)
            stack.callback(_run, "losetup", "--detach", self._device)
            # Cloud volumes have no volatile cache that barriers would have to flush.
            _run("mount", "-o", "noatime,nobarrier", self._device, self.folder)
            stack.callback(_run, "umount", self.folder)
            yield

    @contextmanager
    def _slow_file(self) -> Iterator[Path]:
        program, mountpoint = self.folder.with_name("volume"), self.folder.with_suffix(".fuse")
        if not program.exists():
            flags = _run("pkg-config", "--cflags", "--libs", "fuse3").split()
            _run("gcc", "-O2", "-Wall", Path(__file__).with_suffix(".c"), "-o", program, *flags)
        mountpoint.mkdir(exist_ok=True)
        with subprocess.Popen([program, self._image, mountpoint]) as server:
            while not (mountpoint / "disk").exists():
                if server.poll() is not None:
                    raise RuntimeError("the slow volume did not start; it needs root and /dev/fuse")
                time.sleep(0.02)
            try:
                yield mountpoint / "disk"
            finally:
                _run("umount", "--lazy", mountpoint)

    def requests(self) -> int:
        """Return a counter of the mounted volume's reads and writes."""
        fields = Path("/sys/block", Path(self._device).name, "stat").read_text().split()
        return int(fields[0]) + int(fields[4])
