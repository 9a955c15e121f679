"""Tests edge cases of a node's status report."""

from itertools import cycle

import pytest

from kvorum.errors import Overloaded
from kvorum.storage.engine import EngineFull
from kvorum.storage.write_buffer import WriteBuffer
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

OUTAGE_ERROR = "the database server is away"


def test_status_reads_the_writable_flag_and_its_reason_atomically(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Another engine thread may reconnect between two reads, which would then disagree."""
    harness = OneNode()
    readings = cycle([EngineFull(OUTAGE_ERROR), None])
    monkeypatch.setattr(WriteBuffer, "refusal", property(lambda buffer: next(readings)))
    status = harness.node.status(1)
    assert (status.writable, status.unwritable_reason) == (False, OUTAGE_ERROR)
    readings = cycle([EngineFull(OUTAGE_ERROR), None])
    with pytest.raises(Overloaded, match=OUTAGE_ERROR):
        harness.node.tables.check_writable()


def test_status_lists_a_remote_region_even_without_an_open_connection() -> None:
    harness = OneNode(topology=some_topology(4, 2, regions=("eu", "us")))
    harness.env.on_demand = {4: None}
    del harness.env.links[4], harness.env.large_links[4]
    assert [region.name for region in harness.node.status(1).regions] == ["us"]
