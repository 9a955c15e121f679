"""Small ext4 file systems for real nodes."""

import fcntl
import os
import subprocess
from pathlib import Path
from shutil import copyfile
from struct import Struct
from typing import Final

IMAGE_BYTES: Final = 64 << 20
GO_DOWN: Final = 0x8004587D  # FS_IOC_GOINGDOWN
WITHOUT_FLUSHING: Final = 2


class Disk:
    """An ext4 file system in an image file, which can simulate a power loss."""

    def __init__(self, image: Path, folder: Path, size: int = IMAGE_BYTES) -> None:
        self._image = image
        self._folder = folder
        with image.open("wb") as file:
            file.truncate(size)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", str(image)], check=True)

    def mount(self) -> None:
        command = ["mount", "-o", "loop", str(self._image), str(self._folder)]
        subprocess.run(command, check=True)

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
