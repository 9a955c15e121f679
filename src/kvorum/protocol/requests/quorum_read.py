"""Collects a read quorum: decides which replicas to query, and when enough have responded.

The coordinator counts its local replica first, and then queries as many of the fastest owners as
``r`` requires. If one of them exceeds its 95th percentile latency, one more owner is queried
(hedging).

Not every response counts toward ``r``:

- A damaged record does not count. Another owner is queried instead.
- An owner that is catching up may lack writes that it has acknowledged
  (``protocol/replicas/catch_up.py``). Its record is merged, but counts only if ``r`` cannot be
  reached otherwise (for a sloppy quorum: not in time). The response then tells the client that it
  may miss acknowledged writes.
- If too few owners count because they are catching up, an owner in another region is queried as
  well (``cross_region_read.py``).
- Pending replicas and fallback nodes are queried only for a sloppy quorum, and only if too few
  owners respond. A fallback node returns its hint for the key, and the response tells the client
  so. Hints are not repaired, because hinted handoff delivers them.
- A substitute on the machine of another responding node adds nothing, as for a put
  (``ReplicaSet.missing_for_read``). It is queried only once that node has failed or is overdue. The
  exception is a region of two machines, because each of them has every write.

A read that only finds the versions that a write to a sloppy table replaces needs no more nodes than
that write. If ``w`` is below ``r`` and the read would be refused, it lowers its quorum instead, at
most down to ``w``. Such a *partial read* may only make the write replace less. It must never supply
a value to compute from, or decide that something is absent or has expired. A client that can still
try other nodes gets a refusal that offers the partial read (``client/core/partial_reads.py``).

This module does not know what is being read. Subclasses of ``QuorumRead`` send the requests, merge
the responses and build the result: ``get.py`` for one key, and ``features/ranges/range_read.py``
for a chunk of a range.

See sections 4.5 and 5 of the Dynamo paper.
"""

from abc import abstractmethod
from enum import Enum
from typing import Final

from kvorum.base.durations import PEER_WAIT, UNRESPONSIVE_AFTER
from kvorum.base.fault_points import NO_FAULTS
from kvorum.base.overrides import override
from kvorum.model.binary import count_bits
from kvorum.model.quorum import Resolution
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.record_sender import RecordSender
from kvorum.protocol.requests.cross_region_read import RemoteRegionRead
from kvorum.protocol.requests.replica_set import RemoteReplica, ReplicaSet
from kvorum.wire.batch_client import (
    NOT_READY,
    OTHER_EPOCH,
    OVERDUE,
    RECORD_DAMAGED,
    RESPONSIVE,
    STALE_GENERATION,
    USE_LARGE_CONNECTION,
    Link,
    ReplyHandler,
)
from kvorum.wire.client_frames import DEFAULT, FALLBACK_READ, MAY_MISS, RESOLUTION_SHIFT
from kvorum.wire.client_frames import LWW as ANSWER_LWW

SIBLINGS: Final = Resolution.SIBLINGS
RESPONSE_FLAGS: Final = [0] * (max(Resolution) + 1)
RESPONSE_FLAGS[Resolution.LWW] = ANSWER_LWW
# For atomic tables, only range reads and listings use these response flags, because gets are
# served by the Raft leader.
RESPONSE_FLAGS[Resolution.ATOMIC] = Resolution.ATOMIC << RESOLUTION_SHIFT
RESPONSE_FLAGS[Resolution.SET] = Resolution.SET << RESOLUTION_SHIFT
RESPONSE_FLAGS[Resolution.MAP] = Resolution.MAP << RESOLUTION_SHIFT
TOO_FEW_OWNERS: Final = "too few of the key's owners are available"
NO_COMPLETE_REPLICA: Final = (
    "this region has no complete replica of the key yet, and no other region could provide one"
)
REMOTE_DATA_MISSING: Final = (
    "the key's owners in this region are unavailable, and the data from another region did not "
    "arrive in time"
)
# A shared empty list, so that most reads need not allocate their own.
NO_OWNERS: Final[list[RemoteReplica]] = []


class LocalState(Enum):
    """What the coordinator's own replica or hint contributes to a read."""

    # The local replica counts toward the quorum, whether or not it has a record for the key.
    COMPLETE = 0
    # The local replica might lack acknowledged writes, so it counts toward the quorum only as a
    # last resort.
    CATCHING_UP = 1
    # The local record is damaged or unreadable, or this node does not store the partition.
    UNUSABLE = 2


class RemoteState(Enum):
    """The progress of the read from another region."""

    NOT_STARTED = 0
    IN_PROGRESS = 1
    FINISHED = 2
    # Still in progress, and an owner has reported that it has a large record, which must be read
    # over the connection for large records.
    FETCHING_LARGE = 3
    # No owner had a complete replica. They are asked again, because this region is new.
    PAUSED = 4


class QuorumRead(ReplyHandler):
    """The quorum logic of one read, until every queried replica has responded or disconnected.

    A subclass implements the abstract methods, and the response callbacks of ``ReplyHandler`` that
    carry data (``on_ok``, ``on_record`` and ``on_catching_up``). After it has merged a response, it
    calls ``count_response`` or ``count_catching_up``. The read ends with one call of ``deliver`` or
    ``refuse``. Responses can still arrive afterwards, and are then used only for read repair.

    A subclass may also override the methods whose docstrings begin with "Hook". The other methods
    of this class must not be overridden.

    ``queried``, ``counted``, ``catching_up``, ``failed`` and ``refused`` are bit masks over the
    positions in the preference list (see ``ReplicaSet``).
    """

    __slots__ = (
        "answered", "catching_up", "client", "core", "counted", "env", "failed", "generation",
        "has_waited", "key", "local_state", "partition_key", "queried", "r", "refused",
        "remote_state", "replicas", "request", "requested_r", "sloppy", "started_at", "table",
        "unqueried_owners", "unready", "was_unfilled", "write_quorum",
    )  # fmt: skip

    def __init__(
        self,
        core: Core,
        client: ClientChannel,
        request: int,
        table: RequestSettings,
        key: bytes,
        partition_key: bytes,
        replicas: ReplicaSet,
    ) -> None:
        env = core.env
        r = table.r
        self.wants_disk = False
        self.core = core
        self.env = env
        self.client = client
        self.request = request
        self.key = key
        self.partition_key = partition_key
        self.replicas = replicas
        self.requested_r = r
        self.r = r if r < replicas.n else replicas.n
        # The ``w`` of the write that this read prepares, or 0 for an ordinary read.
        self.write_quorum = 0
        self.sloppy = table.sloppy
        self.table = table
        # The partition's reap generation, which increases before tombstones are removed. Only
        # records that were read under this generation count toward the quorum.
        self.generation = FIRST_GENERATION
        self.started_at = env.now
        self.answered = False  # Whether the read has ended.
        self.has_waited = False  # Whether the read has already waited for unreachable members.
        self.local_state = LocalState.UNUSABLE
        # Whether this owner still lacked the records of other regions when the read began. It can
        # receive them before the read ends, but the responses from before then still lack them.
        self.was_unfilled = False
        self.remote_state = RemoteState.NOT_STARTED
        self.queried = 0
        # Bit mask of the replicas whose responses count toward the read quorum ``r``.
        self.counted = 0
        # Bit mask of the owners that have responded but might lack acknowledged writes.
        self.catching_up = 0
        self.failed = 0
        # Bit mask of the replicas that refused the read. It excludes replicas that failed because
        # they were unreachable.
        self.refused = 0
        # Bit mask of the replicas that refused because they do not serve the partition yet.
        self.unready = 0
        # The owners that have not been queried yet, with the best candidate last.
        self.unqueried_owners = NO_OWNERS

    def set_quorum(self, r: int, sloppy: int) -> None:
        """Override the table's ``r`` and ``sloppy`` settings for this read.

        Pass ``r=0`` or ``sloppy=DEFAULT`` to keep the table's setting.
        """
        if r:
            self.requested_r = r
            self.r = r if r < self.replicas.n else self.replicas.n
        if sloppy != DEFAULT:
            self.sloppy = sloppy != 0

    # Methods that subclasses implement.

    @abstractmethod
    def send_read(self, link: Link) -> bool:
        """Send the read to a peer in this region. Return False if that is not possible now."""

    @abstractmethod
    def send_remote_read(self, link: Link, epoch: int, handler: ReplyHandler) -> bool:
        """Send the read to an owner in another region. ``handler`` receives the response."""

    @abstractmethod
    def merge_remote(self, generation: int, record: bytes) -> bool:
        """Merge the response of an owner in another region. Return False if it is unusable."""

    @abstractmethod
    def on_stale_generation(self, stale: bytes) -> None:
        """Read again, because a peer reports that tombstones may have been removed.

        ``stale`` is the payload of the peer's refusal, which contains its higher reap generation.
        """

    @abstractmethod
    def deliver(self) -> None:
        """Build and send the result, and start read repair. ``answered`` is already set."""

    @abstractmethod
    def refuse(self, why: str) -> None:
        """End the read without a result, and set ``answered``."""

    # Querying replicas.

    def start(self, local_state: LocalState) -> None:
        """Count the local replica if it is usable, and query as many peers as ``r`` requires."""
        self.local_state = local_state
        bit = self.replicas.my_bit
        if not bit & self.replicas.owner_mask:
            self._start_as_non_owner()
            return
        self.queried = bit
        missing = self.r
        if local_state is LocalState.COMPLETE:
            self.counted = bit
            missing -= 1
        else:
            if local_state is LocalState.CATCHING_UP:
                self.catching_up = bit
            else:
                self.failed = bit
            if self.replicas.regions:
                self.was_unfilled = self.core.partitions.may_need_remote_read(self.key, False)
        if missing:
            self.unqueried_owners = self.replicas.ranked()
            while missing > 0 and (self._query_next_owner() or self._query_substitute()):
                missing -= 1
            if missing > 0:
                self.check_quorum()
            elif self.env.faults is not NO_FAULTS and self.env.faults.hit("get.hedge_at_once"):
                self._query_next_owner()
        else:
            self.on_quorum()

    def _start_as_non_owner(self) -> None:
        """Start the read on a node that is not an owner of the key.

        This node's record counts only if too few owners respond. The node can also have no local
        data at all, if it stopped being an owner after the request arrived.
        """
        replicas = self.replicas
        local_bit = replicas.my_bit & replicas.substitute_mask
        self.queried = 0
        if not local_bit:
            self.queried = self.failed = replicas.bits.get(replicas.me, 0)
        elif self.sloppy and self.local_state is LocalState.CATCHING_UP:
            self.queried = self.catching_up = local_bit
        missing = self.r
        self.unqueried_owners = self.replicas.ranked()
        while (
            missing > 0
            and not self.answered
            and (self._query_next_owner() or self._query_substitute())
        ):
            missing -= 1
        if missing > 0:
            self.check_quorum()

    def discard_responses(self) -> None:
        """Forget all responses, so that ``start`` can be called again."""
        self.counted = self.failed = self.refused = self.unready = self.catching_up = 0
        self.remote_state = RemoteState.NOT_STARTED

    def _query_next_owner(self) -> bool:
        """Query the next owner that is expected to respond in time. Return False if there is none.

        Overdue owners that come first in the order are queried too, but the read does not rely on
        them.
        """
        order = self.unqueried_owners
        while order:
            owner = order.pop()
            self.queried |= owner.bit
            if owner.link.state < OVERDUE or not self.send_read(owner.link):
                self.failed |= owner.bit
            elif owner.link.state == RESPONSIVE:
                return True
        return False

    def _query_substitute(self) -> bool:
        """Query the next node that can substitute for an owner. Return False if there is none."""
        if not self.sloppy:
            return False
        replicas = self.replicas
        skipped = self.queried
        if replicas.machines:
            awaited = self.queried & ~self.failed & ~self._overdue_mask
            expected = self.counted | self.catching_up | awaited
            skipped |= replicas.redundant_beside(expected, self._needs_all)
        local_bit = replicas.my_bit & replicas.substitute_mask & ~skipped
        if local_bit:
            self.queried |= local_bit
            self.env.counters.fallback_reads += 1
            if self.local_state is not LocalState.UNUSABLE:
                self.counted |= local_bit
                if self.is_quorum(self.counted):
                    self.on_quorum()
                return True
            self.failed |= local_bit
        for fallback in replicas.substitutes:
            if skipped & fallback.bit:
                continue
            self.queried |= fallback.bit
            if fallback.link.state < OVERDUE or not self.send_read(fallback.link):
                self.failed |= fallback.bit
                continue
            self.env.counters.fallback_reads += 1
            if fallback.link.state == RESPONSIVE:
                return True
        return False

    def wait_for_unreachable(self, missing: int) -> bool:
        """Wait for unreachable members to reconnect.

        Return False without waiting if there are fewer than ``missing`` of them.
        """
        replicas = self.replicas
        unreachable = [
            replica
            for replica in (replicas.by_member.values() if self.sloppy else replicas.other_owners)
            if self.failed & ~self.refused & replica.bit
        ]
        if len(unreachable) < missing:
            return False
        self.has_waited = True
        for replica in unreachable:
            self.failed &= ~replica.bit
            replica.link.wait(self, self.env.now)
        return True

    def _wait_for_unready(self) -> None:
        """Query the replicas that were not ready again, after a moment."""
        unready, self.unready = self.unready, 0
        self.failed &= ~unready
        self.refused &= ~unready
        for replica in self.replicas.by_member.values():
            if unready & replica.bit:
                replica.link.wait(self, self.env.now)

    # Responses and timeouts.

    def count_response(self, bit: int) -> None:
        """Count an up-to-date replica's response, and finish the read if the quorum is reached."""
        self.counted |= bit
        if self.answered:
            return
        if self.is_quorum(self.counted):
            self.on_quorum()
        elif self.failed or self.catching_up:
            self.check_quorum()

    def count_catching_up(self, bit: int) -> None:
        """Record the response of an owner that may be missing writes, and query one more owner."""
        self.catching_up |= bit
        if self.answered:
            return
        if not self._query_next_owner() and not self.has_r_responses:
            self._query_substitute()
        if not self.answered:
            self.check_quorum()

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == USE_LARGE_CONNECTION:
            link = self.replicas.by_member[peer].large_link
            if link.connect_on_demand(self, self.env.now) or self.send_read(link):
                return
        if status == STALE_GENERATION:
            if not self.answered:
                self.on_stale_generation(payload)
            return
        if status == OTHER_EPOCH and int.from_bytes(payload, "little") > self.replicas.epoch:
            # The peer has a newer topology. This node will fetch that topology and then restart
            # this read.
            return
        if status == RECORD_DAMAGED:
            self.on_damaged(peer)
        if status == NOT_READY:
            self.unready |= self.replicas.bits[peer]
        self.refused |= self.replicas.bits[peer]
        self._fail(peer)

    def on_damaged(self, peer: int) -> None:
        """Hook: a peer could not read its data. Another replica is queried after this call."""

    @override
    def on_later(self, peer: int) -> None:
        replica = self.replicas.by_member[peer]
        link = replica.large_link if self.expects_large_record() else replica.link
        if self.answered or not self.send_read(link):
            self._fail(peer)

    def expects_large_record(self) -> bool:
        """Hook: return whether a retry should use the separate connection for large records."""
        return False

    @override
    def on_lost(self, peer: int) -> None:
        self._fail(peer)

    def _fail(self, peer: int) -> None:
        self.failed |= self.replicas.bits[peer]
        self._replace_missing_response()

    def _replace_missing_response(self) -> None:
        """Query one more node, or end the read if no further response can help."""
        if self.answered or self._query_next_owner():
            return
        counted = self.counted
        if not self._query_substitute():
            self.check_quorum()
        elif self.counted != counted and self.catching_up and not self.answered:
            # This node was the substitute, so there may be no response left to end the read.
            self.check_quorum()

    @override
    def on_slow(self, peer: int) -> None:
        if not self.answered and self._query_next_owner():
            self.env.counters.hedged_gets += 1

    @override
    def on_overdue(self, peer: int) -> None:
        self._replace_missing_response()

    @override
    def on_unresponsive(self, peer: int) -> None:
        if not self.answered:
            self._fail(peer)

    # Deciding the outcome.

    def check_quorum(self) -> None:
        """Hook: end the read if the responses that can still arrive cannot make a quorum.

        Owners that may be missing writes are counted as a last resort. A subclass that overrides
        this method must call it while the quorum has not been reached.
        """
        assert not self.answered
        unqueried = 0
        for owner in self.unqueried_owners:
            unqueried |= owner.bit
        not_failed = self.queried & ~self.failed
        complete = not_failed & ~self.catching_up
        if self.sloppy:
            # A sloppy quorum does not wait for overdue peers.
            complete &= ~self._overdue_mask | self.counted
        if self.is_quorum(complete | unqueried):
            return
        if self.has_r_responses:
            self._finish_after_remote_read()
            return
        if self.sloppy:
            unqueried |= self.replicas.substitute_mask & ~self.queried
        missing = self.replicas.missing_for_read(not_failed | unqueried, self.r, self._needs_all)
        if missing > 0:
            self._on_shortage(missing)

    def _on_shortage(self, missing: int) -> None:
        """Wait once for unreachable members, and then lower the quorum or refuse the read."""
        may_lower = self.sloppy and 0 < self.write_quorum < self.r
        # During a long outage, waiting would only delay every write.
        skips_wait = self.has_waited or (may_lower and self._is_long_outage)
        if not skips_wait and self.wait_for_unreachable(missing):
            return
        if not may_lower and count_bits(self.unready) >= missing and self._waits_for_new_region:
            self._wait_for_unready()
            return
        if not may_lower:
            self.refuse(TOO_FEW_OWNERS)
            return
        self.r -= 1
        if self.is_quorum(self.counted):
            self.on_quorum()
        else:
            self.check_quorum()

    def on_quorum(self) -> None:
        """Hook: enough replicas in this region have responded, so deliver the result.

        If none of them is an owner that has all of the partition's records, another region is read
        first, and this method is called again afterwards. An override can demand more responses
        before it calls this method.
        """
        if (
            self.replicas.regions
            and self.remote_state is not RemoteState.FINISHED
            and not self._has_complete_owner
        ):
            self._finish_after_remote_read()
        else:
            self.answered = True
            self.deliver()

    def _finish_after_remote_read(self) -> None:
        """Read from another region if there is one, and then finish."""
        if self.remote_state is RemoteState.NOT_STARTED and self.replicas.regions:
            self.remote_state = RemoteState.IN_PROGRESS
            RemoteRegionRead(self, self.core.ring.epoch).try_next_owner()
        elif self.remote_state in (RemoteState.NOT_STARTED, RemoteState.FINISHED):
            self.on_quorum()

    def on_remote_record_large(self) -> None:
        """Remember that an owner in another region has data, which has not been received yet."""
        if self.remote_state is RemoteState.IN_PROGRESS:
            self.remote_state = RemoteState.FETCHING_LARGE

    def on_remote_read_done(self) -> None:
        """Finish the read, now that an up-to-date owner in another region has responded."""
        self.remote_state = RemoteState.FINISHED
        if not self.answered:
            self.on_quorum()

    def on_remote_read_failed(self) -> None:
        """Finish the read although no other region has responded.

        The read is refused if the data might exist only in other regions. It is also refused if
        only fallback nodes have responded and another region has reported data, because the result
        would be known to be incomplete.
        """
        has_remote_data = self.remote_state is RemoteState.FETCHING_LARGE
        self.remote_state = RemoteState.FINISHED
        if self.answered:
            return
        are_catching_up = (self.catching_up & self.replicas.owner_mask) != 0
        if not self._has_complete_owner and (
            self.was_unfilled
            or self.core.partitions.may_need_remote_read(self.key, are_catching_up)
        ):
            if self._waits_for_new_region:
                self.remote_state = RemoteState.PAUSED
                self.core.timers.at(self.env.now + PEER_WAIT.us, self._repeat_remote_read)
            else:
                self.refuse(NO_COMPLETE_REPLICA)
        elif has_remote_data and not (self._has_complete_owner or are_catching_up):
            self.refuse(REMOTE_DATA_MISSING)
        else:
            self.on_quorum()

    def _repeat_remote_read(self) -> None:
        if not self.answered and self.remote_state is RemoteState.PAUSED:
            self.remote_state = RemoteState.NOT_STARTED
            self._finish_after_remote_read()

    def expire(self) -> None:
        """Hook: end the read because it has timed out."""
        if self.has_r_responses:
            self.on_remote_read_failed()
        else:
            self.refuse("too few of the key's owners responded in time")

    def is_quorum(self, nodes: int) -> bool:
        """Return whether the responses of the nodes in a bit mask would be enough."""
        replicas = self.replicas
        return count_bits(nodes) >= self.r and (
            not replicas.machines or replicas.missing_for_read(nodes, self.r, self._needs_all) <= 0
        )

    @property
    def has_r_responses(self) -> bool:
        """Whether there are ``r`` responses, counting those of owners that might lack writes."""
        return self.is_quorum(self.counted | self.catching_up)

    @property
    def _waits_for_new_region(self) -> bool:
        has_time = self.env.now < self.started_at + self.core.requests.timeout_us
        return has_time and self.core.new_region.delays_requests

    @property
    def _needs_all(self) -> bool:
        """Whether the read is meant to find writes that only one node has acknowledged."""
        return self.table.w == 1 and self.requested_r >= self.replicas.n

    @property
    def _has_complete_owner(self) -> bool:
        """Whether an owner that has all of the partition's records has responded.

        A fallback node's response is not enough, because in a new region the fallback nodes lack
        the older records too.
        """
        return (self.counted & self.replicas.owner_mask) != 0

    @property
    def _overdue_mask(self) -> int:
        """The mask of members whose responses are currently overdue."""
        return sum(other.bit for other in self.replicas.by_member.values() if other.link.is_overdue)

    @property
    def _is_long_outage(self) -> bool:
        """Whether all failed owners have been down for longer than a reconnection takes."""
        limit = self.env.now - UNRESPONSIVE_AFTER.us
        return all(
            0 < owner.link.down_since < limit
            for owner in self.replicas.other_owners
            if self.failed & owner.bit
        )

    @property
    def _is_isolated(self) -> bool:
        """Whether ``r`` is 1 and this node cannot reach any other owner.

        The rest of the cluster may then have replaced this node, so its data may be outdated.
        """
        return self.r == 1 and self.replicas.is_isolated()

    # Describing the outcome.

    @property
    def is_lowered(self) -> bool:
        """Whether the read has lowered its quorum, so that its write can go ahead."""
        return self.r < self.requested_r and self.r < self.replicas.n

    @property
    def is_partial(self) -> bool:
        """Whether fewer up-to-date owners have responded than were requested."""
        return self.is_lowered or count_bits(self.counted & self.replicas.owner_mask) < self.r

    def response_flags(self) -> int:
        """Return the flags for the response.

        They give the table's conflict resolution mode, and say how reliable the quorum is.
        """
        replicas = self.replicas
        flags = 0 if self.table.resolution is SIBLINGS else RESPONSE_FLAGS[self.table.resolution]
        if (
            not self.is_quorum(self.counted)
            or self.is_lowered
            or (replicas.passed and self.r >= replicas.n)
            or (replicas.can_be_replaced and self._is_isolated)
        ):
            flags |= MAY_MISS
            self.env.counters.gets_that_may_miss += 1
        if self.counted & replicas.fallback_mask:
            flags |= FALLBACK_READ
        return flags

    def responder_ids(self) -> bytes:
        """Return the encoded member ids of the replicas that make up the quorum."""
        responders = self.counted
        if self.catching_up and not self.is_quorum(responders):
            responders |= self.catching_up
        return self.replicas.encoded_ids(responders)

    def offer_text(self) -> str:
        """Return the error text for a partial read that the client has not accepted yet."""
        return f"{TOO_FEW_OWNERS} ({self.r} of r={self.requested_r} responded)"

    def refusal_text(self, why: str) -> str:
        """Return the error text for a read that has not reached its quorum."""
        text = f"{why} ({self.counted.bit_count()} of r={self.r} responded)"
        if self.is_lowered:
            text = f"{why} ({self.counted.bit_count()} responded, and the write needs w={self.r})"
        if count_bits(self.counted) >= self.r and not self.is_quorum(self.counted):
            text += "; nodes on one machine count only once"
        return text

    # Read repair.

    def repair_local(self, key: bytes, record: bytes) -> None:
        """Hook: merge a record into the local replica."""
        if not self.replicas.my_bit & self.replicas.owner_mask:
            return  # See ``repair_peer``.
        self.env.counters.own_repairs += 1
        copy = encode_stored_record(NO_LOCAL_DOT, self.partition_key, record)
        self.core.replica_handler.repair(key, copy, self.generation)

    def repair_peer(self, peer: int, key: bytes, record: bytes) -> None:
        """Send the merged record of a key to a peer, if the peer is an owner.

        A fallback node has only a hint, which it hands to the owners. A future owner receives the
        record with its partition, and must not get it while that transfer waits for disk space.
        """
        env = self.env
        owner = self.replicas.by_member[peer]
        if not owner.bit & self.replicas.owner_mask or env.faults.hit("repair.drop"):
            return
        env.counters.read_repairs += 1
        copy = encode_stored_record(NO_LOCAL_DOT, self.partition_key, record)
        replicas = self.replicas
        repair = RecordSender(
            self.core,
            self.core.reap_generations,
            owner.member,
            key,
            replicas.epoch,
            replicas.hinted,
        )
        repair.send(copy, self.generation)


class RestartableRead(QuorumRead):
    """A quorum read that restarts itself when the owners of its partition change.

    Gets do not use this class, because ``Requests`` restarts them itself.
    """

    __slots__ = ()

    @abstractmethod
    def restart(self) -> None:
        """End this read, and arrange for a new read of the same data."""
