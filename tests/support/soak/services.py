"""Runs the backup service and the triggers of a soak run."""

import os
import re
import subprocess
from pathlib import Path
from typing import Self

from kvorum.errors import TRANSIENT_ERRORS
from tests.support.processes.cluster import KVORUM
from tests.support.soak.journal import TIMEOUT_SECONDS
from tests.support.waiting import wait_for

# No fault of the run justifies these messages, unlike those about timeouts and gaps.
ALARM = re.compile("Traceback|is missing|damaged|lost data")


class Service:
    """Runs a ``kvorum`` command inside its ``with`` block. Its log must show ``ready_text``."""

    def __init__(self, log: Path, words: list[str], ready_text: str) -> None:
        self._log = log
        self._command = [*KVORUM, *words]
        self._ready_text = ready_text
        self.starts = 0

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    def start(self) -> None:
        self.starts += 1
        # Otherwise the backup's short-lived threads fill glibc's arenas one after another, which
        # looks like a leak until all arenas are in use.
        environment = os.environ | {"MALLOC_ARENA_MAX": "1"}
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command, cwd=self._log.parent, env=environment, stdout=log, stderr=log
            )

    def is_ready(self) -> bool:
        """A command exits if its first requests time out. Restart it then, as systemd would."""
        if self._ready_text in self._log.read_text():
            return True
        if self.exit_code is not None:
            codes = [error.exit_code for error in TRANSIENT_ERRORS]
            assert self.exit_code in codes, self._log.read_text()
            self.start()
        return False

    def alarms(self) -> list[str]:
        return [line for line in self._log.read_text().splitlines() if ALARM.search(line)]

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        try:
            what = f"the exit of {self._log.stem}"
            wait_for(what, lambda: self.exit_code is not None, TIMEOUT_SECONDS)
        finally:
            self._process.kill()
            self._process.wait()
