"""The interface between the core protocol and optional features.

The core protocol is Dynamo as in the paper, and runs without any feature. ``Node`` receives a list
of features (``features/registry.py``) and notifies them of each event in that order. The methods of
``Feature`` are therefore a checklist of everything that a new feature must consider. Their defaults
suit a feature without state.

Two events have no notification. A **restore** is invisible to nodes, because a client writes the
records, and so is a **change of the wall clock**. Each feature's docstring says how these affect
it.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Final

from mypy_extensions import mypyc_attr

from kvorum.base.overrides import override
from kvorum.errors import BAD_REQUEST
from kvorum.model.tables import TableSettings
from kvorum.model.wrong_leaf import WrongLeaf
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.request_handlers import RequestHandler
from kvorum.storage.prefetch import Wait
from kvorum.wire.client_frames import (
    REQUEST_NUMBER_OFFSET,
    PutRequest,
    refused_frame,
    unpack_request_number,
)
from kvorum.wire.messages import Message, StatusAnswer

UNSUPPORTED_KIND: Final = (
    "this node does not support this kind of table; upgrade it to the release that the other "
    "nodes run"
)
MessageHandler = Callable[[int, Any], Message | None]
# Handles one operation in a batch from another member. It receives the partition, the sender's
# topology epoch and the operation's body, and returns a status and a payload.
BatchHandler = Callable[[int, int, bytes], tuple[int, bytes]]


@mypyc_attr(allow_interpreted_subclasses=True)
class Feature:
    """An optional feature of a node."""

    __slots__ = ()

    # Message handlers.

    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        """Return this feature's handlers for the control requests of clients."""
        return {}

    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        """Return this feature's handlers for the control messages of other members."""
        return {}

    def batch_handlers(self) -> Mapping[int, BatchHandler]:
        """Return this feature's handlers for batch operations, by operation code."""
        return {}

    def kinds(self) -> "Mapping[int, TableKind]":
        """Return the kinds of tables that this feature serves, by conflict resolution mode."""
        return {}

    def on_message_handled(self) -> None:
        """Called after this node has handled a control message from another member.

        A feature can use this call to resume work that was waiting for such a message.
        """

    # Connection events.

    def on_connected(self, member: int) -> None:
        """Called when this node's control connection to a member has been established."""

    def on_accepted(self, member: int) -> None:
        """Called when a member's control connection to this node has been established.

        This precedes the messages that the member sends in its ``on_connected``. They can arrive
        before or after this node's own ``on_connected``, which concerns another connection.
        """

    def on_disconnected(self, member: int) -> None:
        """Called when the data connection to a member has been closed."""

    # Table events.

    def on_table(self, settings: TableSettings) -> None:
        """Called after this node has learned that a table was created, changed or dropped."""

    # Replica events.

    def on_topology(self, changed: list[int]) -> None:
        """Called after a new topology has been applied. ``changed`` lists the
        affected partitions.
        """

    def on_partition_left(self, partition: int) -> None:
        """Called when this node no longer stores a partition, to discard that partition's state."""

    def on_data_lost(self, partitions: list[int] | None) -> None:
        """Called when replicas may have lost acknowledged writes. None means all partitions."""

    def on_damaged_start(self) -> None:
        """Called before a node runs on damaged files, to discard state that cannot be read."""

    def on_wrong_records(self, partition: int, leaf: WrongLeaf) -> None:
        """Called at the start if earlier processes may have misread the records of a leaf."""

    def is_ready(self, partition: int) -> bool:
        """Return whether this node has received all of this feature's state for a partition.

        Rebalancing checks this on a partition's future owners, and on the owners in a region that
        is about to become the primary.
        """
        return True

    def is_handed_over(self, partition: int) -> bool:
        """Return whether a partition's owners have all the state that this feature keeps here.

        Rebalancing polls this on a former owner, which keeps the partition until then.
        """
        return True

    def drain_writes(self) -> Callable[[], list[int]]:
        """Start turning acknowledged writes that only this feature holds into stored records.

        An example is a Raft entry that is committed but not applied yet. Returns a function that is
        polled a few times a second, and that returns the partitions which still have such writes.
        """
        return _no_partitions

    def hasten_drain(self, overdue: list[int]) -> None:
        """Do now what ``drain_writes``, on this or another node, otherwise has to wait for.

        ``overdue`` lists the partitions for which this node has already waited.
        """

    # Periodic events.

    def on_sweep(self) -> bool:
        """Called every few milliseconds to check for timeouts.

        Return whether requests are in flight.
        """
        return False

    @property
    def needs_sweep(self) -> bool:
        """Whether ``on_sweep`` has anything to check. If not, the next sweep may be canceled."""
        return self.has_pending_requests

    def on_probe_interval(self) -> None:
        """Called once per probe interval, for periodic maintenance."""

    # Shutdown and status.

    @property
    def has_pending_requests(self) -> bool:
        """Whether there are client requests that a clean shutdown should wait for."""
        return False

    def on_stop(self) -> None:
        """Called when shutdown begins. From now on, refuse requests that wait for an event."""

    def describe(self, status: StatusAnswer) -> None:
        """Add this feature's statistics to the node's status."""


def _no_partitions() -> list[int]:
    return []


class PendingWrites:
    """The writes of a table that this node has accepted, but that are not in its store yet."""

    __slots__ = ("records", "unknown")

    def __init__(self, records: dict[bytes, bytes], unknown: set[int]) -> None:
        # The stored records of the pending writes, by engine key. They may never be committed.
        self.records = records
        # The partitions in which this node may have lost pending writes.
        self.unknown = unknown


class TableKind(ABC):
    """Handles the requests and records of a special kind of table, such as atomic tables."""

    @abstractmethod
    def on_request(
        self, client: ClientChannel, payload: bytes, put: PutRequest | None = None
    ) -> None:
        """Handle a get or a put from a client or from a forwarding node."""

    def reads_locally(self, key: bytes) -> bool:
        """Return whether a request for a key will probably read this node's record."""
        return False

    def prefetch_scan(self, payload: bytes, wait: Wait) -> None:
        """Prefetch the records for a get with the flag ``LEADER_SCAN``."""

    def prefetch_entries(self, partition: int, body: bytes, wait: Wait) -> None:
        """Prefetch the log and the records that an ``OP_APPEND_ENTRIES`` reads."""

    def repair(self, key: bytes) -> None:
        """Called when a record in this kind of table is damaged and must be rewritten."""

    def pending_writes(self, table_id: bytes, first: int, end: int) -> PendingWrites | None:
        """Return a table's pending writes in the partitions from ``first`` to before ``end``.

        Return None if that takes more than one step of background work, to be called again.
        """
        return PendingWrites({}, set())

    def due_at(self, table: TableSettings, stored: bytes, wall: int) -> tuple[int, int] | None:
        """Return the queue of the due index and the time for a record's next work, if any."""
        return None

    def schedule_checks(self, key: bytes, held: bytes | None, stored: bytes) -> None:
        """Update the rows that ``due_at`` does not describe, when a record replaces ``held``."""

    def is_deleted(self, record: bytes) -> bool:
        """Return whether a record is a tombstone that can be removed regardless of its age.

        This applies to kinds of tables in which a record's clock field is not a timestamp.
        """
        return False

    def may_reap(self, key: bytes, record: bytes) -> bool:
        """Return whether a deleted or expired record may be removed from the store."""
        return True

    def reap_time(self, key: bytes, record: bytes, wall: int, is_new: bool) -> int:
        """Return the wall time at which ``may_reap`` is expected to become true, or else 0.

        The tombstone is not read again before then. ``is_new`` says that it has just been stored.
        """
        return 0

    def latest_reap_time(self, wall: int) -> int:
        """Return a time that no result of ``reap_time`` up to the time ``wall`` exceeds."""
        return 0


class UnsupportedKind(TableKind):
    """Stands in for a kind of table that this node does not support, such as a newer kind."""

    @override
    def on_request(
        self, client: ClientChannel, payload: bytes, put: PutRequest | None = None
    ) -> None:
        number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
        client.send(refused_frame(number, BAD_REQUEST, UNSUPPORTED_KIND))

    @override
    def repair(self, key: bytes) -> None:
        """Do nothing. The members that serve the table will repair the record."""

    @override
    def may_reap(self, key: bytes, record: bytes) -> bool:
        return False
