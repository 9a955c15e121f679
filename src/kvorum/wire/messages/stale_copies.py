"""Messages about stale copies: records that a node has set aside because they missed a reap round.

A client sends them to the node that keeps the copies. A copy is named by the engine key that its
record or hint had, and by the digest of the record: if more is set aside under the same key, the
digest changes. A field ``request`` numbers a question, and its answer repeats the number.
"""

from typing import Final

import msgspec

from kvorum.wire.messages import Message

ASIDE_PAGE_MAX: Final = 256  # copies on one page, or in one ``AsideDiscard``


class CopyAside(msgspec.Struct, array_like=True, gc=False):
    """One stale copy. It is never served, and never sent to a member."""

    key: bytes  # the engine key that it had; the first byte tells a hint from a record
    partition_key: bytes
    record: bytes  # encoded as in ``model/records/record.py``
    hint_for: list[int] = []  # owners that a hint was kept for; empty: it was the node's own record


class AsideQuery(Message, tag=90):
    """Client to node: asks for the stale copies from ``start`` on. Answered by ``AsideAnswer``."""

    request: int
    start: bytes  # an engine key; empty: from the beginning
    limit: int  # at most ``ASIDE_PAGE_MAX``; large copies can make the page shorter


class AsideAnswer(Message, tag=91):
    """Answers ``AsideQuery`` with one page. Only an empty page means the end."""

    request: int
    copies: list[CopyAside]


class AsideDiscard(Message, tag=92):
    """Client to node: deletes stale copies for good. Answered by ``AsideDiscarded``."""

    request: int
    copies: list[tuple[bytes, bytes]]  # key and digest of each; a copy with another digest stays


class AsideDiscarded(Message, tag=93):
    """Answers ``AsideDiscard``."""

    request: int
    count: int  # copies that were deleted


AsideQuestion = AsideQuery | AsideDiscard
StaleCopyMessage = AsideQuestion | AsideAnswer | AsideDiscarded
