"""Which releases can work together, and which control messages a node handles.

A node announces the tags of its message handlers in ``Welcome.handles``, so a new message type
needs no change here. It also sets the capability flags that earlier releases read. No other module
uses those flags.
"""

from collections.abc import Iterable
from typing import Final, cast

from kvorum.wire.messages import Hello, Message, Welcome

# Completes a sentence whose subject is a node for which ``is_supported_node`` is false.
UNSUPPORTED_RELEASE: Final = (
    "runs a kvorum release older than 0.6.0, which is too old for this release. To "
    "upgrade, stop all nodes, and then start them with the new release, which keeps their data. "
    "From 0.5.0, you can avoid that outage by upgrading to 0.7.0 first. Until then, use the old "
    "release for all nodes and clients (see docs/operate/upgrade.md)"
)

# The message that each flag of ``Welcome`` announces. The tags are given as numbers, because
# importing all message classes would slow down the start of every client.
# Compatibility with clients of 4a426a3: they read these flags instead of ``handles``.
_FLAGS: Final = {
    "ranges": 120,  # RangeQuery
    "waits": 150,  # WaitQuery
    "after": 160,  # AfterQuery
    "dynamodb": 180,  # DynamoQuery
    "reports_lag": 64,  # LagProbe
    "restore": 98,  # RestoreQuery
    "occupancy": 144,  # OccupancyQuery
    "record_pages": 210,  # RecordPageQuery
}


def is_supported_node(greeting: Hello | Welcome) -> bool:
    """Return whether the node that sent a handshake message runs 0.6.0 or a later release.

    The oldest releases are recognized by fields that they do not set.
    """
    has_fields = greeting.array_scans if isinstance(greeting, Hello) else bool(greeting.handles)
    too_old = ("kvorum 0.2.", "kvorum 0.3.", "kvorum 0.4.", "kvorum 0.5.", "kvorum 0.6.0.dev")
    return has_fields and not greeting.software.startswith(too_old)


def has_tag(bitmap: bytes, kind: type[Message]) -> bool:
    """Return whether ``Welcome.handles`` includes a type of message."""
    return bool(int.from_bytes(bitmap, "little") >> _tag_of(kind) & 1)


def announce(welcome: Welcome, kinds: Iterable[type[Message]]) -> Welcome:
    """Fill in the capabilities of a node that handles these types of message."""
    tags = {_tag_of(kind) for kind in kinds}
    welcome.handles = _bitmap(tags)
    for flag, tag in _FLAGS.items():
        setattr(welcome, flag, tag in tags)
    # Compatibility with clients of 0.6.0: they let a put follow another only with this flag.
    welcome.put_order = True
    # Compatibility with clients of 0.2.0: they give puts a deadline only with these flags.
    welcome.put_deadlines = welcome.put_deadlines_everywhere = True
    return welcome


def announce_as_member(hello: Hello) -> Hello:
    """Fill in the capabilities of a node that connects to another member."""
    hello.array_scans = hello.wants_progress = True
    return hello


def _bitmap(tags: set[int]) -> bytes:
    bits = sum(1 << tag for tag in tags)
    return bits.to_bytes((bits.bit_length() + 7) // 8, "little")


def _tag_of(kind: type[Message]) -> int:
    return cast(int, kind.__struct_config__.tag)
