"""Marks in the frames of requests that nodes pass on to a leader."""

from kvorum.wire.client_frames import AGAIN_IN_PUT, RELAYED, REPEATABLE
from kvorum.wire.framing import GET


def is_relayed(payload: bytes) -> bool:
    """Return whether an owner has sent the request on to this node as the leader."""
    return payload[1 if payload[0] == GET else AGAIN_IN_PUT] & RELAYED != 0


def marked(payload: bytes, to_leader: bool) -> bytes:
    """Return the frame as it is sent on, to the leader or to another owner."""
    frame = bytearray(payload)
    at = 1 if payload[0] == GET else AGAIN_IN_PUT
    frame[at] = frame[at] & ~RELAYED | (RELAYED if to_leader else 0)
    if payload[0] != GET:
        frame[1] |= REPEATABLE  # Its row has its id, so any owner may be asked.
    return bytes(frame)
