"""Messages with which ``kvorum top`` finds the busiest keys (``features/hot_keys/``)."""

from typing import Final

import msgspec

from kvorum.wire.messages.base import ClientAnswer, ReadRequest

MEASUREMENT_SECONDS_MAX: Final = 300
# A longer key is sent as its first bytes, followed by a hash that tells such keys apart.
KEY_PREFIX_BYTES: Final = 256


class TopQuery(ReadRequest, tag=380):
    """Client to node: counts the requests of the node's clients for ``duration_ms`` from now.

    The response is ``TopAnswer`` at the end of that time, or ``ControlRefused``.
    """

    request: int
    duration_ms: int
    limit: int  # The maximum number of keys in the response.


class KeyCount(msgspec.Struct, array_like=True, gc=False):
    """The requests for one partition key."""

    table: str
    key: bytes
    reads: int
    writes: int
    # The key had at most this many further requests, before the node began to count it.
    error: int


class TopAnswer(ClientAnswer, tag=381):
    """The response to ``TopQuery``."""

    request: int
    tables: list[tuple[str, int, int]]  # Each table's name, and its exact reads and writes.
    keys: list[KeyCount]
    unlisted_max: int  # No key that is missing from ``keys`` had more requests than this.
