"""Reads a key so that the answer has seen a write that its reader knows of.

Another node may have acknowledged the write, and a get with a small ``r`` may miss it for a moment.
So the reader passes on the context that the writer was given. The node reads as for any get, and
answers if what it has found has seen all that the context has. Otherwise the read goes on, in
*rounds*: each asks everybody who may have the write, and waits for members that are away. After
``request_timeout_ms`` the read is refused.

What a context has seen may be gone for good: a delete that was reaped, an actor that was retired,
or a write that was lost with the disks of all who had it. To wait for that would be of no use. It
is gone if everybody whom a reap round would ask (``features/tombstones/reap_rounds.py``) answers, twice, and
nobody has seen it. Once is not enough: a fallback may have handed the write to an owner that had
answered before.

A context names its key and its table's id, so one from before the table was dropped, or from
another cluster, is refused. Restored records have the dots that they had. Clocks matter only in
tables with last-write-wins, as for all their reads: of two writes in one microsecond either counts.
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

PAUSE_LEAST: Final = 25_000  # microseconds between the beginnings of two rounds
PAUSE_MOST: Final = 400_000
SHOWN_MAX: Final = 100  # characters of a key in an error


class FarHolders(ReplyHandler):
    """The question of one round to all who may have the write in other regions."""

    __slots__ = ("awaited", "get", "missing")

    def __init__(self, get: "GetAfter") -> None:
        self.wants_disk = False
        self.get = get
        self.awaited: dict[int, None] = {}  # members that may still answer
        self.missing: dict[int, None] = {}  # those that have not said what they have

    def ask_all(self, members: list[int]) -> None:
        """Ask all members that can be reached."""
        for member in members:
            link = self.get.env.link_to(member)
            if link is not None and self._ask_holder(link):
                self.awaited[member] = None
            else:
                self.missing[member] = None

    def _ask_holder(self, link: Link) -> bool:
        """Ask a member, or have one on call connected, so that the next round can ask it."""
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
        """Merge a record, unless its region was given up meanwhile; return whether it counts."""
        return self.get.core.ring.is_far(peer) and self.get.take_far(generation, record)

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == ELSEWHERE and self._ask_holder(self.get.env.large_links[peer]):
            return
        if status == STALE_GENERATION and self.get.far is self:
            self.get.on_refusal(peer, status, payload)  # The round begins anew under a higher one.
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
    """One round of a read that must have seen what ``context`` has."""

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
        self.began_at = self.started_at  # of the first round
        self.pause = PAUSE_LEAST
        self.next_at = self.started_at + self.pause  # when the next round may begin
        self.rests = False  # until a timer begins the next round
        self.far: FarHolders | None = None  # once other regions are asked
        # Everybody has answered the round before, and nobody has seen it.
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
        """Answer if what was found has seen enough; else ask further."""
        if self.answered:
            return
        if has_seen(self.merged, self.context):
            self._finish()
        else:
            self._look_further()

    def _finish(self) -> None:
        if not self.sloppy:  # A fallback may have helped, but did not count.
            self.answered_mask &= ~self.replicas.substitute_mask
        self.started_at = self.began_at
        super()._answer()

    def _judge(self) -> None:
        if count_bits(self.answered_mask) >= self.r:
            self._answer()
        elif not self.answered:
            super()._judge()

    def _look_further(self) -> None:
        """Ask other owners, then who stands in for owners, then other regions; end the round."""
        self.order = []  # All are asked at once.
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
        """Whether anybody in this region who was asked may still answer."""
        return self.asked & ~(self.answered_mask | self.behind | self.failed) != 0

    def take_far(self, generation: int, record: bytes) -> bool:
        """Merge what another region has; return False if that says nothing."""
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
        """Answer, or look further, now that another region has answered or failed."""
        if not self.answered:
            self._answer()

    def _restart(self, stale: bytes) -> None:
        self.far = None
        super()._restart(stale)

    def _end_round(self) -> None:
        """Answer if the write is gone; else wait for members that are away, or for a new round."""
        if self.rests:
            return  # A member has answered late, and has not seen it either.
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
        """Whether everybody who may have the write has answered, and can tell."""
        ring = self.core.ring
        if self._unheard or (self.far is not None and self.far.missing):
            return False
        return ring.is_settled_everywhere(ring.partition_of_engine_key(self.key))

    @property
    def _unheard(self) -> int:
        """The members that may have the write, and have not said that they have not."""
        replicas = self.replicas
        heard = self.answered_mask
        if self.own != EMPTY:
            heard |= replicas.my_bit & ~self.behind
        return (replicas.taker_mask | replicas.fallback_mask) & ~heard

    def _begin_next(self) -> None:
        """Begin the next round, unless the client has its answer."""
        if self.answered:
            return
        if self.env.now >= self._deadline or self.client.closed:
            self.expire()
            return
        is_last = self.is_last
        successor = self.again(self.replicas)
        assert isinstance(successor, GetAfter)
        successor.is_last = is_last
        successor.started_at = self.env.now  # Open requests are queued in this order.
        self.core.requests.begin_get(successor)

    def expire(self) -> None:
        """End the read: its time is up."""
        if self._reached:
            unheard, members = self._unheard, self.core.ring.topology.members
            bits, far = self.replicas.bits, self.far.missing if self.far is not None else {}
            names = [
                each.name for each in members if bits.get(each.id, 0) & unheard or each.id in far
            ]
            text = (
                "no node that answers has seen the write that was asked for; "
                f"{' or '.join(names) or 'another node'} may have it: try again, or read without it"
            )
            # As to a question: that a node reaches too few others is what a refused get says.
            self._end_refused(text, refused(self.request, QuorumNotMet(text)))
        else:
            super().expire()

    def _repair_own(self, key: bytes, record: bytes) -> None:
        if self.replicas.my_bit:  # Else this node has no copy.
            super()._repair_own(key, record)


class After(Feature):
    """Takes such reads of clients for one node, which need not own the key."""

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
        """Begin a read. Raises ``Refused``."""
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
            text = f"{error}; asked for was key {shown!r} of table {settings.name}"
            raise BadContext(text) from None
        table = requests.plain_tables.get(query.table_id)
        if table is None:  # An atomic table's gets see every acknowledged write.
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
        """Return the key's replica set; a fallback's own hints count there."""
        core = self._core
        replicas = core.requests.replica_sets.of(key)
        partition = core.ring.partition_of_engine_key(key)
        if replicas.fallback_view is not None and core.partitions.current[partition] >= 0:
            return replicas.fallback_view
        return replicas
