"""Nodes that lack a request, and nodes of a release that the client does not support."""

from kvorum.client.arguments import BYTES
from kvorum.client.listing import RangeWalk, range_query
from kvorum.client.ops.control_requests import make_create_table, make_get_after
from kvorum.errors import NoNodeReachable, QuorumNotMet
from kvorum.wire.client_frames import FOUND, get_ok_frame
from kvorum.wire.codec import encode
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter
from tests.support.mentions import assert_mentions


def test_range_read_is_sent_only_to_nodes_that_support_it() -> None:
    adapter = ScriptedIoAdapter()
    adapter.session.start()
    adapter.welcome(1, without=RangeQuery)
    adapter.tell_topology(1)
    query = range_query("alice", None, None, False, None, None)
    walk = RangeWalk("default", query, None, BYTES)
    refused = walk.next_page()
    adapter.session.submit(refused)
    adapter.pass_time(5 * SECOND)
    assert isinstance(refused.error, QuorumNotMet)
    assert "older version" in str(refused.error)
    assert adapter.questions(1) == [], "what the node does not know would end the connection"
    adapter.welcome(2)
    page = walk.next_page()
    adapter.session.submit(page)
    (query,) = adapter.questions(2)
    assert isinstance(query, RangeQuery)
    adapter.deliver(2, encode(RangeAnswer(query.request, [], None)))
    assert walk.read_page(page.outcome()) == []
    assert walk.done


def test_read_your_writes_get_is_sent_only_to_nodes_that_support_it() -> None:
    adapter = ScriptedIoAdapter()
    adapter.session.start()
    adapter.welcome(1, without=AfterQuery)
    adapter.tell_topology(1)
    refused = make_get_after("default", "alice", b"", b"context", None, None)
    adapter.session.submit(refused)
    adapter.pass_time(5 * SECOND)
    assert isinstance(refused.error, QuorumNotMet)
    assert "older version" in str(refused.error)
    assert adapter.questions(1) == [], "it might have been answered as any get"
    adapter.welcome(2)
    read = make_get_after("default", "alice", b"", b"context", 2, False)
    adapter.session.submit(read)
    (query,) = adapter.questions(2)
    assert isinstance(query, AfterQuery)
    assert (query.partition_key, query.context, query.r, query.sloppy) == (
        b"alice",
        b"context",
        2,
        0,
    )
    adapter.deliver(2, get_ok_frame(query.request, FOUND, 2, b"\2\0", b"context", 0, b""))
    assert read.outcome().known


def test_node_of_an_unsupported_release_is_sent_nothing() -> None:
    adapter = ScriptedIoAdapter()
    adapter.session.start()
    request = make_create_table("t", {}, {})
    adapter.session.submit(request)
    for member in (1, 2, 3):
        adapter.welcome(member, software="kvorum 0.8.0 (compiled)")
    assert isinstance(request.error, NoNodeReachable)
    assert_mentions(str(request.error), "127.0.0.1:7401", "0.9.0", "Stop all nodes")
    assert not adapter.is_open(1)
    assert not any(adapter.unread.values())
