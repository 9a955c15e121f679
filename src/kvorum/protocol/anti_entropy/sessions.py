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

To verify the replication lag (``region_lag.py``), a node can request a ``Comparison``. Rounds then
run in quick succession until the requested partitions have been compared completely.
"""

from collections import deque
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvorum.model.merkle import spans_of
from kvorum.protocol.anti_entropy.comparison import Comparison
from kvorum.protocol.anti_entropy.merkle_diff import Descent, Reading
from kvorum.protocol.anti_entropy.region_lag import Lag
from kvorum.protocol.anti_entropy.responder import Answerer
from kvorum.protocol.background_scheduler import BackgroundScheduler, Task
from kvorum.protocol.environment import first_request_number
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.partition_state import Partitions, ReplicaRole, is_set
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import NOT_COMPARED, UNEQUAL
from kvorum.wire.messages.anti_entropy import (
    BlocksQuery,
    EntriesQuery,
    ExchangeDigest,
    Exchanging,
    LeavesQuery,
    StretchesQuery,
    WholeCopies,
)

SOON: Final = 100_000  # Delay of a round that should run soon, for example after a new connection.
CHECK: Final = 500_000  # Delay between the end of a diff and the round that verifies its result.
STEP_PATIENCE: Final = 10_000_000  # A diff is abandoned if it makes no progress for this long.
# The timeout doubles after each consecutive failure, up to this many times, because the peer may
# just be slow.
PATIENCE_DOUBLINGS: Final = 3
# Under load, a diff can repair up to this many records even if there was no network partition.
FEW: Final = 100
# After this many diffs by either side, two regions compare all partitions, however many records
# still differ.
FIRSTS_DESCENTS_MAX: Final = 4
NO_COPIES: Final = WholeCopies(b"", b"")


class Session:
    """The anti-entropy state for one peer. It persists across connections."""

    __slots__ = (
        "_due",
        "_exchange",
        "_partitions",
        "_spans",
        "busy_leaves",
        "compared",
        "comparisons",
        "descent",
        "epoch",
        "equal_since",
        "failures",
        "firsts",
        "firsts_descents",
        "has_deferred",
        "is_far",
        "losses",
        "member",
        "peer_descent",
        "shared",
        "told",
    )  # fmt: skip

    def __init__(self, exchange: "Exchange", member: int, is_far: bool = False) -> None:
        self._exchange = exchange
        self.member = member
        self.is_far = is_far  # Whether the peer is in another region.
        # Whether the next diff is limited to the partitions in which both nodes are the first
        # owner.
        self.firsts = is_far
        # Number of diffs by either side since ``first_owned_only`` was set.
        self.firsts_descents = 0
        # Whether the last diff was skipped (see ``AntiEntropy._defers``).
        self.has_deferred = False
        self.peer_descent = -1  # The sequence number of the peer's latest diff.
        self.compared: list[int] = []  # The partitions that the current diff compares.
        # The comparison requests that the current diff serves.
        self.comparisons: list[Comparison] = []
        self.told = NO_COPIES  # The peer's latest report of which of its replicas are complete.
        # The partitions that both nodes hold. Change them only through ``share``.
        self.shared: dict[int, None] = {}
        self._partitions: list[int] = []  # Cache for ``partitions``, or empty.
        self._spans: list[tuple[int, int]] = []  # Cache for ``spans``, or empty.
        self.descent: Descent | None = None
        # For each leaf, the number of diffs in which it was busy.
        self.busy_leaves: dict[int, int] = {}
        self.losses = 0  # The value of ``CatchUp.losses`` when the current diff began.
        self.epoch = 0  # The topology epoch when the current diff began.
        # The time since which all rounds have found equal digests, or ``UNEQUAL`` or
        # ``NOT_COMPARED``.
        self.equal_since = NOT_COMPARED
        self.failures = 0  # Number of consecutive diffs that failed.
        self._due = -1  # Time of the next round, or -1 if none is scheduled.

    def share(self, partition: int, is_shared: bool) -> None:
        """Add a partition to the shared partitions, or remove it."""
        if is_shared:
            self.shared[partition] = None
        else:
            del self.shared[partition]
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
            self._spans = spans_of(self.partitions, self._exchange.shift)
        return self._spans

    @property
    def equal_for(self) -> int:
        """The number of microseconds for which all shared records have been equal.

        The value is ``UNEQUAL`` if the records differ, and ``NOT_COMPARED`` if they have not been
        compared.
        """
        since = self.equal_since
        return self._exchange.env.now - since if since >= 0 else since

    def count_descent(self) -> None:
        """Count a diff by either side, so that steady load cannot keep ``first_owned_only`` set."""
        self.firsts_descents += 1
        if self.firsts_descents >= FIRSTS_DESCENTS_MAX:
            self.firsts = False

    def due(self, time: int) -> None:
        """Schedule the next round for ``time``."""
        self._due = time
        self._exchange.timers.at(time, self.on_timer)

    def sooner(self, time: int) -> None:
        """Schedule the next round for ``time``, unless it is already scheduled earlier."""
        if self._due < 0 or time < self._due:
            self.due(time)

    def on_timer(self) -> None:
        """Start the next round, unless it has been rescheduled."""
        if 0 <= self._due <= self._exchange.env.now:
            self._due = -1
            self._exchange.on_due(self)


class Exchange(Task):
    """Runs this node's anti-entropy sessions with the other replicas of its partitions."""

    __slots__ = (
        "_answerer",
        "_background",
        "_catch_up",
        "_interval",
        "_number",
        "_partitions",
        "_reading",
        "_ready",
        "_shared",
        "_sharers",
        "env",
        "lag",
        "sessions",
        "shift",
        "timers",
    )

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
        self._reading = Reading(shared, records, partitions, generations, background)
        self._interval = shared.config.exchange_interval_ms * 1000
        self._number = first_request_number(shared.env)
        self._ready: deque[Descent] = deque()  # The diffs that are ready to run their next step.
        self._answerer = Answerer(self._reading)
        self.sessions: dict[int, Session] = {}
        self.lag = Lag(shared, partitions, catch_up, hints, self)
        # For each partition, the members with which this node compares it.
        self._sharers: dict[int, tuple[int, ...]] = {}
        self.shift = shared.ring.shift
        self.on_topology(range(shared.ring.partitions))

    def on_topology(self, changed: Sequence[int]) -> None:
        """Update the sessions after the assignments of the ``changed`` partitions have changed.

        Running diffs continue.
        """
        sessions, known = self.sessions, self._sharers
        added: dict[int, list[int]] = {}  # The newly shared partitions, by member.
        for partition in changed:
            before, now = known.get(partition, ()), self._find_sharers(partition)
            if now == before:
                continue
            known[partition] = now
            for member in before:
                if member not in now:
                    sessions[member].share(partition, False)
            for member in now:
                if member not in before:
                    added.setdefault(member, []).append(partition)
        for member in [each for each in sessions if not (sessions[each].shared or each in added)]:
            self._drop(sessions[member])
            self._answerer.forget(member)
            del sessions[member]
        for member in self._shared.ring.member_ids:
            partitions = added.get(member, ())
            session = sessions.get(member)
            if session is None and partitions:
                session = sessions[member] = Session(self, member, self._shared.ring.is_far(member))
            if session is None:
                continue
            for partition in partitions:
                session.share(partition, True)
            if self.env.links[member].connected:
                session.sooner(self.env.now + self._spread(SOON))

    def _find_sharers(self, partition: int) -> tuple[int, ...]:
        """Return the members with which this node compares its replica of a partition.

        Replicas that receive writes compare with each other and with draining replicas. Owners also
        compare with their counterparts in other regions.
        """
        shared = self._shared
        part = self._partitions.role_in(partition)
        if part in (ReplicaRole.NONE, ReplicaRole.FALLBACK):
            return ()
        members = shared.ring.takers(partition)
        if part != ReplicaRole.DRAINING:
            members += shared.ring.keepers(partition)
        if part == ReplicaRole.OWNER:
            members += self.counterparts(partition)
        return tuple([each for each in members if each != shared.me])

    def counterparts(self, partition: int) -> tuple[int, ...]:
        """Return the owners in other regions that have the same preference list position as this
        node.

        If one region has fewer owners, each of them is paired with several owners of the other
        region.
        """
        shared = self._shared
        near = shared.ring.owners(partition)
        found: list[int] = []
        for entries in shared.ring.far:
            far = entries[partition].owners
            least = min(len(near), len(far))
            place = near.index(shared.me) % least
            found += [owner for at, owner in enumerate(far) if at % least == place]
        return tuple(found)

    def _is_first(self, partition: int, member: int) -> bool:
        """Return whether this node and a remote member are each the partition's first owner in
        their region.
        """
        ring = self._shared.ring
        return ring.owners(partition)[0] == self._shared.me and any(
            entries[partition].owners[0] == member for entries in ring.far
        )

    def _wake(self) -> None:
        self._background.wake(self)

    # Requested comparisons.

    def hasten(self, comparison: Comparison) -> None:
        """Schedule an early round with each peer that a new comparison needs."""
        for session in self.sessions.values():
            if comparison.partitions_for(session.member):
                session.sooner(self.env.now + self._spread(SOON))

    def _requested(self, session: Session) -> list[int]:
        """Return the sorted partitions for which a complete comparison with a peer
        was requested.
        """
        return sorted(
            {
                partition
                for comparison in self.lag.comparisons
                for partition in comparison.partitions_for(session.member)
            }
        )

    # Rounds.

    def on_open(self, member: int) -> None:
        """Schedule an early round after a new connection, because either side may have missed
        writes.
        """
        session = self.sessions.get(member)
        if session is not None:
            session.failures = 0
            session.sooner(self.env.now + self._spread(SOON))

    def on_new_path(self, member: int) -> None:
        """Abandon the running diff and schedule an early round, because a control connection is
        new.

        Queries and responses travel on different control connections, one in each direction. If
        either was replaced, the last query or its response may have been lost.
        """
        session = self.sessions.get(member)
        if session is not None and session.descent is not None:
            session.descent = None
            session.due(self.env.now + self._spread(SOON))

    def on_lost(self, member: int) -> None:
        """Abandon all anti-entropy work with a member whose connection has closed."""
        session = self.sessions.get(member)
        if session is not None:
            session.equal_since = NOT_COMPARED
            session.firsts = session.is_far
            session.firsts_descents = 0
            session.told = NO_COPIES
            self._drop(session)
            self._answerer.forget(member)

    def on_due(self, session: Session) -> None:
        """Start a round, unless a diff is running. A diff that has timed out is abandoned first."""
        env = self.env
        if self.sessions.get(session.member) is not session:
            return  # This node no longer shares any partition with the member.
        descent = session.descent
        if descent is not None:
            patience = STEP_PATIENCE << min(session.failures, PATIENCE_DOUBLINGS)
            if env.now - descent.heard_at < patience:
                session.due(descent.heard_at + patience)
                return
            self._drop(session)
        member = session.member
        digest = self._digest(session)
        waits = self._catch_up.waits_for(member)
        is_requested = bool(self._requested(session))
        asks = waits or is_requested
        message = ExchangeDigest(self._shared.ring.epoch, digest or 0, digest is not None, asks)
        if env.send(member, message):
            env.counters.exchange_rounds += 1
        # Normally the peer starts the next round after one interval, so this node waits for two.
        # Retry sooner if this node needs the result and the round may not provide it. For example,
        # digests are not compared while one node has an older topology.
        again = is_requested or (
            waits and (digest is None or bool(self._partitions.with_unsynced_owners))
        )
        session.due(env.now + self._spread(CHECK if again else 2 * self._interval))

    def _spread(self, time: int) -> int:
        """Add up to 12.5% of jitter to ``time``, so that the rounds of different pairs do not
        coincide.
        """
        return time - time // 8 + self.env.random.randrange(time // 4 + 1)

    def _digest(self, session: Session) -> int | None:
        """Return the hash over all partitions shared with the peer, or None if it
        is not known yet.
        """
        trees = self._reading.trees
        if trees.stale_count and any(
            trees.first_stale(first, end) >= 0 for first, end in session.spans
        ):
            return None
        copied = self._partitions.synced
        if self._partitions.initializing and any(copied[p] < 0 for p in session.partitions):
            return None
        return trees.digest(session.spans)

    def on_message(self, member: int, message: Exchanging) -> None:
        """Handle an anti-entropy message from a member."""
        session = self.sessions.get(member)
        if session is None:
            return
        match message:
            case ExchangeDigest():
                self._on_digest(session, message)
            case WholeCopies():
                session.told = message
            case BlocksQuery() | LeavesQuery() | EntriesQuery() | StretchesQuery():
                if message.number != session.peer_descent:
                    session.peer_descent = message.number
                    session.count_descent()
                if session.is_far and member < self._shared.me:
                    self._yield_to(session)
                self._answerer.queue_query(member, message)
                self._wake()
            case _:
                descent = session.descent
                if descent is not None and descent.number == message.number:
                    descent.on_answer(message)
                    self.go_on(descent)

    def _yield_to(self, session: Session) -> None:
        """Abandon this node's diff if it began while the peer's first query was still in flight.

        Otherwise both diffs would send the same records between the regions.
        """
        descent, waits = session.descent, self._catch_up.waits_for(session.member)
        if descent is not None and not (descent.found or waits or session.comparisons):
            session.descent = None

    def _on_digest(self, session: Session, theirs: ExchangeDigest) -> None:
        env, epoch = self.env, self._shared.ring.epoch
        if theirs.epoch != epoch:
            # The nodes may disagree on which partitions they share. Gossip will spread the newer
            # topology.
            return
        digest = self._digest(session)
        if theirs.asks:
            if self._shared.ring.far:
                env.send(session.member, self._whole_copies(session))
            env.send(session.member, ExchangeDigest(epoch, digest or 0, digest is not None))
        if theirs.known and theirs.digest == digest:
            # A running diff is no longer needed. It may be waiting for a response that was lost
            # with the peer's connection.
            session.descent = None
            env.counters.exchange_equal += 1
            if session.equal_since < 0:
                session.equal_since = env.now
            for comparison in self.lag.comparisons:
                comparison.note_compared(session.member, session.partitions)
            session.failures = 0
            session.firsts = False
            if self._catch_up.busy:
                self._caught_up(session, session.partitions, self._catch_up.losses, epoch)
            session.due(env.now + self._spread(self._interval))
            return
        if session.descent is not None:
            return
        if theirs.known and digest is not None:
            session.equal_since = UNEQUAL
        if not theirs.asks:  # A peer that asks for this node's digest starts the diff itself.
            self._begin_descent(session)

    def _whole_copies(self, session: Session) -> WholeCopies:
        """Return a report of which of this node's replicas are complete."""
        partitions = self._partitions
        taken = [each for each in session.partitions if partitions.writable[each] >= 0]
        return WholeCopies(
            partitions.bitmap(each for each in taken if not partitions.behind[each]),
            partitions.bitmap(each for each in taken if partitions.waits_only_for_remote(each)),
        )

    # Merkle diffs.

    def _begin_descent(self, session: Session) -> None:
        """Start a diff, unless the peer is already running one or it can wait for a later round."""
        env = self.env
        waits = self._catch_up.waits_for(session.member)
        requested = [] if session.firsts else self._requested(session)
        thorough = waits or bool(requested)
        if not thorough and (self._answerer.is_asked_by(session.member) or self._defers(session)):
            session.sooner(env.now + self._interval)
            return
        self._number += 1
        spans, session.compared = session.spans, session.partitions
        if session.firsts and not thorough:
            session.compared = [
                each for each in session.partitions if self._is_first(each, session.member)
            ]
            spans = spans_of(session.compared, self.shift)
        elif requested and not waits:
            spans, session.compared = spans_of(requested, self.shift), requested
        session.comparisons = self.lag.comparisons if thorough else []
        descent = Descent(
            self._reading,
            session.member,
            session.busy_leaves,
            self._number,
            spans,
            thorough,
            self.go_on,
            self._first_partition(session) if waits else 0,
        )
        session.descent = descent
        session.losses = self._catch_up.losses
        session.epoch = self._shared.ring.epoch
        env.counters.exchange_narrowed += 1
        session.due(env.now + STEP_PATIENCE)
        self.go_on(descent)

    def _defers(self, session: Session) -> bool:
        """Decide whether to skip this diff with a peer in another region.

        Under load, the digests of two regions always differ by the writes in flight, and a diff
        would send many hashes only to find nothing. So while streaming works, every second diff is
        skipped. The remaining diffs still find lasting differences, such as damaged records.
        """
        may_defer = not session.has_deferred and not session.firsts
        session.has_deferred = may_defer and self.lag.is_streaming_to(session.member)
        return session.has_deferred

    def _first_partition(self, session: Session) -> int:
        """Return the partition at which to start a diff while this node is catching up.

        Each peer gets a different starting point, so that no two peers send the same records.
        """
        place = list(self.sessions).index(session.member)
        return session.partitions[len(session.partitions) * place // len(self.sessions)]

    def go_on(self, descent: Descent) -> None:
        """Queue the next step of a diff, after its pause if it has one."""
        session = self.sessions.get(descent.member)
        if session is None or session.descent is not descent:
            return
        if descent.pause_until > self.env.now:
            self.timers.at(descent.pause_until, partial(self.go_on, descent))
            return
        if descent not in self._ready:
            self._ready.append(descent)
        self._wake()

    def work_for(self, allowance: int) -> int:
        cost = self._answerer.work_for(allowance)
        if cost:
            return cost
        while self._ready:
            descent = self._ready.popleft()
            session = self.sessions.get(descent.member)
            if session is None or session.descent is not descent:
                continue
            reached = descent.reached
            cost = descent.work_for(allowance)
            if self._catch_up.busy and descent.reached > reached:
                passed = descent.settled(session.compared, reached)
                self._caught_up(session, passed, session.losses, session.epoch)
            if descent.over:
                self._end(session, descent)
            elif not descent.waiting:
                self.go_on(descent)
            return cost
        return 0

    def _end(self, session: Session, descent: Descent) -> None:
        env = self.env
        session.descent = None
        if descent.broken or descent.undelivered:
            session.failures += 1
            session.due(env.now + self._spread(min(SOON << session.failures, self._interval)))
            return
        session.failures = 0
        session.told = NO_COPIES
        was_part, session.firsts = session.firsts, session.firsts and descent.found > FEW
        session.count_descent()
        for comparison in session.comparisons:
            comparison.note_compared(session.member, descent.settled(session.compared))
        is_unfinished = (descent.uncertain and self._catch_up.busy) or self._requested(session)
        if descent.found or was_part or is_unfinished:
            session.due(env.now + self._spread(CHECK))
        else:
            session.due(env.now + self._spread(self._interval))

    def _caught_up(self, session: Session, partitions: list[int], losses: int, epoch: int) -> None:
        whole = self._find_whole(session, partitions)
        catch_up = self._catch_up
        done = catch_up.on_synced(session.member, partitions, losses, epoch, whole)
        if done:
            self.env.report("caught_up", partitions=done, still_behind=catch_up.count)

    def _find_whole(self, session: Session, partitions: list[int]) -> dict[int, None]:
        """Return the partitions that are now complete here, because the peer's replica was
        complete.

        In a cluster of two regions, a partition is also complete if both replicas were waiting only
        for the other region, because no other node can have more records than the two together.
        """
        told, copies, ring = session.told, self._partitions, self._shared.ring
        if told is NO_COPIES:
            return {}
        completes = len(ring.far) == 1 and ring.is_far(session.member)
        return {
            each: None
            for each in partitions
            if is_set(told.whole, each)
            or (completes and copies.waits_only_for_remote(each) and is_set(told.all_met, each))
        }

    def _drop(self, session: Session) -> None:
        if session.descent is not None:
            session.descent = None
            session.failures += 1
