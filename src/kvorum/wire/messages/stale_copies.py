"""Messages about stale copies: records that a node set aside because its replica was stale.

A replica is stale if it has missed a round of tombstone removal, so that it may contain deleted
values.

A client sends these requests to the node that stores the stale copies. A stale copy is identified
by the original engine key of its record or hint, together with the record's digest. The digest
changes if more data is set aside under the same key.
"""

from typing import Final

import msgspec

from kvorum.wire.messages.base import ChangeRequest, ClientAnswer, ReadRequest

# The maximum number of stale records on one page or in one ``AsideDiscard``.
ASIDE_PAGE_MAX: Final = 256


class CopyAside(msgspec.Struct, array_like=True, gc=False):
    """A record that was set aside because its replica was stale.

    It is never returned by a get and never replicated.
    """

    key: bytes  # The original engine key. Its first byte shows whether it was a hint or a record.
    partition_key: bytes
    record: bytes  # Encoded as described in ``model/records/record.py``.
    # The owners for which the hint was intended. Empty if it was the node's own record.
    hint_for: list[int] = []


class AsideQuery(ReadRequest, tag=90):
    """Client to node: lists the records that were set aside as stale, from ``start`` on.

    The response is ``AsideAnswer``.
    """

    request: int
    start: bytes  # An engine key, or empty to start at the beginning.
    limit: int  # At most ``ASIDE_PAGE_MAX``. The page may be shorter if the records are large.


class AsideAnswer(ClientAnswer, tag=91):
    """The response to ``AsideQuery``. The listing is complete only when a page is empty."""

    request: int
    copies: list[CopyAside]


class AsideDiscard(ChangeRequest, tag=92):
    """Client to node: permanently deletes records that were set aside as stale.

    The response is ``AsideDiscarded``.
    """

    request: int
    # The key and digest of each record to delete. A record whose digest has changed is not deleted.
    copies: list[tuple[bytes, bytes]]
    # Whether a partition's only owner may report the keys that it has lost as missing, once it has
    # no records set aside (``protocol/replicas/lost_leaves.py``).
    accepts_loss: bool = False

    is_repeatable = True


class AsideDiscarded(ClientAnswer, tag=93):
    """The response to ``AsideDiscard``."""

    request: int
    count: int  # The number of stale records that were deleted.


StaleCopyRequest = AsideQuery | AsideDiscard
