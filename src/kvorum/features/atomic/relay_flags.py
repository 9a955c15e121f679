"""Reads and sets the flags of requests that one node forwards to another."""

from kvorum.wire.client_frames import FLAGS_OFFSET, RELAYED, REPEATABLE, RETRY_FLAGS_OFFSET
from kvorum.wire.framing import GET


def is_relayed(payload: bytes) -> bool:
    """Return whether an owner forwarded the request because it takes this node for the leader."""
    return payload[FLAGS_OFFSET if payload[0] == GET else RETRY_FLAGS_OFFSET] & RELAYED != 0


def with_relay_flags(payload: bytes, to_leader: bool) -> bytes:
    """Return a request with the flags for forwarding it to the leader or to another owner."""
    frame = bytearray(payload)
    at = FLAGS_OFFSET if payload[0] == GET else RETRY_FLAGS_OFFSET
    frame[at] = frame[at] & ~RELAYED | (RELAYED if to_leader else 0)
    if payload[0] != GET:
        # The log entry contains the put id, so the put can safely be retried on any owner.
        frame[FLAGS_OFFSET] |= REPEATABLE
    return bytes(frame)
