"""Messages with which an idle consumer waits for a write (``features/table_activity.py``).

A *stamp* is a number that changes whenever one node stores or removes a record of one table.
"""

from kvorum.wire.messages.base import ClientAnswer, LongPoll, Message


class ActivityQuery(LongPoll, tag=240):
    """Client to node: waits until a stamp differs from ``stamps``, for at most ``wait_ms``.

    The response is ``ActivityAnswer``.
    """

    request: int
    table_id: bytes
    stamps: list[tuple[int, int]]  # Member ids and their stamps, from the previous response.
    wait_ms: int  # 0 requests the current stamps of all members.


class ActivityAnswer(ClientAnswer, tag=241):
    """The response to ``ActivityQuery``."""

    request: int
    stamps: list[tuple[int, int]]
    # No stamp has changed, and enough members have responded to notice a write to a majority.
    is_quiet: bool
    # Whether the consumer should send its next request to the same node.
    keep_node: bool = False


class StampQuery(Message, tag=242):
    """Member to member: waits until the receiver's stamp differs. The response is ``Stamp``."""

    request: int
    table_id: bytes
    stamp: int
    wait_ms: int


class Stamp(Message, tag=243):
    """The response to ``StampQuery``."""

    request: int
    stamp: int
