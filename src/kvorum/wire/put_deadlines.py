"""The deadline of one attempt of a put, after which no node may create a version for it.

Without a deadline, an attempt could wait in the socket of a frozen node while its client succeeds
through another node, and then replace a later write. A client therefore moves a put only after the
previous attempt has expired (``client/core/late_responses.py``).

A put states its deadline as a *lifetime*, which counts from the time at which it was first sent.
The lifetime is a floating-point number in one byte, and 0 means none. If an HTTP client has
supplied the put id, the lifetime counts from the current attempt (``PutRequest.attempt_delay``).

Both times are on the receiving node's steady clock, so wall clocks do not matter. The sender reads
that clock from the handshake. The reading is old when it arrives, which makes deadlines early and
never late. If the clocks drift apart, the node finds a put expired or dated in the future. Its
refusal then carries a new reading.

A short deadline makes an overloaded node discard most of its work. A put that never moves can
therefore keep a long one, and carry the flag ``YIELDS``. After ``YIELD_AFTER_US``, it then expires
only if it finds a value that was written after it was sent, and its client may write the key again.
"""

from typing import Final

from kvorum.errors import EXPIRED
from kvorum.model.binary import u64
from kvorum.wire.client_frames import FAILURE_HEAD_BYTES, refused_frame_with_value
from kvorum.wire.framing import FrameInvalid

LIFETIME_UNIT_US: Final = 250
CODE_MAX: Final = 255
# How far in the future a put may be dated before the node corrects the sender's clock.
DRIFT_MAX_US: Final = 5_000
# How outdated a node's reading of its own clock may be when it begins to process its input.
CLOCK_AGE_MAX_US: Final = 5_000
# How long a sender waits beyond the deadline. If this did not exceed the sum of the two errors
# above, a node could start a put after its sender had moved the put to another node.
DEADLINE_MARGIN_US: Final = 2 * (DRIFT_MAX_US + CLOCK_AGE_MAX_US)
RESPONSE_TIME_MAX_US: Final = 100_000
# This is also the clock skew up to which a put recognizes another client's later value.
YIELD_AFTER_US: Final = 1_000_000
EXPIRED_TEXT: Final = "the node could not start the put before its deadline; nothing was written"
_READING_BYTES: Final = 9


def lifetime_of(code: int) -> int:
    """Return the microseconds that a lifetime byte stands for, from about 4 ms to 4 minutes."""
    return (16 + (code & 15) << (code >> 4)) * LIFETIME_UNIT_US


def code_at_most(lifetime_us: int) -> int:
    """Return the byte for the longest lifetime up to the given one, or else for the shortest."""
    units, exponent = lifetime_us // LIFETIME_UNIT_US, 0
    while units >= 32:
        units >>= 1
        exponent += 1
    return max(1, min(exponent * 16 + units - 16, CODE_MAX))


def time_to_start(timeout_us: int) -> int:
    """Return how long a request may wait, so that its response can still arrive in time."""
    return timeout_us - min(timeout_us // 3, RESPONSE_TIME_MAX_US)


def expired_frame(request: int, steady: int, is_sender_ahead: bool) -> bytes:
    """Return the refusal of a put that is outside its lifetime, with a reading of the clock."""
    reading = steady.to_bytes(8, "little") + bytes((is_sender_ahead,))
    return refused_frame_with_value(request, EXPIRED, EXPIRED_TEXT, reading)


def corrected_offset(offset_us: int, refusal: bytes, now: int) -> int:
    """Return how far a node's clock is ahead of the sender's, after an ``EXPIRED`` refusal.

    Every reading underestimates the offset, so the highest is kept unless it has proved too high.
    """
    if len(refusal) < FAILURE_HEAD_BYTES + _READING_BYTES or refusal[-2] >= 0x40:
        raise FrameInvalid("the refusal of an expired put has no valid clock reading")
    measured = u64(refusal, len(refusal) - _READING_BYTES) - now
    return measured if refusal[-1] else max(offset_us, measured)
