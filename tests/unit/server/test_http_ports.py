"""When a stopping node waits for its load balancer."""

import pytest

from kvorum.server.http_ports import is_behind_load_balancer
from tests.support.fakes.admin import idle_node
from tests.support.fakes.http_node import HttpNode
from tests.support.fakes.recording import OneNode

SECOND_US = 1_000_000


@pytest.mark.parametrize(
    ("nodes", "check_age", "client_age", "waits"),
    [
        (3, 2, 30, True),
        (1, 2, 30, False),
        (3, None, 30, False),
        (3, 60, 30, False),
        (3, 2, None, False),
        (3, 2, 600, False),
    ],
)
def test_node_waits_only_with_peers_and_recent_checks_and_clients(
    nodes, check_age, client_age, waits
):
    http = HttpNode(OneNode(count=nodes, n=nodes))
    if client_age is not None:
        http.client().end()
        http.pass_time(client_age * SECOND_US)
    node = idle_node(http.one)
    if check_age is not None:
        node.readiness_checked_at = http.one.env.now - check_age * SECOND_US
    assert is_behind_load_balancer(node, [http.api]) == waits
