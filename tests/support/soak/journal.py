"""Records the events, the progress and the violations of a soak run. All threads share it."""

import json
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.waiting import Stopwatch

# The timeout of every wait. It excludes the time that processes wait for a CPU.
TIMEOUT_SECONDS = 120.0


class Journal:
    """Prints events, and writes them to a history file together with the clients' calls."""

    def __init__(self, file: Path) -> None:
        self._file = file.open("w", buffering=1)
        self._lock = threading.Lock()
        self.violations: list[str] = []
        self.is_aborted = False
        self.requests = 0
        self.errors: Counter[str] = Counter()  # The temporary errors that clients saw, by name.
        # For each activity, a number that must keep increasing, such as its acknowledged writes.
        self.progress: dict[str, int] = {}

    def close(self) -> None:
        self._file.close()

    def record(self, **fields: object) -> None:
        with self._lock:
            self._file.write(json.dumps({"at": time.time(), **fields}, default=repr) + "\n")

    def say(self, text: str) -> None:
        self.record(event=text)
        with self._lock:
            sys.stdout.write(f"{time.strftime('%X')} {text}\n")
            sys.stdout.flush()

    def request(self, error: str = "", **fields: object) -> None:
        """Record a finished request."""
        self.record(error=error, **fields)
        with self._lock:
            self.requests += 1
            if error:
                self.errors[error] += 1

    def report(self, subject: str, problems: Iterable[str]) -> None:
        """Print each new violation at once. The run continues, and fails in the end."""
        for problem in problems:
            text = f"{subject}: {problem}"
            if text not in self.violations:
                self.violations.append(text)
                self.say(f"VIOLATION in {text}")

    def abort(self, subject: str, problem: str) -> None:
        """Report a violation after which the run cannot continue."""
        self.report(subject, [problem])
        self.is_aborted = True

    def raise_if_aborted(self) -> None:
        assert not self.is_aborted, "stopped because of the violation above"

    def wait_until_solved(
        self, problems: Callable[[], list[str]], timeout_seconds: float = TIMEOUT_SECONDS
    ) -> None:
        """Wait until there are no problems. Raises ``AssertionError`` with those that remain."""
        watch = Stopwatch()
        while remaining := problems():
            self.raise_if_aborted()
            assert not watch.is_past(timeout_seconds), "; ".join(remaining)
            time.sleep(0.2)

    @contextmanager
    def reporting_exceptions(self, subject: str) -> Iterator[None]:
        try:
            yield
        except Exception:
            self.report(subject, [traceback.format_exc()])

    def expect_progress(self, *activities: str) -> None:
        self.progress.update(dict.fromkeys(activities, 0))

    def advance(self, activity: str) -> None:
        with self._lock:
            self.progress[activity] += 1

    def wait_for_progress(self, timeout_seconds: float = TIMEOUT_SECONDS) -> None:
        """Wait until every activity has advanced."""
        before = dict(self.progress)
        self.wait_until_solved(
            lambda: [
                f"{name} is stalled" for name in before if self.progress[name] == before[name]
            ],
            timeout_seconds,
        )
