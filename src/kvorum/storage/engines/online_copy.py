"""Copies one engine into another in small steps, while the source keeps accepting commits.

The target always equals the source below a key that each step advances. Steps and commits run on
the same thread, so they need no lock.
"""

from typing import Final

from kvorum.storage.engine import MAX_KEY_BYTES, SCAN_BYTES, Engine, EngineFailed, Ranges, Rows

STEP_RECORDS: Final = 2048
BEYOND_KEYS: Final = b"\xff" * (MAX_KEY_BYTES + 1)


class OnlineCopy:
    """A copy in progress. The source must report each of its commits."""

    def __init__(self, source: Engine, target: Engine) -> None:
        self._source = source
        self.target = target
        self._copied_to = b""
        self._failure: EngineFailed | None = None

    def on_commit(self, drops: Ranges, deletes: list[bytes], puts: Rows) -> None:
        """Repeat a commit in the copied part. A failure is raised by the next step."""
        if self._failure is None:
            try:
                self.target.commit(
                    drops, deletes, [put for put in puts if put[0] < self._copied_to]
                )
            except EngineFailed as error:
                self._failure = error

    def advance(self) -> bool:
        """Copy the next records, or return False if the copy is complete. Raises `EngineFailed`."""
        if self._failure is not None:
            raise self._failure
        rest = [(self._copied_to, BEYOND_KEYS)]
        rows = self._source.scan_in_thread(rest, STEP_RECORDS, False, SCAN_BYTES)
        if rows:
            self.target.commit([], [], rows)
            self._copied_to = rows[-1][0] + b"\0"
        return bool(rows)
