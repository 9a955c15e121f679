"""Hinted handoff: sends hints to their owner, oldest first, once it is available again.

The stored hints are the work list, so an interrupted handoff resumes where it stopped. Each hint is
sent as an ordinary put. It is removed once the owner has the record on disk (or in memory, if the
owner keeps nothing on disk), unless another write has been merged into the hint in the meantime.
Sending a hint twice is harmless. See section 4.6 of the Dynamo paper.

**Flow control** protects a node that has just returned from being flooded. Each node that has hints
for it sends an *offer* once a second, with the size of its backlog. The owner responds with a
*credit*, which limits how much the sender may have in flight. The total credit is divided among all
senders. From the difference between two offers, the owner learns how many hints it has received,
and charges them to its own background budget. A sender's final offer is zero. A few hints are sent
before any credit arrives, because after a short outage they are often the whole backlog, and reads
on the owner miss these writes until then.

If an owner refuses a hint, the sender backs off exponentially.

After a partition has moved, hints for members that no longer own it are sent to all current owners.
If this node is the only owner, it stores them as ordinary records.
"""

from typing import Final, NamedTuple

from kvorum.base.durations import HINT_CREDIT, HINT_OFFER_INTERVAL
from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.model.key_hashing import SPACE_HINTS, table_id_of
from kvorum.model.records.stored_record import NO_LOCAL_DOT, with_local_dot
from kvorum.protocol.background.scheduler import (
    BYTES_SHIFT,
    RECORD_READ,
    RECORD_SENT,
    BackgroundScheduler,
    Task,
)
from kvorum.protocol.hints.hint_store import HINTS_PER_LOAD_STEP, Backlog, Hints
from kvorum.protocol.replicas.actions import HAND_OVER
from kvorum.protocol.replicas.merge_remote import Merger
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_sender import LOST, RecordSender
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.timers import RETRY_PAUSE_MAX_US, RETRY_PAUSE_US, default_backoff
from kvorum.wire.batch_client import (
    LATER,
    MALFORMED,
    NOT_ASSIGNED,
    OK,
    OTHER_EPOCH,
    RESPONSIVE,
    STALE_GENERATION,
)
from kvorum.wire.messages.handoff import HandoffCredit, HandoffOffer

# Maximum number of hints in flight to this node, from all senders together.
CREDIT_ENTRIES: Final = 256
CREDIT_BYTES: Final = 4 << 20
# Maximum number of hints in flight to an owner that has not yet said how many it can accept.
INITIAL_CREDIT_ENTRIES: Final = 8
INITIAL_CREDIT_BYTES: Final = 64 << 10
# When an owner refuses a hint, that one hint can be postponed while the owner's other hints are
# still sent. This is the maximum number of postponed hints per owner.
PARKED_MAX: Final = 1_000
# Refusal statuses that affect just one hint. The owner's other hints can still be sent.
KEY_REFUSALS: Final = (MALFORMED, NOT_ASSIGNED)
# Refusals which mean that the record was outdated, and must be read and sent again.
REREAD_STATUSES: Final = (LATER, STALE_GENERATION, OTHER_EPOCH)


class Recipient:
    """The state of hinted handoff to one owner: the hints in flight, and the owner's limit."""

    def __init__(self) -> None:
        # The keys and the total size of the hints in flight.
        self.in_flight: dict[bytes, None] = {}
        self.bytes = 0
        self.credit_entries = 0
        self.credit_bytes = 0
        self.credit_until = -1
        self.offered_at = -HINT_OFFER_INTERVAL.us
        # After the owner has refused a hint, no hints are sent to it before this time.
        self.not_before = 0
        self.backoff = default_backoff()
        # For each key whose hint is postponed, for example after a refusal, the time of the next
        # attempt.
        self.parked: dict[bytes, int] = {}

    def forget_credit(self) -> None:
        """Forget how many hints the owner accepts, so that the owner is asked again immediately.

        Only a few hints are sent until the owner responds.
        """
        self.credit_until = -1
        self.offered_at = -HINT_OFFER_INTERVAL.us


class Offerer(NamedTuple):
    """A member's latest announcement of the hints that it has for this node."""

    entries: int
    offered_at: int


class HintDelivery(RecordSender):
    """Sends one hint to one owner."""

    __slots__ = ("_handoff", "size")

    def __init__(
        self,
        handoff: "Handoff",
        shared: SharedState,
        generations: ReapGenerations,
        owner: int,
        key: bytes,
        epoch: int,
        size: int,
    ) -> None:
        has_disk = not shared.peer_features.volatile.get(owner, False)
        super().__init__(shared, generations, owner, key, epoch, hinted=True, wants_disk=has_disk)
        self._handoff = handoff
        # The hint's size when it was first sent. This amount counts toward the owner's limit on
        # bytes in flight.
        self.size = size

    @override
    def on_end(self, status: int) -> None:
        self._handoff.on_end(self, status)


class Handoff(Task):
    """Sends this node's hints to their owners, and limits how fast peers send hints here."""

    def __init__(
        self,
        shared: SharedState,
        hints: Hints,
        partitions: Partitions,
        generations: ReapGenerations,
        merger: Merger,
        background: BackgroundScheduler,
    ) -> None:
        self._shared = shared
        self._generations = generations
        self._hints = hints
        self._merger = merger
        self._background = background
        self.env = shared.env
        self._current = partitions.current
        self._forbidden = partitions.forbidden
        self._recipients: dict[int, Recipient] = {}
        self._offerers: dict[int, Offerer] = {}  # The members that have hints for this node.
        # The index of the owner whose hints were sent first in the previous step. The index
        # advances in each step, so that the owners take turns.
        self._first_owner_index = 0
        self.wake()

    # Sending.

    def wake(self) -> None:
        """Schedule the handoff, for example because an owner may be back or a hint was stored."""
        if self._hints.bytes or not self._hints.loaded:
            self._background.wake(self)

    def on_open(self, member: int) -> None:
        """Announce the hints again on a new control connection.

        The previous announcement (the offer), or the owner's response to it, may have been lost.
        """
        recipient = self._recipients.get(member)
        if recipient is not None:
            recipient.forget_credit()
        self.wake()

    @override
    def work_for(self, allowance: int) -> int:
        if not self._hints.loaded:
            self._hints.load()
            return HINTS_PER_LOAD_STEP * RECORD_READ
        if self._hints.outdated:
            # Nothing is sent meanwhile, because a former owner could accept a hint as delivered.
            return self._reassign_some(allowance) if self._can_rewrite_hints() else 0
        owners = [owner for owner, keys in self._hints.backlogs.items() if len(keys) > 0]
        if not owners:
            return 0
        # Start with a different owner each time, so that one owner's hints cannot use up the whole
        # background budget in every step.
        self._first_owner_index = (self._first_owner_index + 1) % len(owners)
        cost = 0
        for owner in owners[self._first_owner_index :] + owners[: self._first_owner_index]:
            if cost < allowance:
                cost += self._step(owner, self._hints.backlogs[owner], allowance - cost)
        return cost

    def _can_rewrite_hints(self) -> bool:
        """Return whether there is room now. A nearly full disk has room for one flush at a time."""
        buffer = self._shared.store.buffer
        is_flushing = buffer.wants_freeze or buffer.frozen is not None
        if buffer.refusal:
            return False
        if is_flushing and self._shared.space.meter.has_shrunk_buffer:
            probe("handoff.readdressing_awaits_flush")
            return False
        return True

    def _reassign_some(self, allowance: int) -> int:
        """Readdress some hints of moved partitions to the new owners, and return the cost."""
        shared = self._shared
        hints = self._hints
        partition, keys = next(iter(hints.outdated.items()))
        if keys is None:
            keys = hints.outdated[partition] = hints.keys_of(partition)
        is_only_replica = shared.ring.write_replicas(partition) == (shared.me,)
        cost = 1
        while keys and cost < allowance and self._reassign(keys[-1], is_only_replica):
            del keys[-1]
            cost += RECORD_READ
            if not self._can_rewrite_hints():
                break
        if not keys:
            del hints.outdated[partition]
        return cost

    def _reassign(self, key: bytes, is_only_replica: bool) -> bool:
        """Readdress a hint to the current owners. Returns False if that is not possible now.

        ``is_only_replica`` means that no other node receives the partition's writes. The hint is
        then merged into this node's own records, because it would otherwise be lost.
        """
        shared = self._shared
        hint = self._hints.hint(key)
        if hint is None:
            # The hint could not be read. If the storage engine has failed, try again later.
            # Otherwise the hint is damaged, and ``_send`` will remove it.
            return not shared.store.buffer.unavailable_reason
        is_dropped = table_id_of(key) in shared.registry.dropped_ids
        if (
            is_only_replica
            and not is_dropped
            and not self._merger.merge_received(key, with_local_dot(hint.copy, NO_LOCAL_DOT))
        ):
            return False
        self._hints.reassign(key, hint)
        return True

    def _step(self, owner: int, keys: Backlog, allowance: int) -> int:
        """Send an owner as many hints as its limit and the background budget allow.

        Return the cost.
        """
        recipient = self._recipients.get(owner)
        if recipient is None:
            recipient = self._recipients[owner] = Recipient()
        env = self.env
        now = env.now
        link = env.link_to(owner)
        if link is not None and link.on_demand and not link.connected:
            link.request_connection()
        if (
            link is None
            or link.state != RESPONSIVE
            or now < recipient.not_before
            or not self._shared.store.writable
        ):
            return 0
        if now - recipient.offered_at >= HINT_OFFER_INTERVAL.us:
            recipient.offered_at = now
            env.send(owner, HandoffOffer(len(keys), keys.bytes))
        entries, size = INITIAL_CREDIT_ENTRIES, INITIAL_CREDIT_BYTES
        if now < recipient.credit_until:
            entries, size = recipient.credit_entries, recipient.credit_bytes
        capacity = min(allowance // RECORD_SENT + 1, entries - len(recipient.in_flight))
        if capacity <= 0:
            return 0
        # The hints in flight are the oldest, so they are at the head of the backlog and must be
        # skipped.
        candidates = keys.oldest_keys(
            0, capacity + len(recipient.in_flight) + len(recipient.parked)
        )
        sent = recipient.in_flight
        waiting = [
            key for key in candidates if key not in sent and not self._is_parked(recipient, key)
        ]
        buffer = self._shared.store.buffer
        ready = [
            key for key in waiting[:capacity] if buffer.prefetch(SPACE_HINTS + key[1:], None, now)
        ]
        if waiting and not ready:
            return allowance
        cost = 0
        for key in ready:
            is_backed_up = recipient.bytes > 0 and link.is_backed_up(now)
            if recipient.bytes >= size or cost >= allowance or is_backed_up:
                break
            spent = self._send(owner, recipient, key)
            if not spent:
                break
            cost += spent
        return cost

    def _is_parked(self, recipient: Recipient, key: bytes) -> bool:
        """Return whether a key's hint is still postponed after a refusal."""
        until = recipient.parked.get(key)
        if until is None:
            return False
        if self.env.now < until:
            return True
        del recipient.parked[key]
        return False

    def _send(self, owner: int, recipient: Recipient, key: bytes) -> int:
        """Send one hint, or remove the hint if it is damaged or its table was dropped.

        Returns the cost, or 0 if the request queue for the owner is full.
        """
        shared = self._shared
        hint = self._hints.hint(key)
        if hint is None:
            self._hints.discard_damaged(key)
            return RECORD_READ
        if table_id_of(key) in shared.registry.dropped_ids:
            self._hints.forget(key)
            return RECORD_READ
        partition = shared.ring.partition_of_engine_key(key)
        generation = self._current[partition]
        if generation < 0 or self._forbidden[partition] & HAND_OVER:
            # This node does not serve the partition yet, which is normal shortly after a start. Try
            # this hint again later.
            self._park(owner, recipient, key, RETRY_PAUSE_US)
            return RECORD_READ
        self.env.faults.crash("handoff.before_send")
        stored = with_local_dot(hint.copy, NO_LOCAL_DOT)
        epoch = shared.ring.partition_epoch(partition)
        if not HintDelivery(self, shared, self._generations, owner, key, epoch, len(stored)).send(
            stored, generation
        ):
            return 0
        self.env.counters.hints_offered += 1
        recipient.in_flight[key] = None
        recipient.bytes += len(stored)
        return RECORD_SENT + (len(stored) >> BYTES_SHIFT)

    def _park(self, owner: int, recipient: Recipient, key: bytes, pause: int) -> None:
        """Skip one key for ``pause`` microseconds."""
        now = self.env.now
        if len(recipient.parked) >= PARKED_MAX:
            waiting = self._hints.backlogs[owner]
            recipient.parked = {
                parked_key: until
                for parked_key, until in recipient.parked.items()
                if until > now and parked_key in waiting
            }
        if len(recipient.parked) < PARKED_MAX:
            recipient.parked[key] = now + pause

    def on_end(self, delivery: HintDelivery, status: int) -> None:
        """Handle the outcome of sending a hint.

        A delivered hint is removed. After a refusal, either this hint or all hints for the owner
        are postponed.
        """
        recipient = self._recipients[delivery.peer]
        recipient.in_flight.pop(delivery.key, None)
        recipient.bytes -= delivery.size
        if status == OK:
            self._on_delivered(delivery, recipient)
        elif status == LOST:
            recipient.forget_credit()
        elif status in REREAD_STATUSES:
            self.wake()  # The hint is still in the backlog, so it will be read and sent again.
        else:
            self.env.counters.hints_put_off += 1
            if status in KEY_REFUSALS:
                self._park(delivery.peer, recipient, delivery.key, RETRY_PAUSE_MAX_US)
                return
            recipient.not_before = self.env.now + recipient.backoff.next_pause_us()

    def _on_delivered(self, delivery: HintDelivery, recipient: Recipient) -> None:
        """Remove a delivered hint, unless it has changed since it was sent."""
        shared = self._shared
        recipient.backoff.reset()
        if not shared.store.writable or self.env.faults.hit("handoff.send_again"):
            # The store does not accept writes, so the hint cannot be removed. It will be sent again
            # later, which is harmless.
            return
        if self._hints.mark_delivered(
            delivery.key, delivery.peer, delivery.copy
        ) and not self._hints.backlog(delivery.peer):
            self.env.report("hints_home", member=delivery.peer)
            self.env.send(delivery.peer, HandoffOffer(0, 0))
            recipient.forget_credit()
        self.wake()

    def on_credit(self, member: int, credit: HandoffCredit) -> None:
        """Handle an owner's message that says how many hints this node may have in flight."""
        recipient = self._recipients.get(member)
        if recipient is not None:
            recipient.credit_entries = credit.entries
            recipient.credit_bytes = credit.bytes
            recipient.credit_until = self.env.now + HINT_CREDIT.us
            self.wake()

    # Receiving.

    def on_offer(self, member: int, offer: HandoffOffer) -> HandoffCredit:
        """Tell a member that has hints for this node how many of them may be in flight."""
        now = self.env.now
        offerers = self._offerers
        before = offerers.pop(member, None)
        for offerer, last_offer in list(offerers.items()):
            if now - last_offer.offered_at > HINT_CREDIT.us:
                del offerers[offerer]
        if before is not None and before.entries > offer.entries:
            elapsed = min(now - before.offered_at, HINT_CREDIT.us)
            received = before.entries - offer.entries
            self._background.charge_received(received, elapsed // (len(offerers) + 1))
        if offer.entries <= 0:
            return HandoffCredit(0, 0)
        offerers[member] = Offerer(offer.entries, now)
        if not self._shared.store.writable:
            return HandoffCredit(0, 0)
        count = len(offerers)
        return HandoffCredit(max(CREDIT_ENTRIES // count, 1), max(CREDIT_BYTES // count, 1))
