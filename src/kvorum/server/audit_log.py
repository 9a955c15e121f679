"""The audit log, which records denied access and requested changes as JSON lines."""

import os
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import msgspec
import structlog

from kvorum.errors import SettingsInvalid

# The event for a requested change. Every occurrence of this event is written to the audit log,
# whereas all other events are rate-limited.
CHANGE: Final = "change_asked"
AUDITED: Final = (CHANGE, "login_refused", "not_allowed", "handshake_refused")


class AuditFile:
    """Appends to the audit file, reopening it for each line so that it can be rotated any time."""

    def __init__(self, path: Path, node: str) -> None:
        """Raises ``SettingsInvalid`` if the file cannot be written."""
        self._path = path
        self._node = node
        self._is_failing = False
        try:
            self._append(b"")
        except OSError as error:
            raise SettingsInvalid(f"--audit {path}: {error.strerror}") from None

    def write(self, wall: int, event: str, detail: dict[str, Any]) -> None:
        """Append an event. ``wall`` is its time in microseconds since the Unix epoch."""
        moment = datetime.fromtimestamp(wall / 1_000_000, UTC).isoformat()
        line = {"timestamp": moment, "node": self._node, "event": event, **detail}
        try:
            self._append(msgspec.json.encode(line) + b"\n")
            self._is_failing = False
        except OSError as error:
            if not self._is_failing:  # Log the failure once, rather than for every lost line.
                self._is_failing = True
                structlog.get_logger("kvorum").error(
                    "audit_not_written", file=str(self._path), reason=error.strerror
                )

    def _append(self, line: bytes) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(self._path, flags, 0o600)
        try:
            os.write(descriptor, line)
        finally:
            os.close(descriptor)
