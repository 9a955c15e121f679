"""Connects atomic tables to a node: the Raft groups, client requests and change feeds.

Start reading at ``raft/__init__.py``, which maps the Raft paper to the modules.

- **When a table is dropped,** its records are removed like those of any table. Its changes stay in
  the Raft logs for a day.
- **A restore** writes through the Raft logs. The record index of each key continues from its value
  in the backup, and change feed consumers are told that their position belongs to another history
  (``change_feed.py``).
- **A wrong wall clock** does not affect Raft, except that it determines the first index of a new
  log. Timeouts use the monotonic clock, and later indexes are consecutive.
"""

from collections.abc import Callable, Mapping

from kvorum.errors import Refused
from kvorum.features.atomic.change_feed_relay import FarProgram, Relay
from kvorum.features.atomic.raft.log_drain import LogDrain
from kvorum.features.atomic.requests import AtomicRequests
from kvorum.model.quorum import Resolution
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.feature import BatchHandler, Feature, MessageHandler, TableKind
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.wire.batch_client import LATER, OP_LOG, OTHER_EPOCH
from kvorum.wire.messages import ControlRefused, Message, StatusAnswer
from kvorum.wire.messages.changes import ChangesAnswer, ChangesQuery
from kvorum.wire.messages.raft import LogClaim, LogTerms, LogVote, LogWake


class AtomicTables(Feature):
    """The node feature that serves atomic tables."""

    __slots__ = ("_replica", "_ring", "feeds", "relay", "requests", "seats")

    def __init__(self, core: Core) -> None:
        self._replica = core.replica
        self._ring = core.ring
        self.requests = AtomicRequests(core)
        self.seats = self.requests.seats
        self.feeds = self.requests.feeds
        self.relay = Relay(core, self.seats.primary_region)
        if not (self.seats.primary_region.is_here or self.seats.primary_region.is_moving_here):
            # The node may have crashed after its region lost the primary role, but before it
            # dropped its logs.
            self.seats.on_primary_region_changed()

    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {ChangesQuery: RequestHandler(self._follow, readers)}

    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        take = self.seats.on_message
        return {
            LogClaim: take,
            LogVote: take,
            LogWake: take,
            LogTerms: take,
            ChangesQuery: self._read,
            ChangesAnswer: self._on_answer,
            ControlRefused: self.relay.on_refused,
        }

    def batch_handlers(self) -> Mapping[int, BatchHandler]:
        return {OP_LOG: self._on_rows}

    def kinds(self) -> Mapping[int, TableKind]:
        return {Resolution.ATOMIC: self.requests}

    def on_connected(self, member: int) -> None:
        self.seats.on_connected(member)

    def on_disconnected(self, member: int) -> None:
        self.seats.on_disconnected(member)

    def on_topology(self, changed: list[int]) -> None:
        if self.seats.primary_region.on_topology():
            self.seats.on_primary_region_changed()
        # While the primary region changes, a move within the other region also changes the
        # learners, so all affected partitions count.
        self.seats.on_topology(
            self._ring.affected if self.seats.primary_region.is_moving else changed
        )

    def on_partition_left(self, partition: int) -> None:
        self.seats.drop(partition)

    def on_data_lost(self, partitions: list[int] | None) -> None:
        self.seats.on_data_lost(partitions)

    def is_ready(self, partition: int) -> bool:
        return self.seats.is_ready(partition)

    def drain_writes(self) -> Callable[[], bool]:
        return LogDrain(self.seats).is_done

    def on_sweep(self) -> bool:
        return self.requests.sweep()

    def on_probe_interval(self) -> None:
        self.seats.check_logs()

    def on_stop(self) -> None:
        self.feeds.end()
        self.relay.end()

    @property
    def has_pending_requests(self) -> bool:
        return self.requests.in_flight > 0

    def describe(self, status: StatusAnswer) -> None:
        status.partitions_led = len(self.seats.leaders)
        status.logs_behind = self.seats.logs_behind

    def _follow(self, client: ClientPort, query: ChangesQuery) -> None:
        """Handle a consumer's change feed request."""
        follow = self.feeds.on_query if self.seats.primary_region.is_here else self.relay.on_query
        follow(client, query)

    def _read(self, member: int, query: ChangesQuery) -> ChangesAnswer | None:
        """Handle a change feed request from another node.

        A request without a wait time comes from a node in the primary region that polls this node's
        logs. A request with a wait time was relayed from another region.
        """
        if not query.wait_ms:
            return self.feeds.read(query.request, query.table_id, query.position)
        program = FarProgram(self.seats.env, member)
        try:
            self.feeds.on_query(program, query)
        except Refused as error:
            program.refuse(query.request, error)
        return None

    def _on_answer(self, member: int, answer: ChangesAnswer) -> None:
        self.feeds.on_answer(member, answer)
        self.relay.on_answer(member, answer)

    def _on_rows(self, partition: int, epoch: int, body: bytes) -> tuple[int, bytes]:
        """Check the epoch of an AppendEntries request, and pass it to its Raft group."""
        oldest = self.seats.primary_region.oldest_epoch(partition)
        if oldest > epoch:
            return OTHER_EPOCH, oldest.to_bytes(4, "little")
        if epoch > self.seats.epoch_of(partition):
            self._replica.saw_newer_topology = True
            return LATER, b""
        status = self.seats.on_append_entries(partition, epoch, body)
        return status, self.seats.response_payload
