"""Brings the record of a put to all owners of its key, also if some cannot be reached, or change.

An owner acks when the record is in its log, and sends a durability mark when it is on its disk.
Replication goes on after the client has its answer, until each owner has the record or has refused
it. If a connection ends before an owner's ack or mark, the record is sent again on the next
connection; merging a record twice does no harm.

**Moves.** While the partition moves to other owners, both sets of owners must take the write. A put
that is under way when the topology changes goes on under the new one (``on_topology``): who has
acked has the record, and whoever has become an owner is asked as well.

**Fallbacks.** In a sloppy table an owner that is silent, loses its connection or refuses is
replaced: the next listed fallback gets the record with a hint for that owner, and its ack counts
like the owner's. A silent owner is still asked, too. A fallback that fails is replaced by the next
one, for the same owner. Each is asked at most once for one put, so no node counts twice. They are
asked in the order of the list, but those that are silent themselves come last. A fallback without
room for hints for one owner is skipped, and may still be asked for another. In other tables
fallbacks are neither asked nor counted. (Dynamo paper, sections 4.5 and 4.6.)
"""

from abc import abstractmethod
from typing import TYPE_CHECKING, Final

from kvorum.model.quorum import moving_verdict, put_verdict
from kvorum.model.records.merge import knows_of
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas.version_writer import LARGE, Version
from kvorum.protocol.requests.replica_set import Owner, ReplicaSet
from kvorum.wire.batch_client import (
    NOT_READY,
    OTHER_EPOCH,
    OVERLOADED,
    STALE_GENERATION,
    UNWRITABLE,
    ReplyHandler,
    pack_hint,
    pack_put,
)

if TYPE_CHECKING:
    from kvorum.protocol.requests.admission import Requests

HINTS_REFUSED_FOR: Final = 1_000_000  # for so long a fallback without room is not asked again
FALLBACK_ON: Final = (OVERLOADED, UNWRITABLE, NOT_READY)  # refusals after which a fallback is asked
NOTHING_STALE: Final = bytes(16)  # for ``read_again``: no peer has reported a higher generation


class PutFallbacks:
    """The fallbacks of one put. It is made when the first owner fails."""

    __slots__ = ("_myself_free", "_replaced", "_replicas", "absent_owner", "asked", "skipped")

    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self.asked = 0  # fallbacks, each for one owner
        self._replaced = 0  # owners for which a fallback was asked
        # If this node coordinates as a fallback, its own hint replaces the first owner that fails.
        self._myself_free = bool(replicas.my_bit & replicas.fallback_mask)
        self.skipped = 0  # fallbacks that could not be asked when their turn came
        self.absent_owner: dict[int, int] = {}  # fallback -> the owner that its hint is for

    def next_for(self, absent: int) -> Owner | None:
        """Return the fallback to ask because ``absent``, an owner or a fallback, has failed.

        Returns None if that owner has a fallback already or owns the key no more, or if no fallback
        is left.
        """
        owner = self.absent_owner.get(absent, absent)
        done = self._replaced | ~self._replicas.taker_mask
        if absent == owner and done & self._replicas.bits[owner]:
            return None
        if self._myself_free:
            self._myself_free = False
            self._replaced |= self._replicas.bits[owner]
            return None
        chosen: Owner | None = None
        for fallback in self._replicas.fallbacks:
            if self.asked & fallback.bit:
                continue
            if not self._replicas.takes_hints(fallback, owner):
                self.skipped |= fallback.bit
            elif not fallback.link.silent:
                chosen = fallback
                break
            elif chosen is None:
                chosen = fallback
        if chosen is None:
            self._replaced &= ~self._replicas.bits[owner]
            return None
        self.asked |= chosen.bit
        self.skipped &= ~chosen.bit
        self._replaced |= self._replicas.bits[owner]
        self.absent_owner[chosen.member] = owner
        return chosen

    def on_topology(self, replicas: ReplicaSet, before: ReplicaSet) -> None:
        """Go on with the preference list of another topology."""
        self._replicas = replicas
        self.asked = replicas.translate(self.asked, before)
        self.skipped = replicas.translate(self.skipped, before) & replicas.fallback_mask
        self._replaced = replicas.translate(self._replaced, before)
        takers = [each for each, bit in replicas.bits.items() if bit & replicas.taker_mask]
        for fallback, owner in self.absent_owner.items():
            if owner not in takers:  # A hint for it would be refused.
                self.absent_owner[fallback] = takers[0]

    def restart(self, acked: int) -> None:
        """Start over for a repeated put; fallbacks that hold the write need not be asked again."""
        bits = self._replicas.bits
        self.asked &= acked
        self.skipped = 0
        self._replaced = 0
        # ``absent_owner`` keeps the others, too: their answers may still come.
        for fallback, owner in self.absent_owner.items():
            if bits[fallback] & acked:
                self._replaced |= bits[owner]


class Replication(ReplyHandler):
    """One record on its way to the owners of its key.

    ``acked``, ``on_disk_mask``, ``failed`` and ``lost`` are bit masks over the places of the
    preference list (``ReplicaSet``).
    """

    __slots__ = (
        "acked", "answered", "disk_needed", "env", "failed", "generation", "key", "lost",
        "on_disk_mask", "put_fallbacks", "replicas", "requests", "sloppy", "version", "w", "wanted",
    )  # fmt: skip

    key: bytes
    replicas: ReplicaSet
    wanted: int  # the ``w`` that was asked for, however few owners there are
    w: int
    disk_needed: int  # how many of ``w`` acks must come from a disk
    sloppy: bool
    version: Version
    generation: int  # reap generation under which ``version.copy`` was read
    acked: int
    on_disk_mask: int
    failed: int  # refused, or fallbacks that could not be asked
    lost: int  # to be asked again when their connection is back

    def __init__(self, requests: "Requests") -> None:
        self.requests = requests
        self.env = requests.env
        self.answered = False
        self.put_fallbacks: PutFallbacks | None = None

    @abstractmethod
    def judge(self) -> None:
        """Answer the client as soon as the outcome is certain."""

    def _start_without(self, owner: Owner, entry: bytes, large: bool) -> None:
        """Ask a fallback at once, for an owner that is silent or not connected.

        A silent owner is asked as well, unless it has been unresponsive for so long that the record
        would only lengthen its queue.
        """
        stood_in = self._ask_fallback(owner.member)
        link = owner.large_link if large else owner.link
        if (stood_in and not owner.link.alive) or not link.put_entry(entry, self):
            self.lost |= owner.bit

    def _send_to(self, owner: Owner) -> bool:
        """Send the record to one node; return False if it can take nothing now.

        It is then noted in ``lost``, and asked when its connection is back.
        """
        if not self.version.copy and not self._read_again(NOTHING_STALE):
            self.failed |= owner.bit
            return False
        copy = self.version.copy
        if self.answered and len(copy) > LARGE:
            self.version.copy = b""  # It was read again for this alone.
        link = owner.large_link if len(copy) > self.env.large_bytes else owner.link
        epoch = self.replicas.epoch
        if not owner.bit & self.replicas.taker_mask:
            put_fallbacks = self.put_fallbacks
            if put_fallbacks is None or owner.member not in put_fallbacks.absent_owner:
                return True  # A former owner: it stands in for nobody, and needs no copy.
            self.failed &= ~owner.bit  # It may have been passed over for another owner.
            absent_owner = put_fallbacks.absent_owner[owner.member]
            entry = pack_hint(
                self.key, absent_owner, self.w, self.disk_needed, copy, epoch, self.generation
            )
        else:
            entry = pack_put(self.key, copy, epoch, self.generation)
        taken = link.put_entry(entry, self)
        if not taken:
            self.lost |= owner.bit
        return taken

    def _ask_fallback(self, absent: int) -> bool:
        """Ask the next fallback in place of ``absent``; return False if none is left."""
        if not self.sloppy or not self.replicas.fallback_mask:
            return False
        put_fallbacks = self.put_fallbacks
        if put_fallbacks is None:
            put_fallbacks = self.put_fallbacks = PutFallbacks(self.replicas)
        fallback = put_fallbacks.next_for(absent)
        while fallback is not None and not self._send_to(fallback):
            fallback = put_fallbacks.next_for(fallback.member)
        self.failed |= put_fallbacks.skipped
        if fallback is None:
            return False
        self.env.counters.hints_sent += 1
        return True

    def _read_again(self, stale: bytes) -> bool:
        """Read this node's record again, under the generation that a peer has reported.

        Returns False if the record is gone or no longer holds this write, which then cannot be
        sent.
        """
        generations = self.requests.generations
        held, generation = generations.read_again(self.key, stale, self.replicas.hinted)
        version = self.version
        if not held or not knows_of(record_of(held), version.dot, version.clock):
            return False
        version.copy = held
        self.generation = generation
        return True

    def complete(self) -> None:
        """Send the record to all who lack it, as if none had failed before."""
        if self.put_fallbacks is not None:
            forgotten = self.replicas.fallback_mask & ~self.acked
            self.failed &= ~forgotten
            self.lost &= ~forgotten
            self.put_fallbacks.restart(self.acked)
        for owner in self.replicas.others:
            bit = owner.bit
            if self.lost & bit or not self.acked & bit:
                self.lost &= ~bit
                self.failed &= ~bit
                if not self._send_to(owner):
                    self._ask_fallback(owner.member)

    def ask_again(self, member: int) -> None:
        """Send the member what it may have missed, now that its connection is back."""
        owner = self.replicas.by_member.get(member)
        if owner is None:
            return
        if self.lost & owner.bit:
            self.lost &= ~owner.bit
            self.env.counters.resent_puts += 1
            self._send_to(owner)
        elif self.put_fallbacks is not None and self.put_fallbacks.skipped & owner.bit:
            self.put_fallbacks.skipped &= ~owner.bit
            self.failed &= ~owner.bit
            for other in self.replicas.others:
                if (self.lost | ~self.acked) & other.bit:
                    self._ask_fallback(other.member)

    def on_topology(self, replicas: ReplicaSet) -> None:
        """Go on with the preference list of another topology."""
        before = self.replicas
        self.replicas = replicas
        self.w = replicas.count_down(self.wanted, self.sloppy)
        self.acked = replicas.translate(self.acked, before)
        self.on_disk_mask = replicas.translate(self.on_disk_mask, before)
        self.failed = replicas.translate(self.failed, before)
        self.lost = replicas.translate(self.lost, before)
        if self.put_fallbacks is not None:
            self.put_fallbacks.on_topology(replicas, before)
        if self.answered:
            return  # Exchange brings the others up to date.
        for owner in replicas.others:
            refused = self.lost & owner.bit and owner.link.connected  # for the older epoch
            is_new = not before.bits.get(owner.member, 0) & before.taker_mask
            if refused or (is_new and not self.acked & owner.bit):
                self.lost &= ~owner.bit
                if not self._send_to(owner):
                    self._ask_fallback(owner.member)
        self.judge()

    # Who has it.

    def verdict(self) -> int:
        """Return whether enough nodes have the write: ``ENOUGH``, ``NOT_YET`` or ``NEVER``."""
        replicas = self.replicas
        gone = self.failed | self.acked
        pending = replicas.taker_mask & ~gone  # nodes that may still take it
        if self.sloppy:
            # As long as an owner may go silent, any fallback may yet be asked.
            if pending:
                pending |= replicas.fallback_mask & ~gone
            elif self.put_fallbacks is not None:
                pending = self.put_fallbacks.asked & ~gone
        # Only refusals are final: a lost owner may be back before the deadline. A replica that
        # acked, reconnected and then refused will send no durability mark.
        no_disk = replicas.volatile | self.failed
        if not replicas.sets:
            return put_verdict(
                self.acked, self.on_disk_mask, pending, no_disk, self.w, self.disk_needed
            )
        missed = self.failed | self.lost
        for other in replicas.others:
            if other.link.silent or not other.link.connected:
                missed |= other.bit
        return moving_verdict(
            replicas.sets,
            self.acked,
            self.on_disk_mask,
            pending,
            no_disk,
            missed,
            self.sloppy,
            self.w,
            self.disk_needed,
        )

    # Answers of peers, besides their acks.

    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Count a failure: a record does not answer a put."""
        self.on_refusal(peer, 0, b"")

    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        """Send the record again if it was stale; else count a failure and ask a fallback."""
        owner = self.replicas.by_member.get(peer)
        if owner is None:
            return  # It has left the cluster.
        if status == STALE_GENERATION and self._read_again(payload):
            self._send_to(owner)
            return
        if status == OTHER_EPOCH:
            # The node fetches the newer topology, and ``on_topology`` asks again.
            if int.from_bytes(payload, "little") <= self.replicas.epoch:
                self._send_to(owner)
            else:
                self.lost |= owner.bit
            return
        self.failed |= owner.bit
        if (
            status == OVERLOADED
            and self.put_fallbacks is not None
            and peer in self.put_fallbacks.absent_owner
        ):
            self.env.counters.hint_refusals_met += 1
            now = self.env.now
            absent_owner = self.put_fallbacks.absent_owner[peer]
            owner.link.on_hint_refused(absent_owner, now, now + HINTS_REFUSED_FOR)
        if status in FALLBACK_ON:
            self._ask_fallback(peer)
        if not self.answered:
            self.judge()

    def on_later(self, peer: int) -> None:
        owner = self.replicas.by_member.get(peer)
        if owner is not None and not self._send_to(owner):
            self._ask_fallback(peer)

    def on_silence(self, peer: int) -> None:
        if not self.acked & self.replicas.bits[peer]:
            self._ask_fallback(peer)
            if self.replicas.sets and not self.answered:
                self.judge()  # Another node may count in its place now.

    def on_lost(self, peer: int) -> None:
        # An answered put is kept complete, too: the client may repeat it.
        bit = self.replicas.bits[peer]
        if not self.acked & self.on_disk_mask & bit:
            self.lost |= bit
            if not self.acked & bit or not self.answered:
                self._ask_fallback(peer)
