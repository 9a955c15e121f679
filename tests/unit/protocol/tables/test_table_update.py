"""A change of a table's settings that loses to a concurrent one is applied again."""

from typing import Any

import pytest
from msgspec.structs import replace

from kvorum.model.tables import TableSettings
from kvorum.wire.messages import TableAnswer, TableSet, TablesUpdate, TablesUpdated
from tests.support.fakes.recording import OneNode

SECOND = 1_000_000


@pytest.fixture
def harness() -> OneNode:
    """A node that has sent a new time to live to its peers, and awaits their confirmations."""
    harness = OneNode().connect(2, 3)
    harness.create("carts")
    harness.sync()
    harness.confirm_tables(2)
    harness.confirm_tables(3)
    harness.client.take()
    harness.question(TableSet(7, "carts", ttl_seconds=300))
    return harness


def last_update(harness: OneNode) -> TablesUpdate:
    return [sent for to, sent in harness.env.sent if to == 2 and isinstance(sent, TablesUpdate)][-1]


def newer_version(harness: OneNode, **changes: Any) -> TableSettings:
    (sent,) = last_update(harness).tables
    return replace(sent, version=(sent.version[0] + 1, 2), **changes)


def confirm(harness: OneNode, *rivals: TableSettings) -> None:
    harness.sync()
    harness.confirm_tables(3)
    harness.node.on_control(2, TablesUpdated(last_update(harness).number, rivals=list(rivals)))


def test_overwritten_change_is_applied_on_top_of_the_winner(harness: OneNode) -> None:
    confirm(harness, newer_version(harness, ttl_seconds=0, max_siblings=7))
    assert harness.client.take() == []
    confirm(harness)
    (table,) = harness.client.message(TableAnswer).tables
    assert (table.ttl_seconds, table.max_siblings) == (300, 7)
    assert harness.client.in_flight == 0


def test_change_is_not_repeated_if_the_winner_has_the_same_setting(harness: OneNode) -> None:
    confirm(harness, newer_version(harness, max_siblings=7))
    assert harness.client.message(TableAnswer).request == 7


def test_change_does_not_undo_a_later_one_that_was_based_on_it(harness: OneNode) -> None:
    harness.node.tables.learn([newer_version(harness, ttl_seconds=0)])
    confirm(harness)
    assert harness.client.message(TableAnswer).request == 7
    assert harness.node.registry.by_name("carts").ttl_seconds == 0


def test_change_is_not_repeated_after_a_concurrent_drop(harness: OneNode) -> None:
    confirm(harness, newer_version(harness, ttl_seconds=0, dropped=True))
    assert harness.client.message(TableAnswer).request == 7
    assert harness.node.registry.by_name("carts") is None


def test_outcome_is_unknown_if_the_change_cannot_be_applied_again(harness: OneNode) -> None:
    confirm(harness, newer_version(harness, ttl_seconds=0, name="renamed"))
    harness.client.unknown()
    assert harness.client.in_flight == 0


def test_outcome_is_unknown_if_the_change_keeps_losing_until_the_timeout(harness: OneNode) -> None:
    for _ in range(harness.node.config.request_timeout_ms * 1000 // (SECOND // 2)):
        assert harness.client.take() == []
        harness.advance(SECOND // 2)
        confirm(harness, newer_version(harness, ttl_seconds=0))
    harness.client.unknown()
    assert harness.client.in_flight == 0
