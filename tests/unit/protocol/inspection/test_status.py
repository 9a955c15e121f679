"""Tests edge cases of a node's status report."""

import pytest

from kvorum.errors import Overloaded
from kvorum.storage.write_buffer import Buffer
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

AWAY = "the database server is away"


def test_whether_and_why_no_write_is_taken_come_from_one_look(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Another engine thread may reconnect between two reads, which would then disagree."""
    one = OneNode()
    looks = [AWAY, "", AWAY, ""]
    monkeypatch.setattr(Buffer, "refusal", property(lambda buffer: looks.pop(0)))
    status = one.node.status(1)
    assert (status.writable, status.unwritable_reason) == (False, AWAY)
    looks[:] = [AWAY, ""]
    with pytest.raises(Overloaded, match=AWAY):
        one.node.tables.check_writable()


def test_members_of_another_region_that_are_on_call_need_no_link() -> None:
    one = OneNode(topology=some_topology(4, 2, regions=("eu", "us")))
    one.env.on_demand = {4: None}
    del one.env.links[4], one.env.large_links[4]
    assert [each.name for each in one.node.status(1).regions] == ["us"]
