"""Messages that show what each replica has stored for a key, without read repair."""

from typing import Final

from kvorum.wire.messages.base import ClientAnswer, Message, ReadRequest

# The maximum number of keys in one ``LocalQuery``.
LOCAL_KEYS_MAX: Final = 1_000


class LocalRead(Message, tag=14):
    """Member to member: requests the receiver's local record of a key.

    A node sends this to serve an ``ExplainQuery``. The response is ``LocalRecord``.
    """

    request: int
    engine_key: bytes


class LocalRecord(Message, tag=15):
    """One node's local record of a key, read without read repair.

    This is the response to ``LocalRead``, and is also part of ``ExplainAnswer`` and
    ``LocalAnswer``.
    """

    request: int
    member: int  # The member id of the node that stores the record.
    record: bytes | None  # None if there is no record or it cannot be read.
    quarantined: bool = False  # A record exists, but it is damaged.
    on_disk: bool = False  # All of the node's writes have been synced to disk.
    # The dot (write id) of the last version that this store created for the key, or empty if there
    # is none.
    own_dot: bytes = b""
    text: str = ""  # The reason why the member did not respond, if it did not.
    # The record in the node's hint for the key, or None if there is no readable hint.
    hint: bytes | None = None
    hint_for: list[int] = []  # The owners to which the hint has yet to be delivered.
    hint_age: int = 0  # The age of the hint in microseconds.
    volatile: bool = False  # The node keeps its data only in memory.


class ExplainQuery(ReadRequest, tag=31):
    """Client to node: requests each replica's record of a key.

    The response is ``ExplainAnswer``, and is sent within a second.
    """

    request: int
    table_id: bytes
    partition_key: bytes
    sort_key: bytes


class ExplainAnswer(ClientAnswer, tag=32):
    """The response to ``ExplainQuery``."""

    request: int
    position: bytes  # The key's position on the ring (16 bytes).
    partition: int  # The partition to which the key belongs.
    epoch: int  # The epoch in which the partition's assignment last changed.
    owners: list[int]  # Member ids, in the order of the preference list.
    replicas: list[LocalRecord]  # One item for each owner, in the same order.
    fallbacks: list[LocalRecord] = []  # One item for each fallback node in the preference list.
    resolution: int = 0  # The table's conflict resolution mode.


class LocalQuery(ReadRequest, tag=88):
    """Client to node: requests the node's local records of some keys.

    The response is ``LocalAnswer``.
    """

    request: int
    table_id: bytes
    keys: list[tuple[bytes, bytes]]  # Up to ``LOCAL_KEYS_MAX`` pairs of partition key and sort key.


class LocalAnswer(ClientAnswer, tag=89):
    """The response to ``LocalQuery``. The records are read without read repair."""

    request: int
    copies: list[LocalRecord]  # In the order of the requested keys.
