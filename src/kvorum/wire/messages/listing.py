"""Messages that list the keys of a table, page by page, in ring order.

A position in a listing is the first engine key that has not been examined yet. A client can
continue from the position in any response, on any node and at any later time, without missing a key
or seeing one twice.
"""

from enum import IntEnum
from typing import Final

import msgspec

from kvorum.wire.messages.base import ClientAnswer, Message, ReadRequest

PAGE_KEYS_MAX: Final = 1000
KeyPair = tuple[bytes, bytes]  # Partition key and sort key.


class KeysQuery(ReadRequest, tag=84):
    """Client to node: requests the next page of a table's keys that have a value.

    The response is ``KeysAnswer`` or ``ControlRefused``.
    """

    request: int
    table_id: bytes
    prefix: bytes  # Only partition keys with this prefix are listed.
    start: bytes  # The position at which to start, or empty for the beginning of the ring.
    limit: int  # The maximum number of keys on the page.
    r: int = 0  # The read quorum, or 0 for the table's setting.
    # With 1, fewer than ``r`` owners are enough. With 0, not even another region may stand in for
    # them. With 255, another region may do so if the table is sloppy.
    sloppy: int = 255
    # The client needs only partition keys, so the page may omit all but one sort key of each.
    skips_sort_keys: bool = False

    has_large_response = True


class KeysAnswer(ClientAnswer, tag=85):
    """The response to ``KeysQuery``, with one page of keys.

    A page may be short or empty even if the listing is not complete.
    """

    request: int
    keys: list[KeyPair]
    start: bytes  # The position of the next page, or empty if the listing is complete.
    text: str = ""  # If the listing cannot continue at the moment, this is the reason.
    # The get response flag ``MAY_MISS``, and ``FALLBACK_READ`` if too few owners were read.
    flags: int = 0


class Standing(IntEnum):
    """How far a read can rely on a replica, from worst to best."""

    UNUSABLE = 0  # The node does not serve the range under the coordinator's topology.
    UNFILLED = 1  # The replica has never been complete, and awaits records from another region.
    CATCHING_UP = 2  # The replica may lack writes that it has acknowledged.
    COMPLETE = 3  # The replica counts toward the read quorum.


class ScannedRange(msgspec.Struct, array_like=True, gc=False):
    """The keys that one owner has found in one range."""

    end: bytes  # The position up to which the range has been scanned.
    standing: Standing
    keys: list[KeyPair]  # The keys that have a value, in ring order.
    pending: list[KeyPair]  # The keys that unapplied Raft log entries write.
    damaged: list[bytes]  # The engine keys of the records that cannot be read.
    # The replica is catching up, and may also lack writes that it had synced.
    is_incomplete: bool = False
    hint_holders: tuple[int, ...] = ()  # The members that have announced hints for this owner.


class KeyScanQuery(Message, tag=225):
    """Member to member: requests the keys that the receiver stores in some ranges.

    The node that serves a ``KeysQuery`` sends this. The receiver handles it as background work, and
    responds with ``KeyScanResponse``.
    """

    request: int
    table_id: bytes
    prefix: bytes  # Only partition keys with this prefix are listed.
    ranges: list[tuple[bytes, bytes]]  # The start and exclusive end of each range, in ring order.
    limit: int  # The maximum number of keys in all ranges together.
    epoch: int  # The version (epoch) of the sender's topology.
    skips_sort_keys: bool = False  # As in ``KeysQuery``.
    # Scan the receiver's hints instead of its records, and return their keys as ``pending``.
    scans_hints: bool = False


class KeyScanResponse(Message, tag=226):
    """The response to ``KeyScanQuery``."""

    request: int
    ranges: list[ScannedRange]  # The results for the first ranges. The last one may end early.
    epoch: int  # The version (epoch) of the responder's topology.
    text: str = ""  # If nothing could be scanned, this is the reason.


# Tags 86 and 87 are retired, and must not be reused.
