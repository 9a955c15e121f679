"""The question for a key by which a client wants to see at least what a context has seen."""

from kvorum.wire.messages import Message


class AfterQuery(Message, tag=160):
    """Client to node: asks for a key as a get does, but for no answer that misses a known write.

    Sent only to nodes whose ``Welcome`` has ``after`` set. Answered as a get, or by
    ``ControlRefused``.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    sort_key: bytes
    context: bytes  # of a get or put of this key
    r: int = 0  # replicas that must answer; 0: the table's setting
    sloppy: int = 255  # whether fallbacks may replace owners; 255: the table's setting
