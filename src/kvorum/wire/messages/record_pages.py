"""Messages that read the records of a table in pages (``features/listing/record_pages.py``).

They are sent only to nodes that announce them in ``Welcome``. Positions are engine keys, as
in a listing of keys (``listing.py``), so a client can switch between the two at any position.
"""

from typing import Final

from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import KeyPair

# A partition key, a sort key, and the payload of a get response. The payload is empty if the client
# must read the record with a get.
RecordRow = tuple[bytes, bytes, bytes]
FULL_PAGE: Final = 1000  # The value of ``RecordPageAnswer.fill`` for a page that is just full.


class RecordPageQuery(Message, tag=210):
    """Client to node: requests the first records with a value in a range of the ring.

    The node must own the partition of ``start``. The response is ``RecordPageAnswer`` or
    ``ControlRefused``.
    """

    request: int
    table_id: bytes
    prefix: bytes  # Only records whose partition key has this prefix are returned.
    start: bytes  # The first position of the range.
    end: bytes  # The exclusive end of the range.
    with_sort_keys: bool  # Whether records that have a sort key are returned too.
    r: int  # The read quorum for each record, or 0 for the table's setting.


class RecordPageAnswer(Message, tag=211):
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
