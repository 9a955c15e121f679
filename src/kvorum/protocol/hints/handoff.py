"""Hinted handoff: sends hints to their owner when it is back, oldest first.

The stored hints are the work list, so an interrupted handoff goes on where it was. Each hint is
sent as an ordinary put. It is removed once the owner has the record on disk (or in memory, if the
owner keeps nothing on disk), unless the hint has received another write meanwhile. A hint may be
sent twice, which does no harm. (Dynamo paper, section 4.6.)

**Credit** keeps a node that has just come back from being flooded. A node that keeps hints for it
sends an *offer* once a second. The owner answers with a credit: how much may be on its way to it at
a time, shared among all nodes that offer. From the difference between two offers the owner learns
how much it has taken, and charges that to its own background work. The last offer is of nothing. A
few hints go ahead of the credit: after a short absence there are no more, and readers miss them.

An owner that refuses a hint is left alone for a pause that doubles with each refusal.

When a partition has moved, hints for members that do not own it any more go to all who do. If that
is this node alone, it keeps them as records.
"""

from typing import Final, NamedTuple

from kvorum.model.key_hashing import table_id_of
from kvorum.model.records.stored_record import NO_OWN, with_own
from kvorum.protocol.background_scheduler import (
    BYTES_SHIFT,
    RECORD_READ,
    RECORD_SENT,
    BackgroundScheduler,
    Task,
)
from kvorum.protocol.hints.hint_store import LOAD_SLICE, Backlog, Hints
from kvorum.protocol.replicas.merge_remote import Merger
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_sender import LOST, RecordSender
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.batch_client import LATER, MALFORMED, NOT_TAKEN, OK, OTHER_EPOCH, STALE_GENERATION
from kvorum.wire.messages.handoff import HandoffCredit, HandoffOffer

OFFER_INTERVAL: Final = 1_000_000
CREDIT_LASTS: Final = 3 * OFFER_INTERVAL
CREDIT_ENTRIES: Final = 256  # on their way to this node at a time, from all senders together
CREDIT_BYTES: Final = 4 << 20
AHEAD_ENTRIES: Final = 8  # on their way to an owner that has given no credit yet, at a time
AHEAD_BYTES: Final = 64 << 10
PAUSE_FIRST: Final = 100_000  # after the first refusal
PAUSE_LAST: Final = 10_000_000  # the longest pause
PARKED_MAX: Final = 1_000  # keys of one owner that wait for a pause of their own
KEY_REFUSALS: Final = (MALFORMED, NOT_TAKEN)  # refusals that concern only this key
READ_AGAIN: Final = (LATER, STALE_GENERATION, OTHER_EPOCH)  # those of a copy that was outdated


class Recipient:
    """The handoff to one owner: what is on its way, and the owner's credit."""

    __slots__ = (
        "bytes", "credit_bytes", "credit_entries", "credit_until", "not_before", "offered_at",
        "parked", "pause", "sent",
    )  # fmt: skip

    def __init__(self) -> None:
        self.sent: dict[bytes, None] = {}  # keys on their way
        self.bytes = 0  # of their records
        self.credit_entries = 0
        self.credit_bytes = 0
        self.credit_until = -1
        self.offered_at = -OFFER_INTERVAL
        self.not_before = 0  # end of the pause after a refusal
        self.pause = PAUSE_FIRST  # the next one
        self.parked: dict[bytes, int] = {}  # key that the owner has refused -> end of its pause

    def forget_credit(self) -> None:
        """Have the next hint offered at once, and few sent before there is new credit."""
        self.credit_until = -1
        self.offered_at = -OFFER_INTERVAL


class Offerer(NamedTuple):
    """A member that keeps hints for this node, by its last offer."""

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
        self.size = size  # of the first attempt, which the owner's credit counts

    def on_end(self, status: int) -> None:
        self._handoff.on_end(self, status)


class Handoff(Task):
    """Sends this node's hints to their owners, and gives credit to nodes with hints for it."""

    __slots__ = (
        "_background",
        "_current",
        "_generations",
        "_hints",
        "_merger",
        "_offerers",
        "_recipients",
        "_shared",
        "_turn",
        "env",
    )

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
        self._recipients: dict[int, Recipient] = {}
        self._offerers: dict[int, Offerer] = {}  # members with hints for this node
        self._turn = 0  # place of the owner served first in the last step
        hints.load()
        self.wake()

    # Sending.

    def wake(self) -> None:
        """Run soon: an owner may be back, or a hint has come."""
        if self._hints.bytes or not self._hints.loaded:
            self._background.wake(self)

    def on_open(self, member: int) -> None:
        """Offer a member's hints anew on its new control connection: nothing else may have come."""
        recipient = self._recipients.get(member)
        if recipient is not None:
            recipient.forget_credit()
        self.wake()

    def work_for(self, allowance: int) -> int:
        shared = self._shared
        if not self._hints.loaded:
            self._hints.load()
            return LOAD_SLICE * RECORD_READ
        if self._hints.outdated and shared.store.writable:
            return self._review_some(allowance)
        owners = [owner for owner, keys in self._hints.backlogs.items() if len(keys) > 0]
        if not owners:
            return 0
        # The owners take turns in being first, so that none of them uses up every allowance.
        self._turn = (self._turn + 1) % len(owners)
        cost = 0
        for owner in owners[self._turn :] + owners[: self._turn]:
            if cost < allowance:
                cost += self._step(owner, self._hints.backlogs[owner], allowance - cost)
        return cost

    def _review_some(self, allowance: int) -> int:
        """Bring the owners of some hints up to date, in partitions that have changed hands."""
        shared = self._shared
        hints = self._hints
        partition, keys = next(iter(hints.outdated.items()))
        if keys is None:
            keys = hints.outdated[partition] = hints.keys_of(partition)
        is_mine = shared.ring.takers(partition) == (shared.me,)
        cost = 1
        while keys and cost < allowance and self._review(keys[-1], is_mine):
            del keys[-1]
            cost += RECORD_READ
        if not keys:
            del hints.outdated[partition]
        return cost

    def _review(self, key: bytes, is_mine: bool) -> bool:
        """Bring the owners of a hint up to date; return False if it cannot be read now.

        With ``is_mine`` the owners that it waits for are lost, and nobody but this node would get
        it.
        """
        shared = self._shared
        held = self._hints.hint(key)
        if held is None:
            return not shared.store.buffer.away  # Else it is damaged, and found by ``_send``.
        is_dropped = table_id_of(key) in shared.registry.dropped_ids
        if (
            is_mine
            and not is_dropped
            and not self._merger.merge_received(key, with_own(held.copy, NO_OWN))
        ):
            return False
        self._hints.reassign(key, held)
        return True

    def _step(self, owner: int, keys: Backlog, allowance: int) -> int:
        """Send an owner as many hints as its credit and the allowance permit; return the cost."""
        recipient = self._recipients.get(owner)
        if recipient is None:
            recipient = self._recipients[owner] = Recipient()
        env = self.env
        now = env.now
        link = env.link_to(owner)
        if link is not None and link.on_call and not link.connected:
            link.call()
        if (
            link is None
            or not link.connected
            or link.silent
            or now < recipient.not_before
            or not self._shared.store.writable
        ):
            return 0
        if now - recipient.offered_at >= OFFER_INTERVAL:
            recipient.offered_at = now
            env.send(owner, HandoffOffer(len(keys), keys.bytes))
        entries, size = AHEAD_ENTRIES, AHEAD_BYTES
        if now < recipient.credit_until:
            entries, size = recipient.credit_entries, recipient.credit_bytes
        room = min(allowance // RECORD_SENT + 1, entries - len(recipient.sent))
        if room <= 0:
            return 0
        # Hints on their way are the oldest, so they are at the head of the list.
        ahead = keys.some(0, room + len(recipient.sent) + len(recipient.parked))
        sent = recipient.sent
        waiting = [key for key in ahead if key not in sent and not self._is_parked(recipient, key)]
        cost = 0
        for key in waiting[:room]:
            if recipient.bytes >= size or cost >= allowance:
                break
            spent = self._send(owner, recipient, key)
            if not spent:
                break
            cost += spent
        return cost

    def _is_parked(self, recipient: Recipient, key: bytes) -> bool:
        """Return whether the pause of a refused key lasts."""
        until = recipient.parked.get(key)
        if until is None:
            return False
        if self.env.now < until:
            return True
        del recipient.parked[key]
        return False

    def _send(self, owner: int, recipient: Recipient, key: bytes) -> int:
        """Send one hint, or remove it if nobody needs it.

        Returns the cost, 0 if the link is full.
        """
        shared = self._shared
        hint = self._hints.hint(key)
        if hint is None:
            self._hints.give_up(key)
            return RECORD_READ
        if table_id_of(key) in shared.registry.dropped_ids:
            self._hints.forget(key)
            return RECORD_READ
        partition = shared.ring.partition_of_engine_key(key)
        generation = self._current[partition]
        if generation < 0:
            self._park(owner, recipient, key, PAUSE_FIRST)  # It is served soon after a start.
            return RECORD_READ
        self.env.faults.crash("handoff.before_send")
        copy = with_own(hint.copy, NO_OWN)
        epoch = shared.ring.partition_epoch(partition)
        if not HintDelivery(self, shared, self._generations, owner, key, epoch, len(copy)).send(
            copy, generation
        ):
            return 0
        self.env.counters.hints_offered += 1
        recipient.sent[key] = None
        recipient.bytes += len(copy)
        return RECORD_SENT + (len(copy) >> BYTES_SHIFT)

    def _park(self, owner: int, recipient: Recipient, key: bytes, pause: int) -> None:
        """Skip one key for a while."""
        now = self.env.now
        if len(recipient.parked) >= PARKED_MAX:
            waiting = self._hints.backlogs[owner]
            recipient.parked = {
                each: until
                for each, until in recipient.parked.items()
                if until > now and each in waiting
            }
        if len(recipient.parked) < PARKED_MAX:
            recipient.parked[key] = now + pause

    def on_end(self, delivery: HintDelivery, status: int) -> None:
        """Remove a delivered hint; after a refusal pause for its key or for the owner."""
        recipient = self._recipients[delivery.peer]
        recipient.sent.pop(delivery.key, None)
        recipient.bytes -= delivery.size
        if status == OK:
            self._on_delivered(delivery, recipient)
        elif status == LOST:
            recipient.forget_credit()
        elif status in READ_AGAIN:
            self.wake()  # It is still in the backlog, and is read and sent again.
        else:
            self.env.counters.hints_put_off += 1
            if status in KEY_REFUSALS:
                self._park(delivery.peer, recipient, delivery.key, PAUSE_LAST)
                return
            recipient.not_before = self.env.now + recipient.pause
            recipient.pause = min(2 * recipient.pause, PAUSE_LAST)

    def _on_delivered(self, delivery: HintDelivery, recipient: Recipient) -> None:
        """Remove a delivered hint, unless it has changed meanwhile."""
        shared = self._shared
        recipient.pause = PAUSE_FIRST
        if not shared.store.writable or self.env.faults.hit("handoff.send_again"):
            return  # The removal cannot be stored, so the hint is sent again later.
        if self._hints.settle(
            delivery.key, delivery.peer, delivery.copy
        ) and not self._hints.backlog(delivery.peer):
            self.env.report("hints_home", member=delivery.peer)
            self.env.send(delivery.peer, HandoffOffer(0, 0))
            recipient.forget_credit()
        self.wake()

    def on_credit(self, member: int, credit: HandoffCredit) -> None:
        """Take the owner's answer to an offer."""
        recipient = self._recipients.get(member)
        if recipient is not None:
            recipient.credit_entries = credit.entries
            recipient.credit_bytes = credit.bytes
            recipient.credit_until = self.env.now + CREDIT_LASTS
            self.wake()

    # Receiving.

    def on_offer(self, member: int, offer: HandoffOffer) -> HandoffCredit:
        """Return the credit for a member that keeps hints for this node."""
        now = self.env.now
        offerers = self._offerers
        before = offerers.pop(member, None)
        for offerer, known in list(offerers.items()):
            if now - known.offered_at > CREDIT_LASTS:
                del offerers[offerer]
        if before is not None and before.entries > offer.entries:
            elapsed = min(now - before.offered_at, CREDIT_LASTS)
            taken = before.entries - offer.entries
            self._background.charge_received(taken, elapsed // (len(offerers) + 1))
        if offer.entries <= 0:
            return HandoffCredit(0, 0)
        offerers[member] = Offerer(offer.entries, now)
        if not self._shared.store.writable:
            return HandoffCredit(0, 0)
        count = len(offerers)
        return HandoffCredit(max(CREDIT_ENTRIES // count, 1), max(CREDIT_BYTES // count, 1))
