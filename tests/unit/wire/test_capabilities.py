"""Tests the message tags that a node announces, and the flags that older releases read."""

from typing import Any

import pytest

from kvorum.wire.capabilities import announce, has_tag, is_supported_node
from kvorum.wire.messages import ROLE_CLIENT, ROLE_CONTROL, Hello, StoreStart, Welcome
from kvorum.wire.messages.union import CONTROL_TYPES
from tests.support.fakes.recording import OneNode

KINDS = {kind.__name__: kind for kind in CONTROL_TYPES}
FLAGS = {
    "ranges": "RangeQuery",
    "waits": "WaitQuery",
    "after": "AfterQuery",
    "dynamodb": "DynamoQuery",
    "reports_lag": "LagProbe",
    "restore": "RestoreQuery",
    "occupancy": "OccupancyQuery",
    "record_pages": "RecordPageQuery",
}


def welcome_with(**fields: Any) -> Welcome:
    return Welcome(1, b"cluster!", 2, "b", StoreStart(bytes(8), 1, bytes(8)), 0, **fields)


def handled(welcome: Welcome) -> set[str]:
    return {name for name, kind in KINDS.items() if has_tag(welcome.handles, kind)}


@pytest.mark.parametrize("flag", FLAGS)
def test_announcing_a_message_sets_its_tag_and_its_flag_only(flag: str) -> None:
    welcome = announce(welcome_with(), [KINDS[FLAGS[flag]]] * 2)
    assert handled(welcome) == {FLAGS[flag]}
    assert [name for name in FLAGS if getattr(welcome, name)] == [flag]


def test_node_announces_its_handlers_and_the_flags_that_older_releases_read() -> None:
    node = OneNode().node
    welcome = node.handshakes.on_hello(Hello(1, 1, ROLE_CLIENT))
    assert isinstance(welcome, Welcome)
    kinds = [*node.request_handlers, *node.message_handlers]
    assert handled(welcome) == {kind.__name__ for kind in kinds}
    # Only a server adds the DynamoDB API to its node.
    unset = [
        flag
        for flag in (*FLAGS, "put_deadlines", "put_deadlines_everywhere")
        if not getattr(welcome, flag)
    ]
    assert unset == ["dynamodb"]


@pytest.mark.parametrize(
    "version", ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.5.1", "0.6.0.dev0", "0.6.0", "0.7.0"]
)
@pytest.mark.parametrize("has_fields", [False, True])
def test_nodes_are_supported_from_version_0_6_0(version: str, has_fields: bool) -> None:
    software = f"kvorum {version} (compiled)"
    hello = Hello(1, 1, ROLE_CONTROL, software=software, array_scans=has_fields)
    welcome = welcome_with(software=software, handles=b"\1" if has_fields else b"")
    expected = has_fields and version in ("0.6.0", "0.7.0")
    assert is_supported_node(hello) == is_supported_node(welcome) == expected
