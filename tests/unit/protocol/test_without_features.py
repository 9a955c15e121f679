"""Tests that a node without optional features neither advertises nor accepts them.

Such a node is Dynamo as in the paper. ``tests/scripts`` also runs its scenarios against one.
"""

import msgspec
import pytest

from kvorum.errors import BAD_REQUEST
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings
from kvorum.protocol.feature import UNSUPPORTED_KIND
from kvorum.wire.messages import ControlRefused, TableCreate, Welcome
from tests.support.fakes import recording
from tests.support.fakes.recording import OneNode, Refusal

SEATS = TableSettings("seats", b"seats-id", 1, 1, resolution=Resolution.ATOMIC)


@pytest.fixture
def core_only(monkeypatch: pytest.MonkeyPatch) -> OneNode:
    monkeypatch.setattr(recording, "FEATURES", ())
    return OneNode(count=1, n=1, durable=False)


def test_node_without_features_does_not_advertise_range_queries_or_watches(
    core_only: OneNode,
) -> None:
    hello = msgspec.structs.replace(OneNode(2).node.handshakes.hello(1, "control"), role="client")
    welcome = core_only.node.handshakes.on_hello(hello)
    assert isinstance(welcome, Welcome)
    assert (welcome.ranges, welcome.waits) == (False, False)


def test_node_without_features_refuses_atomic_tables(core_only: OneNode) -> None:
    refused = core_only.answer_to(TableCreate(1, "seats", resolution="atomic"), ControlRefused)
    assert "does not support" in refused.text
    core_only.node.registry.merge(SEATS)  # Another member has created an atomic table.
    for send in (core_only.put, core_only.get):
        send(table=SEATS.id)
        assert core_only.client.refused() == Refusal(BAD_REQUEST, UNSUPPORTED_KIND)
