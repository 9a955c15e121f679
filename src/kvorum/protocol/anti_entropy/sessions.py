"""Schedules anti-entropy, which continuously compares this node's records with other replicas.

The two nodes of a pair take turns sending a digest, a single hash over all partitions that they
share. If the digests are equal, the round ends with that one small message. Otherwise the receiver
starts a Merkle diff (``merkle_diff.py``) to find the records that differ. Each side sends the
records that the other lacks as ordinary puts, which are merged. Anti-entropy never deletes
anything. See section 4.7 of the Dynamo paper.

Between regions, owners are paired by their position in the preference list: the first owner here
with the first owner there, the second with the second, and so on. After a network partition, each
missing record should cross between the regions only once and then spread locally. A pair therefore
begins with the partitions in which both nodes are the first owner, and compares the others
afterwards.

A round starts soon after a connection is established or a difference is found, and otherwise every
``exchange_interval_ms``. If a peer fails during a diff, the next round starts a new diff, which has
less left to repair. Everything except the comparison of two digests is background work.

A replica that is catching up or moving waits for comparisons (``catch_up.py``). Within a region,
their round starts at once, replaces any routine diff, and covers only the partitions that wait.

When two nodes of a region connect, either may have missed writes, even after a clean shutdown. Each
of them then runs rounds in quick succession until it has compared all shared partitions, and
``kvorum status --check`` waits for that. Unlike after a crash, the replicas still count for reads.

To verify the replication lag (``region_lag.py``), a node can request a ``Comparison``. Rounds then
run in quick succession until the requested partitions have been compared completely.

Under load, the anti-entropy digests of two regions always differ by the writes in flight. While
writes are in flight and the lag is at most two seconds in both directions, a node therefore skips
every second Merkle diff with a remote owner. This saves traffic between the regions.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvorum.base.backoff import Backoff, doubled_pause_us
from kvorum.base.durations import (
    DIFF_TIMEOUT,
    EARLY_ROUND_DELAY,
    INFLOW_NOTICE_INTERVAL,
    TRANSFER_PAUSE,
    VERIFY_DELAY,
)
from kvorum.base.overrides import override
from kvorum.model.merkle import spans_of
from kvorum.protocol.anti_entropy.bulk_transfers import WAIT_US
from kvorum.protocol.anti_entropy.comparison import Comparison
from kvorum.protocol.anti_entropy.merkle_diff import MerkleDiff, ReplicaReader
from kvorum.protocol.anti_entropy.region_lag import ReplicationLag
from kvorum.protocol.anti_entropy.responder import AntiEntropyResponder
from kvorum.protocol.anti_entropy.transfer_rate import TransferRate
from kvorum.protocol.background.scheduler import BackgroundScheduler, Task
from kvorum.protocol.environment import first_request_number
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.partition_state import Partitions, ReplicaRole, is_set
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.timers import Timer
from kvorum.wire.batch_client import RESPONSIVE
from kvorum.wire.messages import NOT_COMPARED, UNEQUAL, StatusAnswer
from kvorum.wire.messages.anti_entropy import (
    AntiEntropyDigest,
    AnyAntiEntropyMessage,
    BlocksQuery,
    CompleteReplicas,
    LeavesQuery,
    MissedKeysQuery,
    RecordsQuery,
    RegionInflow,
    SubrangesQuery,
)

# A round that a replica waits for is first repeated after this time. The delay then doubles, up to
# ``VERIFY_DELAY``.
FIRST_RETRY_DELAY_US: Final = 10_000
# The timeout of a Merkle tree comparison doubles after each consecutive failure, because the peer
# might just be slow. This is the maximum number of doublings.
TIMEOUT_DOUBLINGS_MAX: Final = 3
# A Merkle diff that repairs at most this many records is considered normal under load. More repairs
# suggest that the replicas were separated by a network partition.
NORMAL_REPAIRS_MAX: Final = 100
# Two peers in different regions begin by comparing just the partitions for which each is the first
# owner in its region. After this many Merkle tree comparisons, they compare all shared partitions,
# even if many records still differ.
FIRST_OWNED_DIFFS_MAX: Final = 4
NO_COMPLETENESS_REPORT: Final = CompleteReplicas(b"", b"")


class AntiEntropySession:
    """The anti-entropy state for one peer, which is kept across reconnections."""

    def __init__(self, anti_entropy: "AntiEntropy", member: int, is_remote: bool = False) -> None:
        self._anti_entropy = anti_entropy
        self.member = member
        # Whether the peer is in another region.
        self.is_remote = is_remote
        # Whether the next Merkle diff covers only the partitions in which both nodes are the first
        # owner in their region. This keeps several pairs of owners from sending the same records
        # between regions.
        self.first_owned_only = is_remote
        # Number of Merkle tree comparisons that either node has started since ``first_owned_only``
        # was set.
        self.first_owned_diffs = 0
        # Whether the last Merkle tree comparison with this peer in another region was skipped.
        # Under load, every second comparison is skipped (see ``AntiEntropy._defers``).
        self.has_deferred = False
        # The sequence number of the latest Merkle tree comparison that the peer has started.
        self.peer_diff_number = -1
        self.compared: list[int] = []  # The partitions that the current diff compares.
        # To verify the replication lag, a node can request a complete comparison with a peer. These
        # are the requests that the current Merkle diff will satisfy.
        self.comparisons: list[Comparison] = []
        # The peer's latest report of which partitions it has all records for.
        self.peer_completeness = NO_COMPLETENESS_REPORT
        # The partitions that both nodes store. Always use the method ``share`` to change this set.
        self.shared: dict[int, None] = {}
        # The cached result of the ``partitions`` property, or empty if it must be recomputed.
        self._partitions: list[int] = []
        # The cached result of the ``spans`` property, or empty if it must be recomputed.
        self._spans: list[tuple[int, int]] = []
        # The shared partitions that have not been compared since the peer connected.
        self.uncompared: dict[int, None] = {}
        self.diff: MerkleDiff | None = None
        self.diff_predates_connection = False  # If so, the diff does not reduce ``uncompared``.
        # Whether the current diff must finish even if the peer runs a diff of its own.
        self.is_diff_required = False
        # For each Merkle leaf, the number of comparisons that skipped the leaf because it was
        # receiving writes.
        self.busy_leaves: dict[int, int] = {}
        # This node's count of data loss events (``CatchUp.losses``) when the current Merkle diff
        # began. If the count rises during the diff, the diff must be repeated.
        self.losses = 0
        self.epoch = 0  # The epoch at the start of the current Merkle diff.
        # The time since which every comparison has found the two nodes' records equal. The value is
        # ``UNEQUAL`` if the records differ, and ``NOT_COMPARED`` before the first comparison.
        self.equal_since = NOT_COMPARED
        # The number of consecutive diffs that failed.
        self.failures = 0
        # The delays before the repetitions of a round that a replica waits for.
        self.backoff = Backoff(VERIFY_DELAY.us, VERIFY_DELAY.us)
        # The number of rounds that this node has started since the peer connected.
        self.rounds = 0
        # Starts the next anti-entropy round with this peer.
        self.timer = Timer(anti_entropy.timers, partial(anti_entropy.on_due, self))

    def share(self, partition: int, is_shared: bool) -> None:
        """Add a partition to the shared partitions, or remove it."""
        if is_shared:
            self.shared[partition] = None
        else:
            del self.shared[partition]
            self.uncompared.pop(partition, None)
        self._partitions = []
        self._spans = []
        self.equal_since = NOT_COMPARED

    @property
    def partitions(self) -> list[int]:
        """All partitions that both nodes hold, in ring order."""
        if not self._partitions:
            self._partitions = sorted(self.shared)
        return self._partitions

    @property
    def spans(self) -> list[tuple[int, int]]:
        """The leaves of the shared partitions, merged into as few ranges as possible."""
        if not self._spans:
            self._spans = spans_of(self.partitions, self._anti_entropy.shift)
        return self._spans

    @property
    def equal_for(self) -> int:
        """The number of microseconds for which all shared records have been equal.

        The value is ``UNEQUAL`` if the records differ, and ``NOT_COMPARED`` if they have not been
        compared.
        """
        since = self.equal_since
        return self._anti_entropy.env.now - since if since >= 0 else since

    def count_diff(self) -> None:
        """Count a Merkle diff, and clear ``first_owned_only`` after too many of them.

        Under steady load the replicas always differ a little, so the flag might otherwise never be
        cleared.
        """
        self.first_owned_diffs += 1
        if self.first_owned_diffs >= FIRST_OWNED_DIFFS_MAX:
            self.first_owned_only = False


class AntiEntropy(Task):
    """Runs this node's anti-entropy sessions with the other replicas of its partitions."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        partitions: Partitions,
        catch_up: CatchUp,
        generations: ReapGenerations,
        hints: Hints,
        background: BackgroundScheduler,
    ) -> None:
        self._shared = shared
        self._partitions = partitions
        self._catch_up = catch_up
        self._background = background
        self.env = shared.env
        self.timers = shared.timers
        # For each partition, the members with which this node runs anti-entropy.
        self._sync_peers: dict[int, tuple[int, ...]] = {}
        self._reader = ReplicaReader(
            shared, records, partitions, generations, background, self._sync_peers
        )
        self.missed = self._reader.missed
        self._rate = TransferRate()
        self._known_losses = catch_up.losses  # Their number in the last probe interval.
        self._transfers = self._reader.transfers
        # Examines the queries that wait for a transfer again.
        self._recheck_timer = Timer(shared.timers, self._wake)
        self._interval_us = shared.config.exchange_interval_ms * 1000
        self._number = first_request_number(shared.env)
        self._ready: deque[MerkleDiff] = deque()  # The diffs that are ready to run their next step.
        self._responder = AntiEntropyResponder(self._reader, self._on_refilling)
        self.sessions: dict[int, AntiEntropySession] = {}
        self._transfers.inflow.peers = self.sessions
        self.lag = ReplicationLag(
            shared, partitions, catch_up, hints, self.counterparts, self.expedite
        )
        self.shift = shared.ring.shift
        self.on_topology(range(shared.ring.partitions))
        self.missed.recover()

    def on_topology(self, changed: Sequence[int]) -> None:
        """Update the sessions after the assignments of the ``changed`` partitions have changed.

        Running diffs continue, unless they are routine and a move now waits for a new one.
        """
        sessions, sync_peers = self.sessions, self._sync_peers
        added: dict[int, list[int]] = {}  # The newly shared partitions, by member.
        for partition in changed:
            before, after = sync_peers.get(partition, ()), self._find_sync_peers(partition)
            if after == before:
                continue
            sync_peers[partition] = after
            for member in before:
                if member not in after:
                    sessions[member].share(partition, False)
                    self.missed.forget_partition(member, partition)
            for member in after:
                if member not in before:
                    added.setdefault(member, []).append(partition)
        for member in [peer for peer in sessions if not (sessions[peer].shared or peer in added)]:
            self._abandon_diff(sessions[member])
            self._responder.forget(member)
            sessions.pop(member).timer.close()
        for member in self._shared.ring.member_ids:
            partitions = added.get(member, ())
            session = sessions.get(member)
            if session is None and partitions:
                session = sessions[member] = AntiEntropySession(
                    self, member, self._shared.ring.is_remote(member)
                )
            if session is None:
                continue
            for partition in partitions:
                session.share(partition, True)
            if self.env.links[member].connected and not self._hurry(session):
                session.timer.start_within(self._jitter(EARLY_ROUND_DELAY.us))
        self.update_unavailable()

    def _hurry(self, session: AntiEntropySession) -> bool:
        """Start a round now if a replica waits for it, and return whether that is so."""
        if session.is_remote or not self._catch_up.waits_for(session.member):
            return False
        if not session.is_diff_required:
            session.diff = None
        session.backoff = Backoff(FIRST_RETRY_DELAY_US, VERIFY_DELAY.us)
        session.timer.start_within(0)
        return True

    def on_probe_interval(self) -> None:
        """Update what depends on the peers' connections and on this node's catch-up."""
        self.update_unavailable()
        self.missed.free_space_if_full()
        # A replica needs another comparison if, for example, its Raft log has skipped entries.
        if self._known_losses < self._catch_up.losses:
            for session in self.sessions.values():
                self._hurry(session)
        self._known_losses = self._catch_up.losses
        received = self.env.counters.exchange_received
        self._rate.record(self.env.now, received, self._catch_up.count > 0)

    def describe(self, status: StatusAnswer) -> None:
        """Add how fast this node receives records, and what limits its transfers."""
        status.transfer_rate = self._rate.per_second
        bottleneck = self._transfers.bottleneck or self._background.bottleneck
        status.transfer_limit = bottleneck.value if bottleneck else ""

    def update_unavailable(self) -> None:
        """Determine for which peers this node lists the keys that it writes."""
        links = self.env.links
        self.missed.set_unavailable(
            {
                member
                for member in self.sessions
                if member in links and links[member].state != RESPONSIVE
            }
        )

    def _find_sync_peers(self, partition: int) -> tuple[int, ...]:
        """Return the members with which this node compares its replica of a partition.

        Replicas that receive writes compare with each other, and with former owners that are still
        handing over their data. An owner also compares with the owners at the same preference list
        position in other regions.
        """
        shared = self._shared
        role = self._partitions.role_in(partition)
        if role in (ReplicaRole.NONE, ReplicaRole.FALLBACK):
            return ()
        members = shared.ring.write_replicas(partition)
        if role != ReplicaRole.DRAINING:
            members += shared.ring.keepers(partition)
        if role == ReplicaRole.OWNER:
            members += self.counterparts(partition)
        # After a region has canceled its leave, its nodes are both former owners and counterparts.
        return tuple([member for member in dict.fromkeys(members) if member != shared.me])

    def counterparts(self, partition: int) -> tuple[int, ...]:
        """Return the owners in other regions that are at this node's preference list position.

        If one region has fewer owners, each of them is paired with several owners of the other
        region.
        """
        shared = self._shared
        local_owners = shared.ring.owners(partition)
        counterparts: list[int] = []
        for entries in shared.ring.remote_entries:
            remote_owners = entries[partition].owners
            pairs = min(len(local_owners), len(remote_owners))
            position = local_owners.index(shared.me) % pairs
            counterparts += [
                owner for index, owner in enumerate(remote_owners) if index % pairs == position
            ]
        return tuple(counterparts)

    def _is_first(self, partition: int, member: int) -> bool:
        """Return whether this node and a remote member are both first owners of a partition."""
        ring = self._shared.ring
        return ring.owners(partition)[0] == self._shared.me and any(
            entries[partition].owners[0] == member for entries in ring.remote_entries
        )

    def _wake(self) -> None:
        self._background.wake(self)

    # Requested comparisons.

    def expedite(self, comparison: Comparison) -> None:
        """Schedule an early anti-entropy round with each peer that ``comparison`` involves."""
        for session in self.sessions.values():
            if comparison.partitions_for(session.member):
                session.timer.start_within(self._jitter(EARLY_ROUND_DELAY.us))

    def _requested(self, session: AntiEntropySession) -> list[int]:
        """Return the partitions that still need a requested comparison with a peer, sorted."""
        return sorted(
            {
                partition
                for comparison in self.lag.comparisons
                for partition in comparison.partitions_for(session.member)
            }
        )

    def _is_resyncing(self, session: AntiEntropySession) -> bool:
        """Return whether the first comparison since the peer connected is due and can succeed."""
        return (
            bool(session.uncompared)
            and self.env.links[session.member].connected
            and self._shared.store.writable
        )

    # Rounds.

    def on_open(self, member: int) -> None:
        """Schedule early anti-entropy with a member that has reconnected.

        Either node might have missed writes while they were disconnected.
        """
        session = self.sessions.get(member)
        if session is not None:
            self.update_unavailable()
            if not session.is_remote:
                session.uncompared = session.shared.copy()
                session.diff_predates_connection = True
            session.failures = session.rounds = 0
            session.timer.start_within(self._jitter(EARLY_ROUND_DELAY.us))

    def on_control_reconnected(self, member: int) -> None:
        """Abandon the running diff and retry soon, because a control connection was replaced.

        Queries and responses travel on different control connections, one in each direction. If
        either was replaced, the last query or its response may have been lost.
        """
        session = self.sessions.get(member)
        if session is not None and session.diff is not None:
            session.diff = None
            session.timer.start(self._jitter(EARLY_ROUND_DELAY.us))

    def on_lost(self, member: int) -> None:
        """Abandon all anti-entropy work with a member whose connection has closed."""
        session = self.sessions.get(member)
        if session is not None:
            self.update_unavailable()
            session.equal_since = NOT_COMPARED
            session.first_owned_only = session.is_remote
            session.first_owned_diffs = 0
            session.peer_completeness = NO_COMPLETENESS_REPORT
            self._abandon_diff(session)
            self._responder.forget(member)

    def on_arriving(self, member: int, bytes_per_second: int) -> None:
        """Called while a slow transfer of a member's batches to this node advances."""
        self._transfers.on_arriving(member, bytes_per_second)

    def on_due(self, session: AntiEntropySession) -> None:
        """Start an anti-entropy round, unless a Merkle diff is still running.

        A diff that has timed out is abandoned first.
        """
        env = self.env
        diff = session.diff
        if diff is not None:
            timeout = DIFF_TIMEOUT.us << min(session.failures, TIMEOUT_DOUBLINGS_MAX)
            expires_at = env.progress[session.member].deadline(diff.progress_at, timeout)
            if env.now < expires_at:
                session.timer.start_at(expires_at)
                return
            self._abandon_diff(session)
        member = session.member
        digest = self._digest(session)
        is_catching_up = self._catch_up.waits_for(member)
        is_requested = bool(self._requested(session)) or self._is_resyncing(session)
        asks = is_catching_up or is_requested
        message = AntiEntropyDigest(self._shared.ring.epoch, digest or 0, digest is not None, asks)
        if env.send(member, message):
            env.counters.exchange_rounds += 1
        # The two nodes take turns starting anti-entropy rounds, one interval apart, so this node
        # normally waits two intervals. Retry sooner if this node is waiting for a comparison to
        # complete, because the current round might not complete one. For example, nothing is
        # compared while one node has an older topology.
        retry_soon = is_requested or (
            is_catching_up and (digest is None or bool(self._partitions.with_unsynced_owners))
        )
        session.rounds += 1
        if retry_soon:
            session.timer.start(self._jitter(session.backoff.next_pause_us()))
        else:
            self._schedule_round(session, 2 * self._interval_us)

    def _schedule_round(self, session: AntiEntropySession, routine_delay_us: int) -> None:
        """Schedule the next routine round, or an earlier one if a replica needs another region.

        In a new cluster, a round between regions counts only once both nodes have synced within
        their own regions, and reads wait for that. The pauses grow, because a node may be down.
        """
        delay_us = routine_delay_us
        if session.is_remote and self._catch_up.waits_for(session.member):
            delay_us = min(delay_us, (session.rounds + 1) * EARLY_ROUND_DELAY.us)
        session.timer.start(self._jitter(delay_us))

    def _jitter(self, time: int) -> int:
        """Add up to 12.5% of jitter to ``time``, to spread out the anti-entropy rounds."""
        return time - time // 8 + self.env.random.randrange(time // 4 + 1)

    def _digest(self, session: AntiEntropySession) -> int | None:
        """Return the hash over all partitions shared with the peer, or None if not yet known."""
        trees = self._reader.trees
        if trees.stale_count and any(
            trees.first_stale(first, end) >= 0 for first, end in session.spans
        ):
            return None
        synced = self._partitions.synced
        if self._partitions.initializing and any(synced[p] < 0 for p in session.partitions):
            return None
        return trees.digest(session.spans)

    def on_message(self, member: int, message: AnyAntiEntropyMessage) -> None:
        """Handle an anti-entropy message from a member."""
        session = self.sessions.get(member)
        if session is None:
            return
        match message:
            case AntiEntropyDigest():
                self._on_digest(session, message)
            case RegionInflow():
                self._transfers.inflow.on_notice(member, message)
                # Fetch the records soon. If no further notice comes, all have arrived by then, or
                # at the latest shortly before this notice expires.
                start_round = partial(session.timer.start_within, 0)
                interval_us = INFLOW_NOTICE_INTERVAL.us
                delays = (interval_us, TRANSFER_PAUSE.us - interval_us)
                for delay_us in delays if message.is_arriving else (0,):
                    self.timers.at(self.env.now + delay_us, start_round)
            case CompleteReplicas():
                session.peer_completeness = message
            case (
                BlocksQuery()
                | MissedKeysQuery()
                | LeavesQuery()
                | RecordsQuery()
                | SubrangesQuery()
            ):
                if message.number != session.peer_diff_number:
                    session.peer_diff_number = message.number
                    session.count_diff()
                if session.is_remote and member < self._shared.me:
                    self._yield_to(session)
                self._responder.queue_query(member, message)
                self._wake()
            case _:
                diff = session.diff
                if diff is not None and diff.number == message.number:
                    diff.on_response(message)
                    self.resume(diff)

    def _yield_to(self, session: AntiEntropySession) -> None:
        """Abandon this node's Merkle diff if the peer started its own at about the same time.

        Otherwise both diffs would send the same records between the regions.
        """
        diff, is_catching_up = session.diff, self._catch_up.waits_for(session.member)
        if diff is not None and not (diff.repaired or is_catching_up or session.comparisons):
            session.diff = None

    def _on_refilling(self, member: int) -> None:
        """Abandon this node's routine Merkle diff with a peer that is fetching records in bulk.

        The peer's diff repairs both sides, and much faster. This node's diff would only list keys
        that the peer is about to fetch.
        """
        session = self.sessions.get(member)
        if session is None or session.is_remote:
            return
        if session.diff is not None and not session.is_diff_required:
            session.diff = None
            session.timer.start_within(self._interval_us)

    def _on_digest(self, session: AntiEntropySession, theirs: AntiEntropyDigest) -> None:
        env, epoch = self.env, self._shared.ring.epoch
        if theirs.epoch != epoch:
            # Do not compare digests while the two nodes have different topologies, because they may
            # disagree on which partitions they share. Gossip will spread the newer topology.
            return
        digest = self._digest(session)
        if theirs.wants_digest:
            if self._shared.ring.remote_entries:
                env.send(session.member, self._completeness_report(session))
            env.send(session.member, AntiEntropyDigest(epoch, digest or 0, digest is not None))
        if theirs.is_valid and theirs.digest == digest:
            # The two nodes have identical records, so abandon any running Merkle diff. The diff
            # might be stuck waiting for a response that was lost.
            session.diff = None
            session.uncompared.clear()
            self.missed.forget_all(session.member)
            env.counters.exchange_equal += 1
            if session.equal_since < 0:
                session.equal_since = env.now
            for comparison in self.lag.comparisons:
                comparison.mark_compared(session.member, session.partitions)
            session.failures = 0
            session.first_owned_only = False
            if self._catch_up.busy:
                waiting = self._catch_up.waiting_for(session.member)
                shared = [partition for partition in waiting if partition in session.shared]
                self._caught_up(session, shared, self._catch_up.losses, epoch)
            self._schedule_round(session, self._interval_us)
            return
        if session.diff is not None:
            return
        if theirs.is_valid and digest is not None:
            session.equal_since = UNEQUAL
        # Start a Merkle diff, unless the peer has asked for this node's digest (the hash over all
        # shared records). In that case the peer starts the diff itself.
        if not theirs.wants_digest:
            self._begin_diff(session)
        elif not session.is_remote and self._catch_up.waits_for(session.member):
            # Only this node's own diff counts for catching up. Ask again soon, because the peer
            # cannot have responded to an earlier request if its connection has only just opened.
            session.timer.start_within(EARLY_ROUND_DELAY.us)

    def _completeness_report(self, session: AntiEntropySession) -> CompleteReplicas:
        """Return a report of the partitions for which this node has all records."""
        partitions = self._partitions
        writable = [
            partition for partition in session.partitions if partitions.writable[partition] >= 0
        ]
        return CompleteReplicas(
            partitions.bitmap(
                partition for partition in writable if not partitions.behind[partition]
            ),
            partitions.bitmap(
                partition for partition in writable if partitions.waits_only_for_remote(partition)
            ),
        )

    # Merkle diffs.

    def _begin_diff(self, session: AntiEntropySession) -> None:
        """Start a Merkle diff, unless the peer is running one or the diff can be deferred."""
        env = self.env
        is_catching_up = self._catch_up.waits_for(session.member)
        requested = [] if session.first_owned_only else self._requested(session)
        thorough = is_catching_up or bool(requested)
        if not thorough and (self._responder.is_serving(session.member) or self._defers(session)):
            session.timer.start_within(self._interval_us)
            return
        for partition in list(filter(self._shared.space.pauses, session.uncompared)):
            del session.uncompared[partition]  # Its transfer compares it when there is room.
        self._number += 1
        spans, session.compared = session.spans, session.partitions
        if session.first_owned_only and not thorough:
            session.compared = [
                partition
                for partition in session.partitions
                if self._is_first(partition, session.member)
            ]
            spans = spans_of(session.compared, self.shift)
        elif requested and not is_catching_up:
            spans, session.compared = spans_of(requested, self.shift), requested
        elif is_catching_up and not session.backoff.is_at_limit:
            # Later attempts cover all partitions, so that a partition which cannot catch up does
            # not keep the others from being compared.
            awaited = {*self._catch_up.waiting_for(session.member), *requested, *session.uncompared}
            session.compared = [number for number in session.partitions if number in awaited]
            spans = spans_of(session.compared, self.shift)
        session.comparisons = self.lag.comparisons if thorough else []
        session.is_diff_required = thorough
        session.diff_predates_connection = False
        # Records from another region spread at once, or the other owners would fetch them too.
        is_spreading = not session.is_remote and self._transfers.inflow.is_link_slow
        diff = MerkleDiff(
            self._reader,
            session.member,
            session.busy_leaves,
            self._number,
            spans,
            thorough or is_spreading or self._is_resyncing(session),
            self.resume,
            self._first_partition(session, is_catching_up),
        )
        session.diff = diff
        session.losses = self._catch_up.losses
        session.epoch = self._shared.ring.epoch
        env.counters.exchange_narrowed += 1
        session.timer.start(DIFF_TIMEOUT.us)
        self.resume(diff)

    def _defers(self, session: AntiEntropySession) -> bool:
        """Decide whether to skip this Merkle diff with a peer in another region.

        Under load, the digests of two regions always differ by the writes in flight, and a diff
        would send many hashes only to find nothing. Every second diff is therefore skipped while
        writes are reaching the other region normally. The remaining diffs still find lasting
        differences, such as damaged records.
        """
        may_defer = not session.has_deferred and not session.first_owned_only
        session.has_deferred = may_defer and self.lag.is_streaming_to(session.member)
        return session.has_deferred

    def _first_partition(self, session: AntiEntropySession, is_catching_up: bool) -> int:
        """Return the partition at which to start a Merkle diff.

        If a node lacks records, its diff with each peer starts at a different partition, so that
        the peers do not send the same records.
        """
        if is_catching_up:
            index, count = list(self.sessions).index(session.member), len(self.sessions)
        elif session.uncompared:
            # Either node may start this diff, so both must compute the same partition.
            count = len(self.sessions) + 1
            index = (self._shared.me + session.member) % count
        else:
            return 0
        return session.compared[len(session.compared) * index // count] if session.compared else 0

    def resume(self, diff: MerkleDiff) -> None:
        """Queue the next step of a Merkle diff, after any pause that the diff has requested."""
        session = self.sessions.get(diff.member)
        if session is None or session.diff is not diff:
            return
        if diff.pause_until > self.env.now:
            self.timers.at(diff.pause_until, partial(self.resume, diff))
            return
        if diff not in self._ready:
            self._ready.append(diff)
        self._wake()

    @override
    def work_for(self, allowance: int) -> int:
        cost = self._responder.work_for(allowance)
        if cost:
            return cost
        if self._responder.has_waiting_queries:
            self._recheck_timer.start_within(WAIT_US)
        while self._ready:
            diff = self._ready.popleft()
            session = self.sessions.get(diff.member)
            if session is None or session.diff is not diff:
                continue
            reached = diff.reached
            cost = diff.work_for(allowance)
            if (self._catch_up.busy or session.uncompared) and diff.reached > reached:
                passed = diff.synced_partitions(session.compared, reached)
                self._caught_up(session, passed, session.losses, session.epoch)
                if not (diff.undelivered or session.diff_predates_connection):
                    for partition in passed:
                        session.uncompared.pop(partition, None)
            if diff.finished:
                self._end(session, diff)
            elif not diff.waiting:
                self.resume(diff)
            return cost
        return 0

    def _end(self, session: AntiEntropySession, diff: MerkleDiff) -> None:
        session.diff = None
        if diff.failed or diff.undelivered:
            session.failures += 1
            pause_us = doubled_pause_us(EARLY_ROUND_DELAY.us, self._interval_us, session.failures)
            session.timer.start(self._jitter(pause_us))
            return
        session.failures = 0
        session.peer_completeness = NO_COMPLETENESS_REPORT
        was_partial, session.first_owned_only = (
            session.first_owned_only,
            session.first_owned_only and diff.repaired > NORMAL_REPAIRS_MAX,
        )
        session.count_diff()
        for comparison in session.comparisons:
            comparison.mark_compared(session.member, diff.synced_partitions(session.compared))
        is_unfinished = (diff.uncertain and self._catch_up.busy) or self._requested(session)
        if self._catch_up.waits_for(session.member) and not session.is_remote:
            session.timer.start(self._jitter(session.backoff.next_pause_us()))
        elif diff.repaired or was_partial or is_unfinished or self._is_resyncing(session):
            session.timer.start(self._jitter(VERIFY_DELAY.us))
        else:
            self._schedule_round(session, self._interval_us)

    def _caught_up(
        self, session: AntiEntropySession, partitions: list[int], losses: int, epoch: int
    ) -> None:
        report, catch_up = session.peer_completeness, self._catch_up
        complete = {number for number in partitions if is_set(report.complete, number)}
        regional = {number for number in partitions if is_set(report.locally_complete, number)}
        done = catch_up.on_synced(session.member, partitions, losses, epoch, complete, regional)
        if done:
            self.env.report("caught_up", partitions=done, still_behind=catch_up.count)

    def _abandon_diff(self, session: AntiEntropySession) -> None:
        if session.diff is not None:
            session.diff = None
            session.failures += 1
