"""Tests the capabilities that a node announces, and which releases it accepts."""

import pytest

from kvorum.base.build_info import SOFTWARE
from kvorum.wire.capabilities import COMMAND_SOFTWARE, has_tag, is_supported
from kvorum.wire.messages import ROLE_CLIENT, ROLE_CONTROL, Hello, Welcome
from kvorum.wire.messages.union import CONTROL_TYPES
from tests.support.fakes.recording import OneNode


def test_node_announces_its_handlers_and_the_flags_that_its_peers_test() -> None:
    node = OneNode().node
    welcome = node.handshakes.on_hello(Hello(1, 1, ROLE_CLIENT))
    assert isinstance(welcome, Welcome)
    handled = {kind for kind in CONTROL_TYPES if has_tag(welcome.handles, kind)}
    assert handled == {*node.request_handlers, *node.message_handlers}
    documented = ("put_order", "put_deadlines", "put_deadlines_everywhere", "offers_partial_reads")
    assert [flag for flag in documented if not getattr(welcome, flag)] == []


@pytest.mark.parametrize("version", ["0.1.0.dev0+sha1a2b", "0.5.1", "0.8.0", "0.9.0.dev0"])
def test_release_before_0_9_0_is_unsupported(version: str) -> None:
    assert not is_supported(Hello(1, 1, ROLE_CONTROL, software=f"kvorum {version} (compiled)"))


@pytest.mark.parametrize(
    "software",
    [SOFTWARE, "kvorum 0.9.0", "kvorum 0.9.1.dev0", "kvorum 0.10.0", "kvorum 1.0.0", "shop 0.1.0"],
)
def test_later_release_and_other_software_are_supported(software: str) -> None:
    assert is_supported(Hello(1, 1, ROLE_CLIENT, software=software))


@pytest.mark.parametrize(("revision", "expected"), [(0, False), (1, True)])
def test_command_line_is_judged_by_its_revision(revision: int, expected: bool) -> None:
    hello = Hello(1, 1, ROLE_CLIENT, software=COMMAND_SOFTWARE, revision=revision)
    assert is_supported(hello) == expected
