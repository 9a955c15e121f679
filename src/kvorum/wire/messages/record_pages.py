"""Messages that read the records of a table in pages (``features/listing/record_pages.py``).

They are sent only to nodes that announce them in ``Welcome``. Positions are engine keys, as
in a listing of keys (``listing.py``), so a client can switch between the two at any position.
"""

from typing import Final

import msgspec

from kvorum.wire.messages.base import ClientAnswer, Message, ReadRequest
from kvorum.wire.messages.listing import KeyPair

# A partition key, a sort key, and the payload of a get response. The payload is empty if the client
# must read the record with a get.
RecordRow = tuple[bytes, bytes, bytes]
FULL_PAGE: Final = 1000  # The value of ``RecordPageAnswer.fill`` for a page that is just full.
# A page that is gathered from many owners is this many times as large, because each of them costs a
# round trip.
GATHERED_PAGES: Final = 4


class RecordPageQuery(ReadRequest, tag=210):
    """Client to node: requests the first records with a value in a range of the ring.

    The node should own the partition of ``start``. The response is ``RecordPageAnswer`` or
    ``ControlRefused``.
    """

    request: int
    table_id: bytes
    prefix: bytes  # Only records whose partition key has this prefix are returned.
    start: bytes  # The first position of the range.
    end: bytes  # The exclusive end of the range.
    with_sort_keys: bool  # Whether records that have a sort key are returned too.
    r: int  # The read quorum for each record, or 0 for the table's setting.
    # If not 0, the node may end the page at this ``RecordPageAnswer.fill``.
    wanted_fill: int = 0

    has_large_response = True


class RecordPageAnswer(ClientAnswer, tag=211):
    """The response to ``RecordPageQuery``, with one page of records in ring order."""

    request: int
    rows: list[RecordRow]
    # The position up to which the range has been read. If it equals the query's ``start``, the node
    # declines the page, and the client must list the keys instead.
    end: bytes
    # How much of the node's limit on the size and cost of a page was used, in thousandths.
    fill: int = 0


class PageCheckQuery(Message, tag=212):
    """Owner to owner: asks whether the receiver stores the same records as a page contains.

    The receiver handles this as background work, and responds with ``PageCheckResponse``.
    """

    request: int
    table_id: bytes
    start: bytes  # The first position of the page.
    end: bytes  # The exclusive end of the page.
    epoch: int  # The version (epoch) of the sender's topology.
    hashes: list[int]  # The hash of each record, as in a Merkle tree.
    prefix: bytes = b""  # As in ``RecordPageQuery``.
    with_sort_keys: bool = True  # As in ``RecordPageQuery``.


class PageCheckResponse(Message, tag=213):
    """The response to ``PageCheckQuery``."""

    request: int
    # The hashes for which the receiver has found no record, or None if it refuses the check, for
    # example because it is catching up.
    unmatched: list[int] | None
    # The keys for which the receiver has a value that the page lacks, or an unapplied Raft log
    # entry. This is None in a refusal.
    others: list[KeyPair] | None = None


class PagePartsQuery(Message, tag=770):
    """Member to member: requests the receiver's records in several ranges of the ring.

    The receiver handles this as background work, and responds with ``PagePartsResponse``.
    """

    request: int
    table_id: bytes
    epoch: int  # The version (epoch) of the sender's topology.
    prefix: bytes  # As in ``RecordPageQuery``.
    with_sort_keys: bool  # As in ``RecordPageQuery``.
    # The start and the exclusive end of each range, in ring order, and the encoded ids of the
    # owners that its rows name. If there are no ids, only keys and hashes are requested.
    parts: list[tuple[bytes, bytes, bytes]]
    bytes_max: int  # The receiver stops when its rows have reached this size.


class ScannedPart(msgspec.Struct, array_like=True, gc=False):
    """An owner's records with a value in one range of a ``PagePartsQuery``."""

    end: bytes  # The position up to which the range has been read.
    rows: list[RecordRow]
    hashes: list[int]  # The hash of each row's record, as in a Merkle tree.
    pending: list[KeyPair]  # The keys that have an unapplied Raft log entry.


class PagePartsResponse(Message, tag=771):
    """The response to ``PagePartsQuery``."""

    request: int
    # The first of the requested ranges. The list is empty if the receiver refuses the query, for
    # example because it is catching up.
    parts: list[ScannedPart]
    cost: int = 0  # The cost of the scan, in units of background work.
