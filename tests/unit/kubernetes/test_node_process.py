"""A node starts only when its DNS name has the address of its pod."""

import socket
from unittest.mock import Mock

import pytest

from kvorum.kubernetes.node_process import resolves_to


def test_missing_or_outdated_dns_record_is_not_accepted(monkeypatch: pytest.MonkeyPatch) -> None:
    old, new = ((0, 0, 0, "", (address, 0)) for address in ("10.0.0.7", "fd00:0::8"))
    monkeypatch.setattr(
        socket, "getaddrinfo", Mock(side_effect=[socket.gaierror, [old], [old, new]])
    )
    assert [resolves_to("db-0.db", "fd00::8") for _ in range(3)] == [False, False, True]
