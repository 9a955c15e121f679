"""Small file systems for real nodes."""

import fcntl
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from shutil import copyfile, disk_usage
from struct import Struct
from typing import Final

IMAGE_BYTES: Final = 64 << 20
GO_DOWN: Final = 0x8004587D  # FS_IOC_GOINGDOWN
WITHOUT_FLUSHING: Final = 2
# Added to the image, because mkfs refuses a small XFS, and a small btrfs has too few block groups.
OVERHEAD_BYTES: Final = {"xfs": 300 << 20, "btrfs": 384 << 20}
# Runs a command without the right to use the blocks that ext4 reserves, like an ordinary user.
WITHOUT_RESERVED_BLOCKS: Final = ("setpriv", "--bounding-set=-sys_resource")


@contextmanager
def small_disk(folder: Path, size: int = 128 << 20) -> Iterator[None]:
    """Create a folder with a file system in memory, whose free space is exact at all times."""
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "none", str(folder)], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


class Disk:
    """A file system with default options in an image file. ext4 can simulate a power loss."""

    def __init__(
        self, image: Path, folder: Path, size: int = IMAGE_BYTES, file_system: str = "ext4"
    ) -> None:
        self._image = image
        self._folder = folder
        self._size = size
        self._options = "loop,resuid=65534" if file_system.startswith("ext") else "loop"
        with image.open("wb") as file:
            file.truncate(size + OVERHEAD_BYTES.get(file_system, 0))
        subprocess.run([f"mkfs.{file_system}", "-q", image], check=True, stdout=subprocess.DEVNULL)

    def mount(self) -> None:
        """Mount the image. If it had to be larger than requested, a file takes the difference."""
        command = ["mount", "-o", self._options, str(self._image), str(self._folder)]
        subprocess.run(command, check=True)
        if (surplus := disk_usage(self._folder).free - self._size) > 0:
            with (self._folder / "surplus").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, surplus)

    def unmount(self) -> None:
        subprocess.run(["umount", str(self._folder)], check=True)

    def lose_power(self) -> None:
        descriptor = os.open(self._folder, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, GO_DOWN, Struct("<I").pack(WITHOUT_FLUSHING))
        finally:
            os.close(descriptor)

    def remount(self) -> None:
        """Mount a copy of the image after a power loss.

        A process in another mount namespace may keep the shut-down file system alive. Mounting the
        same image file would then return that file system again.
        """
        self.unmount()
        copy = self._image.with_name(f"{self._image.name}+")
        copyfile(self._image, copy)
        copy.replace(self._image)
        self.mount()
