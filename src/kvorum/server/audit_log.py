"""The audit log, which records denied access and requested changes as JSON lines."""

import errno
import os
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog

from kvorum.base.terminal_text import escaped
from kvorum.errors import SettingsInvalid

# Every occurrence of these events is written to the audit log.
CHANGES: Final = ("change_asked", "change_ended", "bulk_access", "certificate_renewed")
# Anyone can cause the further events, so they are rate-limited as in the node's log.
AUDITED: Final = (
    *CHANGES,
    "login_refused",
    "not_allowed",
    "handshake_refused",
    "certificate_not_renewed",
)
DROPPED_REPORT_SECONDS: Final = 1.0


class AuditFile:
    """Appends to the audit file, reopening it for each line so that it can be rotated any time."""

    def __init__(self, path: Path, node: str) -> None:
        """Raises ``SettingsInvalid`` if the file cannot be written."""
        self._path = path
        self._node = node
        self._is_failing = False
        # The lines that were left out and have not been accounted for yet, by event and user.
        self.dropped = Counter[tuple[str, str]]()
        try:
            self._append(b"")
        except OSError as error:
            raise SettingsInvalid(f"--audit {path}: {error.strerror}") from None

    def write(self, wall: int, event: str, detail: dict[str, Any]) -> None:
        """Append an event. ``wall`` is its time in microseconds since the Unix epoch."""
        if not self._try_write(wall, event, detail):
            self.drop(event, detail)

    def drop(self, event: str, detail: dict[str, Any]) -> None:
        """Count an event instead of writing it."""
        self.dropped[event, detail.get("user", "")] += 1

    def write_dropped(self, wall: int) -> None:
        """Write how many lines are missing. A count that cannot be written is kept."""
        for (event, user), count in list(self.dropped.items()):
            if self._try_write(
                wall, "audit_dropped", {"what": event, "user": user, "count": count}
            ):
                del self.dropped[event, user]

    def _try_write(self, wall: int, event: str, detail: dict[str, Any]) -> bool:
        moment = datetime.fromtimestamp(wall / 1_000_000, UTC).isoformat()
        line = {"timestamp": moment, "node": self._node, "event": event, **detail}
        try:
            # The encoder leaves Unicode's line separators as they are.
            self._append(escaped(msgspec.json.encode(line).decode()).encode() + b"\n")
            self._is_failing = False
        except OSError as error:
            if not self._is_failing:  # Log the failure once, rather than for every lost line.
                self._is_failing = True
                structlog.get_logger("kvorum").error(
                    "audit_not_written", file=str(self._path), reason=error.strerror
                )
        return not self._is_failing

    def _append(self, line: bytes) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(self._path, flags, 0o600)
        try:
            size = os.fstat(descriptor).st_size
            if os.write(descriptor, line) < len(line):
                os.ftruncate(descriptor, size)  # Half a line would also spoil the next one.
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        finally:
            os.close(descriptor)
