"""Listing a table requests each page from one node at a time, and retries pages that fail."""

from typing import Any

import pytest

from kvorum.client.arguments import BYTES
from kvorum.client.listing import KeyWalk
from kvorum.errors import BadRequest, UnknownTable
from kvorum.wire.messages.changes import WaitAnswer
from kvorum.wire.messages.listing import KeysAnswer, KeysQuery
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter


def page_requests(world: ScriptedIoAdapter) -> list[tuple[int, KeysQuery]]:
    """Return the page requests that the nodes have received, each with its member id."""
    return [
        (member, query)
        for member in (1, 2, 3)
        if world.is_open(member)
        for query in world.questions(member)
        if isinstance(query, KeysQuery)
    ]


def test_listing_waits_for_a_slow_node_and_fails_over_from_a_lost_one(
    world: ScriptedIoAdapter,
) -> None:
    walk = KeyWalk("default", "a", BYTES)
    page = world.submitted(walk.next_page())
    [(member, query)] = page_requests(world)
    world.pass_time(SECOND // 4)
    [probe] = world.questions(member)
    world.reply(member, WaitAnswer(probe.request, None))
    world.pass_time(2 * SECOND)
    assert page_requests(world) == []
    world.lose(member)
    [(other, retried)] = page_requests(world)
    assert other != member
    assert (retried.prefix, retried.start) == (query.prefix, query.start) == (b"a", b"")
    world.reply(other, KeysAnswer(retried.request, [(b"a", b""), (b"a", b"1")], b"\1here"))
    assert walk.take_keys(page.outcome()) == [b"a"]
    assert not walk.done
    world.submitted(walk.next_page())
    [(_, following)] = page_requests(world)
    assert following.start == b"\1here"


def test_listing_leaves_a_silent_node_after_a_second(world: ScriptedIoAdapter) -> None:
    world.submitted(KeyWalk("default", "a", BYTES).next_page())
    [(member, _)] = page_requests(world)
    world.pass_time(SECOND + SECOND // 10)
    [(other, _)] = page_requests(world)
    assert other != member


@pytest.mark.parametrize("error", [UnknownTable("no table"), BadRequest("limit")])
def test_permanent_error_ends_a_listing_immediately(error: Any) -> None:
    walk = KeyWalk("default", b"", BYTES)
    walk.next_page()
    with pytest.raises(type(error)):
        walk.read_page(error)


def test_listing_fails_if_the_table_is_dropped_and_recreated() -> None:
    walk = KeyWalk("carts", b"", BYTES)
    for table_id in (b"1" * 8, b"2" * 8):
        page = walk.next_page()
        page.table_id = table_id
        if table_id == b"1" * 8:
            walk.read_page(KeysAnswer(0, [], b"\1x"))
    with pytest.raises(UnknownTable, match="was dropped"):
        walk.read_page(KeysAnswer(0, [], b""))
