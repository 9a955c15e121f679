"""The request for a read that includes every write in a given causal context."""

from kvorum.wire.messages.base import ReadRequest


class AfterQuery(ReadRequest, tag=160):
    """Client to node: reads a key like a get, but the result includes all writes in ``context``.

    It is sent only to nodes that announce it in ``Welcome``. The response is that of a get, or
    ``ControlRefused``.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    sort_key: bytes
    context: bytes  # The context from an earlier get or put of this key.
    r: int = 0  # The read quorum, or 0 for the table's setting.
    sloppy: int = 255  # Whether fallback nodes may replace owners, or 255 for the table's setting.
