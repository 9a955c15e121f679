"""Features that older nodes do not support: range reads, rate limits and read-your-writes."""

from kvorum.client.arguments import BYTES
from kvorum.client.listing import RangeWalk, range_query
from kvorum.client.ops.control_requests import make_create_table, make_get_after
from kvorum.errors import QuorumNotMet
from kvorum.wire.client_frames import FOUND, get_ok_frame
from kvorum.wire.codec import encode
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery
from kvorum.wire.messages.read_your_writes import AfterQuery
from tests.support.fakes.scripted_session import SECOND, ScriptedIoAdapter


def test_a_range_goes_to_a_node_that_knows_ranges_or_is_refused() -> None:
    shell = ScriptedIoAdapter()
    shell.session.start()
    shell.welcome(1)
    shell.tell_topology(1)
    query = range_query("alice", None, None, False, None, None)
    walk = RangeWalk("default", query, None, BYTES)
    refused = walk.next_page()
    shell.session.submit(refused)
    shell.pass_time(5 * SECOND)
    assert isinstance(refused.error, QuorumNotMet)
    assert "older version" in str(refused.error)
    assert shell.questions(1) == [], "what the node does not know would end the connection"
    shell.welcome(2, ranges=True)
    page = walk.next_page()
    shell.session.submit(page)
    (query,) = shell.questions(2)
    assert isinstance(query, RangeQuery)
    shell.deliver(2, encode(RangeAnswer(query.request, [], None)))
    assert walk.read_page(page.outcome()) == []
    assert walk.done


def test_a_limit_is_refused_by_who_would_leave_it_out() -> None:
    shell = ScriptedIoAdapter()
    shell.session.start()
    shell.welcome(1)
    shell.tell_topology(1)
    limited = make_create_table("t", {}, {"requests": 5})
    shell.session.submit(limited)
    shell.pass_time(5 * SECOND)
    assert isinstance(limited.error, QuorumNotMet)
    assert shell.questions(1) == []


def test_a_read_after_a_write_goes_to_a_node_that_heeds_it_or_is_refused() -> None:
    shell = ScriptedIoAdapter()
    shell.session.start()
    shell.welcome(1)
    shell.tell_topology(1)
    refused = make_get_after("default", "alice", b"", b"context", None, None)
    shell.session.submit(refused)
    shell.pass_time(5 * SECOND)
    assert isinstance(refused.error, QuorumNotMet)
    assert "older version" in str(refused.error)
    assert shell.questions(1) == [], "it might have been answered as any get"
    shell.welcome(2, after=True)
    read = make_get_after("default", "alice", b"", b"context", 2, False)
    shell.session.submit(read)
    (query,) = shell.questions(2)
    assert isinstance(query, AfterQuery)
    assert (query.partition_key, query.context, query.r, query.sloppy) == (
        b"alice",
        b"context",
        2,
        0,
    )
    shell.deliver(2, get_ok_frame(query.request, FOUND, 2, b"\2\0", b"context", 0, b""))
    assert read.outcome().known
