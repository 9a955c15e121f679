"""Messages with which a backup reads a node's write-ahead log (WAL).

A reader polls the node with ``LogQuery`` for the current end of the log, and then fetches the
frames up to that end with ``FramesQuery``. The two are separate, so that a large backlog does not
make the poll slow. ``storage/wal_records.py`` decodes the frames.
"""

from enum import IntEnum
from typing import Final

import msgspec

from kvorum.base.durations import LONG_POLL_HEDGE
from kvorum.base.overrides import override
from kvorum.wire.messages import DiskMark
from kvorum.wire.messages.base import ClientAnswer, ReadRequest

READER_ID_BYTES_MAX: Final = 32
LEASE_SECONDS_MAX: Final = 86_400


class LogPosition(msgspec.Struct, frozen=True, array_like=True):
    """A place between two frames of one node's log. Only nodes create positions."""

    store_id: bytes  # The node's store id when the series began.
    # Identifies a stretch of the log that has everything that a backup needs.
    series: bytes
    # The start of the node that issued the position. It reveals a disk that was rolled back.
    start_count: int
    nonce: bytes
    entries: int  # The number of entries before this place.
    segment: int
    offset: int


class LogState(IntEnum):
    """Whether a node can supply its log from a position on, and otherwise why not."""

    UNBROKEN = 0
    # The node has crashed, or its disk was replaced or rolled back.
    STORE_CHANGED = 1
    # The log exceeded its size limit, the disk was nearly full, or the reader's lease had ended.
    DISCARDED = 2
    UNREADABLE = 3
    NO_LOG = 4  # The node keeps its data in memory only.


class LogRequest(ReadRequest):
    """Base class of the requests that read the write-ahead log."""

    has_large_response = True

    @property
    @override
    def hedge_delay_us(self) -> int:
        # The node waits for Raft or for the background budget. A repetition would only add load.
        return LONG_POLL_HEDGE.us


class LogQuery(LogRequest, tag=220):
    """Client to node: requests the end of the log, and asks the node to keep the log.

    The node responds with ``LogAnswer`` once it has applied the Raft entries that it has now.
    """

    request: int
    reader: bytes  # Distinguishes readers. A service keeps its id when it restarts.
    # How long the node keeps the log if no further query arrives. 0 releases the log now.
    lease_seconds: int
    after: LogPosition | None = None  # How far the reader has fetched the log.
    saved: LogPosition | None = None  # The reader will never need the log before this position.
    disk: DiskMark | None = None  # From an earlier response.
    # Asks the node to tell all readers that somebody is waiting for their next restore point.
    wants_save: bool = False


class LogAnswer(ClientAnswer, tag=221):
    """The response to ``LogQuery``."""

    request: int
    # The state of the log from ``after`` to ``end``. After a break, continue from ``end``.
    state: LogState
    end: LogPosition | None  # None if the node has no log, or if the query has released it.
    epoch: int  # The version of the node's topology.
    # The partitions in which the log may lack writes to atomic tables that this node has accepted,
    # for example because the partition has no leader.
    undrained: list[int] = []
    behind: list[int] = []  # The owned partitions in which the node is catching up.
    first_epoch: int = 0  # The version of the node's topology when the query arrived.
    # If the node has just joined: the start of its log, and the log's age when the query arrived.
    origin: LogPosition | None = None
    age_us: int = 0
    disk: DiskMark | None = None
    has_lost_disk: bool = False  # Whether the disk has less than ``LogQuery.disk``.
    wants_save: bool = False  # ``LogQuery.wants_save`` was set since this reader's last query.
    has_no_older_writes: dict[int, bool] = {}  # As in ``HashesAnswer``.
    restarted: list[int] = []  # As in ``HashesAnswer``.


class FramesQuery(LogRequest, tag=222):
    """Client to node: requests the frames between two positions, as background work."""

    request: int
    after: LogPosition
    until: LogPosition


class FramesAnswer(ClientAnswer, tag=223):
    """The response to ``FramesQuery``, with one page of whole frames."""

    request: int
    state: LogState
    next: LogPosition  # The start of the next page. After the last page, it equals ``until``.
    frames: bytes = b""
    salt: int = 0  # The seed of the frames' checksums.
