"""Messages that copy the stored changes of a Raft log (``features/atomic/history_transfer.py``)."""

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
