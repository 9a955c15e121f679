"""Collects a read quorum: decides which replicas to query, and when enough have responded.

The coordinator counts its local replica first, and then queries as many of the fastest owners as
``r`` requires. If one of them exceeds its 95th percentile latency, one more owner is queried
(hedging).

Not every response counts toward ``r``:

- A damaged record does not count. Another owner is queried instead.
- An owner that is catching up may lack writes that it has acknowledged
  (``protocol/replicas/catch_up.py``). Its record is merged, but counts only if ``r`` cannot be
  reached otherwise (for a sloppy quorum: not in time).
- If too few owners count because they are catching up, an owner in another region is queried as
  well (``cross_region_read.py``).
- The hints that reachable nodes hold for the owners are merged, but do not count
  (``hint_read.py``).

By default, a read is **exact**: it fails rather than miss a write that ``w`` owners have synced. It
needs ``r`` owners that have kept their data, as one that has merely crashed has. An owner with a
new or damaged disk counts only once all owners have responded. If no owner that responds has data,
as in a new region, an owner in another region supplies it. In a region of two machines, the owners
on one of them and a fallback node suffice, because each machine has every write.

The caller or the table can ask for the **sloppy** reads of the Dynamo paper instead, and the read
before a write to a sloppy table is one too. Its response says if it may miss writes:

- Any owner that responds can count.
- Pending replicas and fallback nodes are queried if too few owners respond. A fallback node returns
  its hint for the key. Hints are not repaired, because hinted handoff delivers them.
- A substitute on the machine of another responding node adds nothing, as for a put
  (``ReplicaSet.missing_for_read``). It is queried only once that node has failed or is overdue.

A read that only finds the versions that a write replaces needs no more nodes than that write. In a
strict table, this holds only for a write that removes nothing. If ``w`` is below ``r`` and the read
would be refused, it lowers its quorum instead, at most down to ``w``. A read with fewer than ``r``
owners is a *partial read*. It may only make the write replace less, and must never decide that
something is absent. A client that can still try other nodes gets a refusal that offers the partial
read (``client/core/partial_reads.py``).

This module does not know what is being read. Subclasses of ``QuorumRead`` send the requests, merge
the responses and build the result: ``get.py`` for one key, and ``features/ranges/range_read.py``
for a chunk of a range.

See sections 4.5 and 5 of the Dynamo paper.
"""

from abc import abstractmethod
from enum import Enum
from typing import Final

from kvorum.base.durations import PEER_WAIT
from kvorum.base.fault_points import NO_FAULTS
from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.model.binary import count_bits
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.request_settings import RequestSettings
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.replicas.partition_state import FIRST_GENERATION
from kvorum.protocol.replicas.record_sender import RecordSender
from kvorum.protocol.requests.cross_region_read import RemoteRegionRead
from kvorum.protocol.requests.hint_read import HintRead, HintReader
from kvorum.protocol.requests.replica_set import RemoteReplica, ReplicaSet
from kvorum.wire.batch_client import (
    NOT_READY,
    OTHER_EPOCH,
    OVERDUE,
    RECORD_DAMAGED,
    RESPONSIVE,
    STALE_GENERATION,
    UNRESPONSIVE,
    USE_LARGE_CONNECTION,
    Link,
)
from kvorum.wire.client_frames import DEFAULT, FALLBACK_READ, MAY_MISS, RESOLUTION_SHIFT, offer_for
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
SLOPPY_ADVICE: Final = (
    "A get or range accepts a result that may be outdated with sloppy=True, or with the table's "
    "setting sloppy_reads"
)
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
    # The local replica is catching up, and might also lack writes that it had synced.
    INCOMPLETE = 3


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
    FAILED = 5


def reads_substitutes(table: RequestSettings, sloppy: int, replicas: ReplicaSet) -> bool:
    """Return whether nodes other than the owners can count for a get or range."""
    if sloppy != DEFAULT:
        return sloppy != 0
    return table.sloppy_reads or (replicas.has_two_machines and table.sloppy)


def names_of(core: Core, members: list[int]) -> str:
    """Return the names of members for an error text."""
    return ", ".join([one.name for one in core.ring.topology.members if one.id in members])


class QuorumRead(HintReader):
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
        "asked_holders", "catching_up", "client", "core", "counted", "failed", "generation",
        "has_waited", "incomplete", "is_exact", "key", "local_state", "partition_key", "queried",
        "r", "refused", "remote_state", "request", "requested_r", "sloppy", "started_at", "table",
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
        HintReader.__init__(self, env, replicas)
        self.core = core
        self.client = client
        self.request = request
        self.key = key
        self.partition_key = partition_key
        self.requested_r = r
        self.r = r if r < replicas.n else replicas.n
        # The ``w`` of the write that this read prepares, or 0 for an ordinary read.
        self.write_quorum = 0
        # Whether the read must fail rather than miss a write that ``w`` owners have synced.
        self.is_exact = not table.sloppy_reads
        self.sloppy = reads_substitutes(table, DEFAULT, replicas)  # Whether substitutes can count.
        self.asked_holders = 0  # The mask of the nodes that have been asked for hints.
        self.table = table
        # The partition's reap generation, which increases before tombstones are removed. Only
        # records that were read under this generation count toward the quorum.
        self.generation = FIRST_GENERATION
        self.started_at = env.now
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
        self.incomplete = 0  # Those of them that have not kept their data.
        self.failed = 0
        # Bit mask of the replicas that refused the read. It excludes replicas that failed because
        # they were unreachable.
        self.refused = 0
        # Bit mask of the replicas that refused because they do not serve the partition yet.
        self.unready = 0
        # The owners that have not been queried yet, with the best candidate last.
        self.unqueried_owners = NO_OWNERS

    def set_quorum(self, r: int, sloppy: int) -> None:
        """Override the table's ``r`` and ``sloppy_reads`` settings for this read.

        Pass ``r=0`` or ``sloppy=DEFAULT`` to keep the table's setting.
        """
        if r:
            self.requested_r = r
            self.r = r if r < self.replicas.n else self.replicas.n
        if sloppy != DEFAULT:
            self.sloppy = sloppy != 0
            self.is_exact = not self.sloppy

    def prepare_write(self, sloppy: int, w: int) -> None:
        """Let this read use the nodes that a write may use, because it only finds what to replace.

        ``w`` is the number of nodes down to which a sloppy quorum may be lowered, or 0.
        """
        self.is_exact = False
        self.sloppy = self.table.sloppy if sloppy == DEFAULT else sloppy != 0
        self.write_quorum = w if self.sloppy else 0

    def prepare_rewrite(self, sloppy: int) -> None:
        """Keep this read exact in any table, because a write is computed from its result."""
        if sloppy == DEFAULT:
            self.is_exact = True
            self.sloppy = self.table.sloppy and self.replicas.has_two_machines

    # Methods that subclasses implement.

    @abstractmethod
    def send_read(self, link: Link) -> bool:
        """Send the read to a peer in this region. Return False if that is not possible now."""

    @abstractmethod
    def merge_local(self, hinted: bool) -> None:
        """Merge what this node's replica has now, or with ``hinted``, what its hints have."""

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
        self.hint_read, self.asked_holders = None, 0
        holders = self.core.hint_holders
        # A node outside the preference list may not receive the announcements of hints.
        has_holders = holders.is_active or not self.replicas.my_bit
        if not (has_holders and self._read_hints(holders.possible_holders_of(self._partition))):
            self._start_quorum()

    def _read_hints(self, holders: list[int]) -> bool:
        """Read the holders' hints, and then the owners. Return False if that was done before."""
        mask = sum([self.replicas.bits.get(member, 0) for member in holders])
        if not mask & ~self.asked_holders:
            return False
        self.asked_holders |= mask
        self.unqueried_owners = NO_OWNERS
        hint_read = self.hint_read = HintRead(self)
        hint_read.start(holders)
        return True

    @override
    def on_hints_read(self) -> None:
        """Query the owners, which by now have each write whose hint the holders no longer had."""
        self.hint_read = None
        replicas = self.replicas
        if self.core.partitions.current[self._partition] == self.generation:
            if self.asked_holders & replicas.bits.get(replicas.me, 0):
                self.merge_local(True)
            if self.local_state is not LocalState.UNUSABLE and not replicas.as_fallback:
                self.merge_local(False)
        self.discard_responses()
        self._start_quorum()

    def _awaits_hints(self) -> bool:
        """Read again if an owner has become reachable during this read, and has hints waiting."""
        holders = self.core.hint_holders
        if not holders.is_active:
            return False
        owners = self.replicas.members_of((self.counted | self.catching_up) & self._owner_mask)
        return self._read_hints(holders.holders_for(self._partition, owners))

    def _start_quorum(self) -> None:
        local_state = self.local_state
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
            if local_state is LocalState.UNUSABLE:
                self.failed = bit
            else:
                self._count_local_as_catching_up(bit)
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
        elif self.sloppy and self.local_state in (LocalState.CATCHING_UP, LocalState.INCOMPLETE):
            self.queried = local_bit
            self._count_local_as_catching_up(local_bit)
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

    def _count_local_as_catching_up(self, bit: int) -> None:
        self.catching_up = bit
        self.incomplete = bit if self.local_state is LocalState.INCOMPLETE else 0

    def discard_responses(self) -> None:
        """Forget all responses, so that ``start`` can be called again."""
        self.counted = self.failed = self.refused = self.unready = 0
        self.catching_up = self.incomplete = 0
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
        if self.answered or self.hint_read is not None:
            return
        if self.is_quorum(self.counted):
            self.on_quorum()
        elif self.failed or self.catching_up:
            self.check_quorum()

    def count_catching_up(self, bit: int) -> None:
        """Record the response of an owner that may be missing writes, and query one more owner."""
        self.catching_up |= bit
        if self.answered or self.hint_read is not None:
            return
        if not self._query_next_owner() and not self.has_r_responses:
            self._query_substitute()
        if not self.answered:
            self.check_quorum()

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        if status == USE_LARGE_CONNECTION:
            link = self.replicas.by_member[peer].large_link
            if link.connect_on_demand(self, self.env.now):
                probe("read.awaits_large_connection")
                return
            if self.send_read(link):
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
        elif self.env.now - self.started_at >= link.latency.hedge_after:
            # The link sees only prompt responses, but the peer may postpone the read indefinitely.
            # For example, a peer with a full write buffer cannot enter a new reap generation.
            self.on_slow(peer)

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
        if self.answered or self.hint_read is not None or self._query_next_owner():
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
        if self.has_r_responses and self._is_reliable:
            self._finish_after_remote_read()
            return
        if self.has_r_responses:
            if not (not_failed & ~self.counted & ~self.catching_up | unqueried):
                self._on_incomplete_quorum()
            return
        if self.sloppy:
            unqueried |= self.replicas.substitute_mask & ~self.queried
        missing = self._missing_beside(not_failed | unqueried)
        if missing > 0:
            self._on_shortage(missing)

    def _on_incomplete_quorum(self) -> None:
        """Continue an exact read whose ``r`` responses include an owner that has lost its data."""
        kept = (self.counted | self.catching_up) & ~self.incomplete & self._owner_mask
        if self.replicas.regions and not kept and self.remote_state is not RemoteState.FAILED:
            self._finish_after_remote_read()
        else:
            self._on_shortage(1)

    def _on_shortage(self, missing: int) -> None:
        """Wait once for unreachable members, and then lower the quorum or refuse the read."""
        may_lower = 0 < self.write_quorum < self.r
        if (may_lower or self.is_exact) and self._is_long_outage:
            # Waiting would only delay every write and every refusal.
            self.replicas.reconnect(self.failed)
        elif (
            not self.has_waited or (not may_lower and self._waits_for_stalled(missing))
        ) and self.wait_for_unreachable(missing):
            return
        # An owner that has just started needs a moment to verify its replica.
        is_early = self.is_exact and self.env.now - self.started_at < PEER_WAIT.us
        if (
            not may_lower
            and count_bits(self.unready) >= missing
            and (is_early or self._waits_for_new_region)
        ):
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

    def _waits_for_stalled(self, missing: int) -> bool:
        """Return whether to keep waiting for peers that fell silent during this read.

        A write that had been sent to them instead would wait for them until its timeout.
        """
        stalled = [
            replica
            for replica in self.replicas.by_member.values()
            if self.failed & ~self.refused & replica.bit
            and replica.link.state == UNRESPONSIVE
            and replica.link.down_since > self.started_at
        ]
        return len(stalled) >= missing and self.waits_like_write()

    def waits_like_write(self) -> bool:
        """Hook: return whether the read must be as patient as the write that it prepares."""
        return False

    def on_quorum(self) -> None:
        """Hook: enough replicas in this region have responded, so deliver the result.

        If none of them is an owner that has all of the partition's records, another region is read
        first, and this method is called again afterwards. An override can demand more responses
        before it calls this method.
        """
        if (
            self.replicas.regions
            and self.remote_state not in (RemoteState.FINISHED, RemoteState.FAILED)
            and not self._has_complete_owner
        ):
            self._finish_after_remote_read()
        elif self.hint_read is None and not self._awaits_hints():
            self.answered = True
            self.deliver()

    def _finish_after_remote_read(self) -> None:
        """Read from another region if there is one, and then finish."""
        if self.remote_state is RemoteState.NOT_STARTED and self.replicas.regions:
            self.remote_state = RemoteState.IN_PROGRESS
            RemoteRegionRead(self, self._partition).try_next_owner()
        elif self.remote_state in (
            RemoteState.NOT_STARTED,
            RemoteState.FINISHED,
            RemoteState.FAILED,
        ):
            self.on_quorum()

    def on_remote_record_large(self) -> None:
        """Remember that an owner in another region has data, which has not been received yet."""
        if self.remote_state is RemoteState.IN_PROGRESS:
            self.remote_state = RemoteState.FETCHING_LARGE

    def on_remote_read_done(self) -> None:
        """Finish the read, now that an up-to-date owner in another region has responded."""
        self.remote_state = RemoteState.FINISHED
        if self.answered or not self.has_r_responses:
            return
        if self._is_reliable:
            self.on_quorum()
        else:
            self.check_quorum()

    def on_remote_read_failed(self) -> None:
        """Finish the read although no other region has responded.

        The read is refused if the data might exist only in other regions. It is also refused if
        only fallback nodes have responded and another region has reported data, because the result
        would be known to be incomplete.
        """
        has_remote_data = self.remote_state is RemoteState.FETCHING_LARGE
        self.remote_state = RemoteState.FAILED
        if self.answered or not self.has_r_responses:
            return  # The read may have discarded its responses, and started again.
        catching_up = self.catching_up & self.replicas.owner_mask
        are_catching_up = catching_up != 0
        are_incomplete = are_catching_up and not catching_up & ~self.incomplete
        if not self._has_complete_owner and (
            self.was_unfilled or self.core.partitions.may_need_remote_read(self.key, are_incomplete)
        ):
            if self._waits_for_new_region:
                self.remote_state = RemoteState.PAUSED
                self.core.timers.at(self.env.now + PEER_WAIT.us, self._repeat_remote_read)
            else:
                self.refuse(NO_COMPLETE_REPLICA)
        elif has_remote_data and not (self._has_complete_owner or are_catching_up):
            self.refuse(REMOTE_DATA_MISSING)
        elif not self._is_reliable:
            self.refuse(TOO_FEW_OWNERS)
        else:
            self.on_quorum()

    def _repeat_remote_read(self) -> None:
        if not self.answered and self.remote_state is RemoteState.PAUSED:
            self.remote_state = RemoteState.NOT_STARTED
            self._finish_after_remote_read()

    def expire(self) -> None:
        """Hook: end the read because it has timed out."""
        if self.has_r_responses and self.hint_read is None:
            self.asked_holders = -1  # There is no time left to read further hints.
            self.on_remote_read_failed()
        else:
            self.refuse("too few of the key's owners responded in time")

    def is_quorum(self, nodes: int) -> bool:
        """Return whether the responses of the nodes in a bit mask would be enough."""
        return count_bits(nodes) >= self.r and (
            not self.replicas.machines or self._missing_beside(nodes) <= 0
        )

    def _missing_beside(self, nodes: int) -> int:
        """Return how many more nodes the read needs than these, or at most 0 if they suffice."""
        missing = self.replicas.missing_for_read(nodes, self.r, self._needs_all)
        is_inexact = self.is_exact and not self.replicas.overlaps_writes(nodes, self.r)
        return max(missing, 1) if is_inexact else missing

    @property
    def _is_reliable(self) -> bool:
        """Whether ``r`` responses, of which some are from owners that are catching up, suffice."""
        kept = (self.counted | self.catching_up) & ~self.incomplete
        return (
            not self.is_exact
            or self.is_quorum(kept)
            or self._has_all_owners
            or (self.remote_state is RemoteState.FINISHED and not kept & self._owner_mask)
        )

    @property
    def _has_all_owners(self) -> bool:
        """Whether every owner has responded, so that catching up could add nothing."""
        return not self.absent_owners

    @property
    def _owner_mask(self) -> int:
        return self.replicas.owner_mask

    @property
    def _partition(self) -> int:
        return self.core.ring.partition_of_engine_key(self.key)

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
        now, started_at = self.env.now, self.core.started_at
        return all(
            owner.link.is_long_down(now, started_at)
            for owner in self.replicas.other_owners
            if self.failed & ~self.refused & owner.bit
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

    @property
    def has_seen_data(self) -> bool:
        """Whether the read has reached a node that has the key's earlier writes, if any has."""
        kept = (self.counted | self.catching_up) & self._owner_mask & ~self.incomplete
        return kept != 0 or self._has_all_owners or self.remote_state is RemoteState.FINISHED

    @property
    def absent_owners(self) -> int:
        """The mask of the owners that have not responded."""
        return self._owner_mask & ~(self.counted | self.catching_up)

    def has_reached(self, count: int) -> bool:
        """Return whether this many nodes, or ``r`` if that is less, have responded in any way."""
        replicas, needed = self.replicas, min(count, self.r)
        nodes = self.counted | self.catching_up | (self.refused & ~self.unready) | replicas.my_bit
        return count_bits(nodes) >= needed and (
            not replicas.machines or replicas.spans_machines(nodes, needed)
        )

    def offer(self, sloppy: int) -> int:
        """Return how to offer this partial read, or 0 if no other node could do better.

        A caller that has passed ``sloppy=True`` accepts fallback nodes without a search.
        """
        owners = count_bits((self.counted | self.catching_up) & self._owner_mask)
        lacks_owners = owners < self.r and not self.is_exact and sloppy != 1
        return offer_for(owners, self.r) if self.is_lowered or lacks_owners else 0

    @property
    def _may_miss_writes(self) -> bool:
        """Whether the read relies on owners that may lack writes that they have acknowledged."""
        if self.is_quorum(self.counted):
            return False
        # A crashed owner has kept what it had synced, which helps only if the quorums overlap.
        overlaps = self.r + self.table.w > self.replicas.n
        is_synced = overlaps and self.table.durability >= Durability.QUORUM
        return not (self.is_exact and (is_synced or self._has_all_owners))

    def response_flags(self) -> int:
        """Return the flags for the response.

        They give the table's conflict resolution mode, and say how reliable the quorum is. With
        default settings, an exact read needs no such caveat.
        """
        replicas = self.replicas
        flags = 0 if self.table.resolution is SIBLINGS else RESPONSE_FLAGS[self.table.resolution]
        if (
            self._may_miss_writes
            or self.is_lowered
            or (replicas.passed and self.r >= replicas.n)
            or (replicas.can_be_replaced and self._is_isolated)
        ):
            flags |= MAY_MISS
            self.env.counters.gets_that_may_miss += 1
        if self.counted & replicas.fallback_mask and not self.is_exact:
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
        owners = count_bits((self.counted | self.catching_up) & self._owner_mask)
        return f"{TOO_FEW_OWNERS} ({owners} of r={self.requested_r} responded)"

    def refusal_text(self, why: str) -> str:
        """Return the error text for a read that has not reached its quorum."""
        responded = self.counted | self.catching_up
        count = count_bits(responded & ~self.incomplete if self.is_exact else self.counted)
        text = f"{why} ({count} of r={self.r} responded)"
        if self.is_lowered:
            text = f"{why} ({count} responded, and the write needs w={self.r})"
        if count_bits(self.counted) >= self.r and not self.is_quorum(self.counted):
            text += "; nodes on one machine count only once"
        if self.is_exact:
            if absent := self.absent_owners & (self.failed | self._overdue_mask):
                text += f"; unavailable: {names_of(self.core, self.replicas.members_of(absent))}"
            if self.incomplete:
                names = names_of(self.core, self.replicas.members_of(self.incomplete))
                text += f"; still receiving data: {names}"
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
