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

from kvorum.errors import BadContext, Overloaded, QuorumNotMet, error_of
from kvorum.model.binary import count_bits
from kvorum.model.quorum import RequestSettings
from kvorum.model.records.causal_context import ContextInvalid, check_context, has_seen
from kvorum.model.records.merge import merge
from kvorum.model.records.record import RecordInvalid, check_layout
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientPort, refused
from kvorum.protocol.feature import Feature
from kvorum.protocol.request_handlers import Question, readers
from kvorum.protocol.requests.get import EMPTY, GetCoordinator
from kvorum.protocol.requests.replica_set import ReplicaSet
from kvorum.protocol.requests.validation import FULL, bad_get
from kvorum.wire.batch_client import ELSEWHERE, STALE_GENERATION, Link, ReplyHandler
from kvorum.wire.client_frames import get_frame
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import Message
from kvorum.wire.messages.read_your_writes import AfterQuery

# The interval between the starts of two rounds doubles from the minimum to the maximum.
PAUSE_LEAST: Final = 25_000
PAUSE_MOST: Final = 400_000
SHOWN_MAX: Final = 100  # Maximum number of characters of a key that are shown in an error message.


class FarHolders(ReplyHandler):
    """One round's reads from all nodes in other regions that may have the write."""

    __slots__ = ("awaited", "get", "missing")

    def __init__(self, get: "GetAfter") -> None:
        self.wants_disk = False
        self.get = get
        self.awaited: dict[int, None] = {}  # Members whose responses are still expected.
        self.missing: dict[int, None] = {}  # Members that failed to give a conclusive response.

    def ask_all(self, members: list[int]) -> None:
        """Send the read to all of the given members that are reachable."""
        for member in members:
            link = self.get.env.link_to(member)
            if link is not None and self._ask_holder(link):
                self.awaited[member] = None
            else:
                self.missing[member] = None

    def _ask_holder(self, link: Link) -> bool:
        """Send the read to a member, or start connecting to it for the next round.

        Return whether the read was sent.
        """
        if link.alive:
            return self.get.ask_far(link, self.get.core.ring.epoch, self)
        if link.in_reach:
            link.call()
        return False

    def on_ok(self, peer: int) -> None:
        self._end(peer, True)

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self._end(peer, self._take(peer, generation, record))

    def on_behind(self, peer: int, generation: int, record: bytes) -> None:
        self._take(peer, generation, record)
        self._end(peer, False)

    def _take(self, peer: int, generation: int, record: bytes) -> bool:
        """Merge a record, unless its region has been declared lost. Return whether it counts."""
        return self.get.core.ring.is_far(peer) and self.get.take_far(generation, record)

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == ELSEWHERE and self._ask_holder(self.get.env.large_links[peer]):
            return
        if status == STALE_GENERATION and self.get.far is self:
            # The round restarts under the higher reap generation.
            self.get.on_refusal(peer, status, payload)
        else:
            self._end(peer, False)

    def on_lost(self, peer: int) -> None:
        self._end(peer, False)

    def on_unresponsive(self, peer: int) -> None:
        self._end(peer, False)

    def _end(self, peer: int, is_told: bool) -> None:
        self.awaited.pop(peer, None)
        if not is_told:
            self.missing[peer] = None
        if self.get.far is self:
            self.get.on_far()


class GetAfter(GetCoordinator):
    """One round of a get whose result must cover ``context``."""

    __slots__ = ("began_at", "context", "far", "is_last", "next_at", "pause", "rests")

    def __init__(
        self,
        core: Core,
        client: ClientPort,
        request: int,
        table: RequestSettings,
        key: bytes,
        partition_key: bytes,
        replicas: ReplicaSet,
        context: bytes,
    ) -> None:
        super().__init__(core, client, request, table, key, partition_key, replicas)
        self.context = context
        self.began_at = self.started_at  # The start time of the first round.
        self.pause = PAUSE_LEAST
        self.next_at = self.started_at + self.pause  # The earliest start time of the next round.
        self.rests = False  # Whether this round has ended, and a timer will start the next one.
        self.far: FarHolders | None = None  # Set when the reads from other regions have been sent.
        # Whether all nodes responded in the previous round, and none had seen the write.
        self.is_last = False

    def _anew(self, replicas: ReplicaSet) -> GetCoordinator:
        successor = GetAfter(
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
        successor.pause = min(2 * self.pause, PAUSE_MOST)
        successor.next_at = self.env.now + successor.pause
        return successor

    def _answer(self) -> None:
        """Respond if the merged record covers the context, and otherwise query more nodes."""
        if self.answered:
            return
        if has_seen(self.merged, self.context):
            self._finish()
        else:
            self._look_further()

    def _finish(self) -> None:
        # A fallback node may have supplied the write, but must not be reported as part of the
        # quorum.
        if not self.sloppy:
            self.answered_mask &= ~self.replicas.substitute_mask
        self.started_at = self.began_at
        super()._answer()

    def _judge(self) -> None:
        if count_bits(self.answered_mask) >= self.r:
            self._answer()
        elif not self.answered:
            super()._judge()

    def _look_further(self) -> None:
        """Query the other owners, then their substitutes, then other regions, then
        end the round.
        """
        self.order = []  # The remaining owners are all queried at once below.
        for others in (self.replicas.readers, self.replicas.substitutes):
            for other in others:
                if not self.asked & other.bit:
                    self.asked |= other.bit
                    if not other.link.alive or not self._ask_replica(other.link):
                        self.failed |= other.bit
            if self._is_awaited:
                return
        ring = self.core.ring
        if ring.far and self.far is None:
            near, partition = self.replicas.bits, ring.partition_of_engine_key(self.key)
            self.far = FarHolders(self)
            self.far.ask_all([one for one in ring.all_holders(partition) if one not in near])
        if self.far is None or not self.far.awaited:
            self._end_round()

    @property
    def _is_awaited(self) -> bool:
        """Whether a response from a node in this region is still expected."""
        return self.asked & ~(self.answered_mask | self.behind | self.failed) != 0

    def take_far(self, generation: int, record: bytes) -> bool:
        """Merge a record from another region. Return False if it is malformed or outdated."""
        try:
            if record:
                check_layout(record, 0)
        except RecordInvalid:
            return False
        if generation != self.generation:
            return False
        if record:
            self.merged = merge(self.merged, record) if self.merged else record
        return True

    def on_far(self) -> None:
        """Continue the read after a node in another region has responded or failed."""
        if not self.answered:
            self._answer()

    def _restart(self, stale: bytes) -> None:
        self.far = None
        super()._restart(stale)

    def _end_round(self) -> None:
        """Respond if the write is gone. Otherwise wait for unavailable members or
        the next round.
        """
        if self.rests:
            # The round has already ended, and this late response did not contain the write either.
            return
        now = self.env.now
        is_complete = self._is_complete
        if is_complete and self.is_last:
            self._finish()
        elif now >= self._deadline:
            self.expire()
        elif is_complete or self.has_waited or not self._wait_for(1):
            self.rests = True
            self.is_last = is_complete
            at = now + 1 if is_complete else max(self.next_at, now + 1)
            self.core.timers.at(min(at, self._deadline), self._begin_next)

    @property
    def _deadline(self) -> int:
        return self.began_at + self.core.requests.timeout

    @property
    def _is_complete(self) -> bool:
        """Whether all nodes that may have the write have given a conclusive response."""
        ring = self.core.ring
        if self._unheard or (self.far is not None and self.far.missing):
            return False
        return ring.is_settled_everywhere(ring.partition_of_engine_key(self.key))

    @property
    def _unheard(self) -> int:
        """The mask of members that may have the write and have not responded conclusively."""
        replicas = self.replicas
        heard = self.answered_mask
        if self.own != EMPTY:
            heard |= replicas.my_bit & ~self.behind
        return (replicas.taker_mask | replicas.fallback_mask) & ~heard

    def _begin_next(self) -> None:
        """Start the next round, unless the read has finished."""
        if self.answered:
            return
        if self.env.now >= self._deadline or self.client.closed:
            self.expire()
            return
        is_last = self.is_last
        successor = self.again(self.replicas)
        assert isinstance(successor, GetAfter)
        successor.is_last = is_last
        successor.started_at = self.env.now  # The queue of open requests is ordered by start time.
        self.core.requests.begin_get(successor)

    def expire(self) -> None:
        """End the read because it has timed out."""
        if self._reached:
            unheard, members = self._unheard, self.core.ring.topology.members
            bits, far = self.replicas.bits, self.far.missing if self.far is not None else {}
            names = [
                each.name for each in members if bits.get(each.id, 0) & unheard or each.id in far
            ]
            text = (
                "none of the responding nodes has seen the write given as 'after'; "
                f"{' or '.join(names) or 'another node'} may have it. Retry, or read without "
                "'after'"
            )
            # Use the refusal of a control request, because a refused get would tell the client that
            # this node reaches too few other nodes.
            self._end_refused(text, refused(self.request, QuorumNotMet(text)))
        else:
            super().expire()

    def _repair_own(self, key: bytes, record: bytes) -> None:
        if self.replicas.my_bit:  # Otherwise this node has no replica to repair.
            super()._repair_own(key, record)


class After(Feature):
    """The node feature that serves gets with ``after=``. The node need not own the key."""

    __slots__ = ("_core",)

    def __init__(self, core: Core) -> None:
        self._core = core

    def request_handlers(self) -> Mapping[type[Message], Question]:
        return {AfterQuery: Question(self.on_query, readers, is_counted=True)}

    def on_stop(self) -> None:
        for each in list(self._core.requests.open):
            if isinstance(each, GetAfter) and each.rests and not each.answered:
                each.expire()

    def on_query(self, client: ClientPort, query: AfterQuery) -> None:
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
            wrong = bad_get(config, core.ring.n, len(partition_key), len(sort_key), query.r)
            raise error_of(*wrong)
        key = requests.locator.engine_key(query.table_id, partition_key, sort_key)
        try:
            check_context(key, query.context)
        except ContextInvalid as error:
            shown = partition_key.decode("utf-8", "backslashreplace")[:SHOWN_MAX]
            if sort_key:
                shown += "/" + sort_key.decode("utf-8", "backslashreplace")[:SHOWN_MAX]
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
            raise Overloaded(FULL)
        client.in_flight += 1
        get = GetAfter(
            core,
            client,
            query.request,
            table,
            key,
            partition_key,
            self._replicas(key),
            query.context,
        )
        get.want(query.r, query.sloppy)
        requests.begin_get(get)
        core.schedule_sweep()

    def _replicas(self, key: bytes) -> ReplicaSet:
        """Return the key's replica set. On a fallback node, use the view that
        includes local hints.
        """
        core = self._core
        replicas = core.requests.replica_sets.of(key)
        partition = core.ring.partition_of_engine_key(key)
        if replicas.fallback_view is not None and core.partitions.current[partition] >= 0:
            return replicas.fallback_view
        return replicas
