"""Read-your-writes: a get whose result includes a write that the reader knows about.

A get with a small ``r`` can briefly miss a write that another node has acknowledged. To prevent
that, the reader passes the causal context that the writer received (``after=``). The node performs
an ordinary quorum read, and responds if the merged record covers that context. Otherwise the read
continues in *rounds*. Each round queries all nodes that may have the write, and waits for
unavailable members. The read is refused after ``request_timeout_ms``.

The write may be permanently gone: it was a delete whose tombstone has been reaped, its actor was
retired, or all disks that stored it were lost. Waiting for it would be pointless. The write is
considered gone if, in two consecutive rounds, all nodes that take part in reaping
(``features/tombstones/reap_rounds.py``) respond and none has seen it. One round is not enough,
because a fallback node may hand the write off to an owner that has already responded.

A context is bound to its key and its table's id, so a context from a dropped table or from another
cluster is refused. Restored records keep their dots. Clocks matter only in last-write-wins tables,
as for all reads of such tables: of two writes in the same microsecond, either one satisfies the
read.
"""

from collections.abc import Mapping
from typing import Final

from kvorum.base.backoff import doubled_pause_us
from kvorum.base.overrides import override
from kvorum.errors import TOO_MANY_IN_FLIGHT, BadContext, Overloaded, QuorumNotMet, error_of
from kvorum.model.records.causal_context import ContextInvalid, check_context, has_seen
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, begin_request, refused
from kvorum.protocol.feature import Feature
from kvorum.protocol.internal_errors import contain, failure_frame
from kvorum.protocol.request_handlers import RequestHandler, readers
from kvorum.protocol.requests.get import GetCoordinator
from kvorum.protocol.requests.quorum_read import LocalState
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.protocol.requests.validation import bad_get
from kvorum.wire.batch_client import (
    OVERDUE,
    STALE_GENERATION,
    USE_LARGE_CONNECTION,
    Link,
    ReplyHandler,
)
from kvorum.wire.client_frames import get_frame
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Message
from kvorum.wire.messages.read_your_writes import AfterQuery

# The read is repeated in rounds until it finds the client's write. The interval between two rounds
# starts at this value, and doubles up to ``ROUND_INTERVAL_MAX_US``.
ROUND_INTERVAL_MIN_US: Final = 25_000
ROUND_INTERVAL_MAX_US: Final = 400_000
# Maximum number of characters of a key that are shown in an error message.
KEY_SHOWN_MAX: Final = 100


class RemoteReplicaRead(ReplyHandler):
    """Queries all nodes in other regions for the write that the client must see."""

    __slots__ = ("awaited", "get", "missing")

    def __init__(self, get: "ReadYourWritesGet") -> None:
        self.wants_disk = False
        self.get = get
        self.awaited: dict[int, None] = {}  # Members whose responses are still expected.
        # Members whose response was missing or unusable. Any of them might have the client's write.
        self.missing: dict[int, None] = {}

    def send_to_all(self, members: list[int]) -> None:
        """Send the read to all of the given members that are reachable."""
        for member in members:
            link = self.get.env.link_to(member)
            if link is not None and self._send_to(link):
                self.awaited[member] = None
            else:
                self.missing[member] = None

    def _send_to(self, link: Link) -> bool:
        """Send the read to a member, and return whether it was sent.

        If the member is not connected, start connecting, so that the next attempt can reach it.
        """
        if link.state >= OVERDUE:
            return self.get.send_remote_read(link, self.get.core.ring.epoch, self)
        if link.is_reachable:
            link.request_connection()
        return False

    @override
    def on_ok(self, peer: int) -> None:
        self._on_member_done(peer, True)

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self._on_member_done(peer, self._merge(peer, generation, record))

    @override
    def on_catching_up(self, peer: int, generation: int, record: bytes) -> None:
        self._merge(peer, generation, record)
        self._on_member_done(peer, False)

    def _merge(self, peer: int, generation: int, record: bytes) -> bool:
        """Merge a peer's record and return True, or return False if it cannot be used.

        A record from a region that has been declared lost is not used.
        """
        return self.get.core.ring.is_remote(peer) and self.get.merge_remote_response(
            generation, record
        )

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == USE_LARGE_CONNECTION and self._send_to(self.get.env.large_links[peer]):
            return
        if status == STALE_GENERATION and self.get.remote_read is self:
            # The peer may have removed tombstones since this read began, so the records read so far
            # may be outdated. Start the read again.
            self.get.on_refusal(peer, status, payload)
        else:
            self._on_member_done(peer, False)

    @override
    def on_lost(self, peer: int) -> None:
        self._on_member_done(peer, False)

    @override
    def on_unresponsive(self, peer: int) -> None:
        self._on_member_done(peer, False)

    def _on_member_done(self, peer: int, is_conclusive: bool) -> None:
        self.awaited.pop(peer, None)
        if not is_conclusive:
            self.missing[peer] = None
        if self.get.remote_read is self:
            self.get.on_remote_response()


class ReadYourWritesGet(GetCoordinator):
    """One attempt (round) of a get whose result must include the write in ``context``."""

    __slots__ = (
        "began_at",
        "context",
        "is_between_rounds",
        "is_confirming_round",
        "next_round_at",
        "remote_read",
        "round_number",
    )

    def __init__(
        self,
        core: Core,
        client: ClientChannel,
        request: int,
        table: RequestSettings,
        key: bytes,
        partition_key: bytes,
        replicas: ReplicaSet,
        context: bytes,
    ) -> None:
        super().__init__(core, client, request, table, key, partition_key, replicas)
        self.context = context
        # The time at which the first attempt (round) of this get began.
        self.began_at = self.started_at
        self.round_number = 0
        # The earliest time at which the get may be attempted again.
        self.next_round_at = self.started_at + ROUND_INTERVAL_MIN_US
        # Whether this attempt has ended without finding the client's write. A timer then starts the
        # next attempt.
        self.is_between_rounds = False
        # The queries to the nodes in other regions, or None until they have been sent.
        self.remote_read: RemoteReplicaRead | None = None
        # Whether all nodes responded to the previous attempt and none had the client's write. If
        # this attempt has the same result, the write is considered permanently gone.
        self.is_confirming_round = False

    @override
    def create_successor(self, replicas: ReplicaSet) -> GetCoordinator:
        successor = ReadYourWritesGet(
            self.core,
            self.client,
            self.request,
            self.table,
            self.key,
            self.partition_key,
            replicas,
            self.context,
        )
        successor.began_at = self.began_at
        successor.round_number = self.round_number + 1
        successor.next_round_at = self.env.now + doubled_pause_us(
            ROUND_INTERVAL_MIN_US, ROUND_INTERVAL_MAX_US, successor.round_number
        )
        return successor

    @override
    def on_quorum(self) -> None:
        """Respond if the result includes the client's write, and otherwise query more nodes."""
        if self.answered:
            return
        try:
            if has_seen(self.merged, self.context):
                self._finish()
            else:
                self._query_more_nodes()
        except Exception as error:
            self._on_internal_error(error)

    def _on_internal_error(self, error: Exception) -> None:
        """End the get after an unexpected exception."""
        text = contain(self.core, "a get with 'after'", error)
        if not self.answered:
            self.send_refusal(text, failure_frame(self.request, text, False))

    def _finish(self) -> None:
        # With a strict quorum, the response must not list fallback nodes as part of the quorum,
        # even if one of them supplied the client's write.
        if not self.sloppy:
            self.counted &= ~self.replicas.substitute_mask
        self.started_at = self.began_at
        super().on_quorum()

    @override
    def check_quorum(self) -> None:
        """Keep searching for the client's write if a node fails after the quorum was reached."""
        if self.is_quorum(self.counted):
            self.on_quorum()
        elif not self.answered:
            super().check_quorum()

    def _query_more_nodes(self) -> None:
        """Query all remaining nodes that may have the client's write, then end this attempt."""
        # Clear the list, because all remaining owners are queried at once below.
        self.unqueried_owners = []
        for replicas in (self.replicas.other_owners, self.replicas.substitutes):
            for replica in replicas:
                if not self.queried & replica.bit:
                    self.queried |= replica.bit
                    if replica.link.state < OVERDUE or not self.send_read(replica.link):
                        self.failed |= replica.bit
            if self._expects_local_response:
                return
        ring = self.core.ring
        if ring.remote_entries and self.remote_read is None:
            local_members, partition = self.replicas.bits, ring.partition_of_engine_key(self.key)
            self.remote_read = RemoteReplicaRead(self)
            self.remote_read.send_to_all(
                [member for member in ring.all_holders(partition) if member not in local_members]
            )
        if self.remote_read is None or not self.remote_read.awaited:
            self._end_round()

    @property
    def _expects_local_response(self) -> bool:
        """Whether a response from a node in this region is still expected."""
        return self.queried & ~(self.counted | self.catching_up | self.failed) != 0

    def merge_remote_response(self, generation: int, record: bytes) -> bool:
        """Merge a record from another region. Return False if it is malformed or outdated."""
        return self.merge_remote(generation, record) if record else generation == self.generation

    def on_remote_response(self) -> None:
        """Continue the read after a node in another region has responded or failed."""
        if not self.answered:
            self.on_quorum()

    @override
    def on_stale_generation(self, stale: bytes) -> None:
        self.remote_read = None
        super().on_stale_generation(stale)

    def _end_round(self) -> None:
        """End an attempt that has not found the client's write.

        Respond if the write is permanently gone. Otherwise wait for unavailable members, or for the
        next attempt.
        """
        if self.is_between_rounds:
            # This attempt of the get has already ended, and the late response does not contain the
            # client's write.
            return
        now = self.env.now
        is_complete = self._is_complete
        if is_complete and self.is_confirming_round:
            self._finish()
        elif now >= self._deadline:
            self.expire()
        elif is_complete or self.has_waited or not self.wait_for_unreachable(1):
            self.is_between_rounds = True
            self.is_confirming_round = is_complete
            at = now + 1 if is_complete else max(self.next_round_at, now + 1)
            self.core.timers.at(min(at, self._deadline), self._start_next_round)

    @property
    def _deadline(self) -> int:
        return self.began_at + self.core.requests.timeout_us

    @property
    def _is_complete(self) -> bool:
        """Whether every node that may have the client's write has sent a usable response."""
        ring = self.core.ring
        if self._unconfirmed_mask or (self.remote_read is not None and self.remote_read.missing):
            return False
        return ring.is_settled_everywhere(ring.partition_of_engine_key(self.key))

    @property
    def _unconfirmed_mask(self) -> int:
        """Bit mask of the members that may have the client's write but gave no usable response."""
        replicas = self.replicas
        confirmed = self.counted
        if self.local_state is not LocalState.UNUSABLE:
            confirmed |= replicas.my_bit & ~self.catching_up
        return (replicas.write_mask | replicas.fallback_mask) & ~confirmed

    def _start_next_round(self) -> None:
        """Start the next attempt of the get, unless the get has finished."""
        if self.answered:
            return
        if self.env.now >= self._deadline or self.client.closed:
            self.expire()
            return
        is_confirming_round = self.is_confirming_round
        successor = self.replace(self.replicas)
        assert isinstance(successor, ReadYourWritesGet)
        successor.is_confirming_round = is_confirming_round
        # Set the new attempt's start time to now. The attempt is appended to the queue of open
        # requests, and that queue must stay sorted by start time.
        successor.started_at = self.env.now
        try:
            self.core.requests.begin_get(successor)
        except Exception as error:
            successor._on_internal_error(error)

    @override
    def expire(self) -> None:
        """End the read because it has timed out."""
        if self.has_r_responses:
            unconfirmed, members = self._unconfirmed_mask, self.core.ring.topology.members
            bits, remote_missing = (
                self.replicas.bits,
                self.remote_read.missing if self.remote_read is not None else {},
            )
            names = [
                member.name
                for member in members
                if bits.get(member.id, 0) & unconfirmed or member.id in remote_missing
            ]
            text = (
                "none of the responding nodes has seen the write given as 'after'; "
                f"{' or '.join(names) or 'another node'} may have it. Retry, or read without "
                "'after'"
            )
            # Send the error in the format for control requests. If it were sent in the format for
            # gets, the client would wrongly conclude that this node cannot reach enough other
            # nodes.
            self.send_refusal(text, refused(self.request, QuorumNotMet(text)))
        else:
            super().expire()

    @override
    def repair_local(self, key: bytes, record: bytes) -> None:
        if self.replicas.my_bit:  # Run read repair only if this node stores the key itself.
            super().repair_local(key, record)


class ReadYourWrites(Feature):
    """The node feature that serves gets with ``after=``. The node need not own the key."""

    __slots__ = ("_core",)

    def __init__(self, core: Core) -> None:
        self._core = core

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {AfterQuery: RequestHandler(self.on_query, readers, is_counted=True)}

    @override
    def on_stop(self) -> None:
        for request in list(self._core.requests.open):
            if (
                isinstance(request, ReadYourWritesGet)
                and request.is_between_rounds
                and not request.answered
            ):
                request.expire()

    def on_query(self, client: ClientChannel, query: AfterQuery) -> None:
        """Start a read. Raises ``Refused``."""
        core = self._core
        requests, config = core.requests, core.config
        settings = core.tables.live(query.table_id)
        partition_key, sort_key = query.partition_key, query.sort_key
        if (
            not 0 < len(partition_key) <= config.partition_key_bytes_max
            or len(sort_key) > config.sort_key_bytes_max
            or not 0 <= query.r <= core.ring.n
        ):
            refusal = bad_get(config, core.ring.n, len(partition_key), len(sort_key), query.r)
            raise error_of(*refusal)
        key = requests.locator.engine_key(query.table_id, partition_key, sort_key)
        try:
            check_context(key, query.context)
        except ContextInvalid as error:
            shown = partition_key.decode("utf-8", "backslashreplace")[:KEY_SHOWN_MAX]
            if sort_key:
                shown += "/" + sort_key.decode("utf-8", "backslashreplace")[:KEY_SHOWN_MAX]
            text = f"{error}; the request was for key {shown!r} of table {settings.name}"
            raise BadContext(text) from None
        table = requests.plain_tables.get(query.table_id)
        if table is None:  # The table is atomic, so an ordinary get sees every acknowledged write.
            frame = get_frame(
                query.request, 0, query.table_id, partition_key, sort_key, query.r, query.sloppy
            )
            core.kinds[settings.resolution].on_request(client, frame[LENGTH_BYTES:])
            return
        core.env.counters.gets += 1
        if requests.is_full(client):
            raise Overloaded(TOO_MANY_IN_FLIGHT)
        begin_request(client)
        get = ReadYourWritesGet(
            core,
            client,
            query.request,
            table,
            key,
            partition_key,
            self._replicas(key),
            query.context,
        )
        get.set_quorum(query.r, query.sloppy)
        requests.begin_get(get)
        core.schedule_sweep()

    def _replicas(self, key: bytes) -> ReplicaSet:
        """Return the key's replica set. On a fallback node, the local hint counts as a replica."""
        core = self._core
        replicas = core.requests.replica_sets.of(key)
        partition = core.ring.partition_of_engine_key(key)
        if replicas.fallback_view is not None and core.partitions.current[partition] >= 0:
            return replicas.fallback_view
        return replicas
