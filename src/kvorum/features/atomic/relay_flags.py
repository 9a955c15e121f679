"""Reads and sets the flags of requests that one node forwards to another."""

from kvorum.wire.client_frames import FLAGS_OFFSET, RELAYED, REPEATABLE, RETRY_FLAGS_OFFSET
from kvorum.wire.framing import GET


def is_relayed(payload: bytes) -> bool:
    """Return whether an owner forwarded the request, believing this node to be the leader."""
    return payload[FLAGS_OFFSET if payload[0] == GET else RETRY_FLAGS_OFFSET] & RELAYED != 0


def with_relay_flags(payload: bytes, to_leader: bool) -> bytes:
    """Return a request with the flags for forwarding it to the leader or to another owner."""
    frame = bytearray(payload)
    at = FLAGS_OFFSET if payload[0] == GET else RETRY_FLAGS_OFFSET
    frame[at] = frame[at] & ~RELAYED | (RELAYED if to_leader else 0)
    if payload[0] != GET:
        # Allow the put to be retried on any owner. That is safe because the put's unique id is
        # stored in the Raft log, so any leader recognizes a duplicate.
        frame[FLAGS_OFFSET] |= REPEATABLE
    return bytes(frame)
