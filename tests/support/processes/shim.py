"""Injects disk failures and wrong clocks into a real node with a preloaded library (``shim.c``).

    shim = Shim(tmp_path)
    with shim.loaded():
        cluster.processes["a"].start()
    shim.fail_syncs()

Tests that use it need a C compiler, so mark them with ``requires("compiler")``.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from struct import Struct

SOURCE = Path(__file__).with_name("shim.c")
SYNCS, WRITES, READS = 1, 2, 4
_STOPS = 8
_failures = Struct("<q")
_clock = Struct("<qq")


class Shim:
    """The compiled library and its control file. Nodes that fail separately need one each."""

    def __init__(self, folder: Path) -> None:
        self._library = folder / "shim.so"
        self._file = folder / "shim.control"
        self._file.write_bytes(bytes(_failures.size + _clock.size))
        command = ["gcc", "-O1", "-fPIC", "-shared", "-o", str(self._library), str(SOURCE), "-ldl"]
        subprocess.run(command, check=True, capture_output=True)

    def fail_syncs(self, failing: bool = True) -> None:
        self.fail(SYNCS if failing else 0)

    def fail(self, what: int) -> None:
        """Set the failing operations to a bit mask of ``SYNCS``, ``WRITES`` and ``READS``."""
        self._write(0, _failures.pack(what))

    def stop_at_syncs(self) -> None:
        """Make each sync print ``sync DESCRIPTOR``, and then stop the process with SIGSTOP."""
        self._write(0, _failures.pack(_STOPS))

    def set_clock(self, pid: int, ahead_seconds: int) -> None:
        """Shift the wall clock of one process. All other clocks are then correct."""
        self._write(_failures.size, _clock.pack(pid, ahead_seconds))

    def _write(self, offset: int, data: bytes) -> None:
        # Overwrite the file in place, because the nodes have mapped it into memory.
        with self._file.open("r+b") as file:
            file.seek(offset)
            file.write(data)

    @contextmanager
    def loaded(self, disk: Path | None = None) -> Iterator[None]:
        """Preload the library into the processes that are started inside the block.

        ``disk`` is the directory whose files are affected.
        """
        variables = {"LD_PRELOAD": str(self._library), "KVORUM_TEST_SHIM": str(self._file)}
        if disk is not None:
            variables["KVORUM_TEST_DISK"] = str(disk.resolve())
        os.environ.update(variables)
        try:
            yield
        finally:
            for name in variables:
                del os.environ[name]
