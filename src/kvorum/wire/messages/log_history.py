"""Messages that copy the stored changes and the put ids of a Raft log.

See ``history_transfer.py`` and ``put_id_transfer.py`` in ``features/atomic/``.
"""

import msgspec

from kvorum.wire.messages import Message


class HistoryExtent(msgspec.Struct, array_like=True):
    """How far back a replica has the changes of each table in one log."""

    # By table id, the log index after which no change is missing, and a time that no missing change
    # exceeds. The empty id stands for all tables that are not listed.
    horizons: dict[bytes, tuple[int, int]]
    # The tables whose older changes the replica does not want, because it would discard them.
    trimmed: list[bytes]
    is_from_start: bool  # Whether the log begins at the horizon of the unlisted tables.


class HistoryQuery(Message, tag=390):
    """Asks a replica for the changes just before those that the sender has."""

    query_id: int
    partition: int
    extent: HistoryExtent


class HistoryResponse(Message, tag=391):
    """The response to ``HistoryQuery``."""

    query_id: int
    # The receiver's extent once it has stored the entries. It is unchanged if the sender has
    # nothing older, and None if the query must be repeated later.
    extent: HistoryExtent | None
    entries: list[tuple[bytes, int, bytes]]  # The table id, log index and entry, newest first.
    is_complete: bool  # Whether the sender has all changes that must still be kept.


class HistoryOffer(Message, tag=392):
    """Asks an owner whether it still needs the log of the sender, which is a former owner."""

    query_id: int
    partition: int


class HistoryOfferResponse(Message, tag=393):
    """The response to ``HistoryOffer``, which is sent once the copied changes are on disk."""

    query_id: int
    is_needed: bool


class SavedIdsQuery(Message, tag=394):
    """Asks a Raft leader for the next batch of the put ids that it keeps apart from its log."""

    query_id: int
    partition: int
    up_to: int  # The sender lacks the ids of the entries up to this index.
    after: int  # The ``last_index`` of the previous response, or 0.


class SavedIdsResponse(Message, tag=395):
    """The response to ``SavedIdsQuery``."""

    query_id: int
    # The batch, encoded as in ``features/atomic/raft/saved_put_ids.py``. It is empty if no batch is
    # left, and None if the query must be repeated later.
    ids: bytes | None
    last_index: int  # The highest log index in the batch.
    has_gap: bool  # If no batch is left: whether the sender may lack some ids itself.


class EntryQuery(Message, tag=396):
    """Asks an owner for a committed entry, from which the response to a retry can be rebuilt."""

    query_id: int
    partition: int
    table_id: bytes
    index: int


class EntryResponse(Message, tag=397):
    """The response to ``EntryQuery``."""

    query_id: int
    entry: bytes  # Empty if the sender does not have the entry.
