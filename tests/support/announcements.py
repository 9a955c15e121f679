"""Records what restores and undos tell the audit log."""

import pytest

from kvorum.client.ops.control_requests import ControlRequest
from kvorum.protocol.connections.audit import BULK_ACCESS


def record_announcements(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, dict[str, str]]]:
    """Return a growing list of purposes and tables. A request without a purpose has its type."""
    recorded = []
    original = ControlRequest.__init__

    def record(self, query, *arguments, **options) -> None:
        original(self, query, *arguments, **options)
        purpose, tables = getattr(query, "purpose", ""), getattr(query, "tables", {})
        if type(query) in BULK_ACCESS and (tables or not purpose):
            recorded.append((purpose or type(query).__name__, tables))

    monkeypatch.setattr(ControlRequest, "__init__", record)
    return recorded
