"""Messages about hints: their announcement, flow control for handoff, and queries before eviction.

They travel between members on control connections. The hinted records themselves are sent as puts,
in batches.
"""

from kvorum.wire.messages.base import Message


class HandoffOffer(Message, tag=60):
    """Tells an owner that the sender has hints for it. It is repeated about once a second.

    The response is ``HandoffCredit`` (``protocol/hints/handoff.py``).
    """

    entries: int  # The number of hints, or 0 if all have been delivered.
    bytes: int  # The total size of the hints.


class HandoffCredit(Message, tag=61):
    """The response to ``HandoffOffer``: how many hints the owner accepts in flight at once."""

    entries: int  # The maximum number of records, or 0 to pause the handoff.
    bytes: int  # The maximum total size of the records.


class HintNotice(Message, tag=900):
    """Tells a member for which owners the sender has hints (``protocol/hints/holders.py``)."""

    nonce: bytes  # Identifies the sender's process.
    version: int  # Counts the changes of ``owners`` in that process.
    owners: list[int]


class CoverageQuery(Message, tag=62):
    """Asks an owner whether it already has the versions in some hints, or newer versions.

    A node sends this query when it is running out of space for hints. The node is allowed to evict
    a hint if enough owners already have its version (``protocol/hints/eviction.py``). The response
    is ``CoverageResponse``.
    """

    number: int  # Chosen by the sender and repeated in the response.
    keys: list[bytes]  # The engine keys of the hinted records.
    metadata: list[bytes]  # For each key, the hinted record without its values.


class CoverageResponse(Message, tag=63):
    """The response to ``CoverageQuery``, sent once the owner has synced those records to disk."""

    number: int
    # One byte per key, which says whether the owner has the hinted version or a newer one: 0 for
    # no, 1 for yes but only in memory (on a node without a disk), and 2 for yes and on disk.
    states: bytes
