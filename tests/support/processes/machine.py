"""Runs ``kvorum serve`` for a machine of several nodes, as a service manager would."""

import json
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kvorum.server.disk.datadir import holder_of
from tests.support.waiting import wait_until

TIMEOUT_SECONDS = 90.0


class MachineProcess:
    """The parent process of a machine, which can be started and stopped repeatedly."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name = name
        self.data = folder / name
        self.log = folder / f"{name}.log"
        self._process: subprocess.Popen[bytes] | None = None
        self._log_offset = 0

    def start(self, command: Sequence[str], environment: Mapping[str, str] | None = None) -> None:
        """Run a command that ends with ``kvorum serve`` and its options, apart from those below."""
        assert self._process is None or self.exit_code is not None, f"{self.name} is running"
        with self.log.open("ab") as log:
            self._log_offset = log.tell()
            self._process = subprocess.Popen(
                [*command, "--name", self.name, "--data", str(self.data), "--log-json"],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    @property
    def exit_code(self) -> int | None:
        assert self._process is not None
        return self._process.poll()

    def events(self, name: str) -> list[dict[str, Any]]:
        """Return the log events of this name since the last start of the machine."""
        lines = self.log.read_bytes()[self._log_offset :].splitlines(keepends=True)
        events = [json.loads(line) for line in lines if line[:1] + line[-2:] == b"{}\n"]
        return [event for event in events if event.get("event") == name]

    def wait_for_starts(self, count: int) -> None:
        """Wait until nodes have started this many times since the start of the machine."""

        def have_started() -> bool:
            assert self.exit_code is None, self.log.read_text()[-2000:]
            return len(self.events("listening")) >= count

        wait_until(have_started, f"the nodes of {self.name} do not start", TIMEOUT_SECONDS)

    def pid_of(self, node: str) -> int:
        pid = holder_of(self.data if node == self.name else self.data / node)
        assert pid, f"{node} is not running"
        return pid

    def signal_all(self, number: int) -> None:
        """Signal the parent and then each node, as systemd does by default."""
        if self._process is None or self.exit_code is not None:
            return
        pid = self._process.pid
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        for each in (pid, *map(int, children)):
            with suppress(ProcessLookupError):
                os.kill(each, number)

    def wait(self) -> int | None:
        wait_until(lambda: self.exit_code is not None, f"{self.name} runs on", TIMEOUT_SECONDS)
        return self.exit_code

    def stop(self) -> None:
        """Stop the machine like ``systemctl stop``."""
        self.signal_all(signal.SIGTERM)
        assert self.wait() == 0

    def kill(self) -> None:
        """End all processes at once, as a power failure would."""
        if self._process is not None:
            self.signal_all(signal.SIGKILL)
            self._process.wait()
            folders = [self.data, *self.data.glob(f"{self.name}-*")]
            wait_until(lambda: not any(map(holder_of, folders)), "a node has survived")
