"""After a stall, a request runs only if its client is still waiting."""

import pytest

from kvorum.api.http.liveness_check import POLL_SECONDS, PROBED_STALL_MAX_US, RESET_WAIT_SECONDS
from kvorum.base.durations import FREEZE_BACKLOG
from tests.support.fakes.http_node import HttpNode, request

PATH = "/tables/default/keys/order"
PUT = request("PUT", PATH + "?durability=none", b"pending")


def stalled(stall_us: int = 1_000_000) -> HttpNode:
    node = HttpNode()
    node.pass_time(stall_us)
    node.driver.resumed_at, node.driver.stall_us = node.one.env.now, stall_us
    return node


def wait(node: HttpNode, *pauses: float) -> None:
    for seconds in (*pauses, POLL_SECONDS, POLL_SECONDS):
        node.driver.loop.ring(seconds)
        node.driver.end()


def is_written(node: HttpNode) -> bool:
    node.pass_time(FREEZE_BACKLOG.us)
    return node.client().ask("GET", PATH).status == 200


def test_open_connection_is_checked_once_and_without_waiting_for_a_reset() -> None:
    node = stalled()
    client = node.client().send(PUT)
    assert client.take() == []
    wait(node)
    assert [response.status for response in client.send(PUT).take()] == [204, 204]


@pytest.mark.parametrize("is_reset", [False, True])
def test_request_before_the_end_of_input_runs_unless_the_client_resets(is_reset: bool) -> None:
    node = stalled()
    client = node.client().send(PUT + PUT).end()
    wait(node)
    assert client.transport.written == b"H"
    client.transport.closed = is_reset
    wait(node, RESET_WAIT_SECONDS)
    assert is_written(node) != is_reset
    if not is_reset:
        assert [response.status for response in client.take()] == [204, 204]


def test_end_of_input_is_enough_to_drop_a_request_after_a_long_stall() -> None:
    node = stalled(PROBED_STALL_MAX_US + 1)
    client = node.client().send(PUT).end()
    wait(node)
    assert client.ended
    assert not is_written(node)
