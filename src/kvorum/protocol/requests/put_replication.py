"""Replicates a put's record to all owners, including when owners are unreachable or change.

An owner sends an ack when the record is in its write-ahead log, and a sync ack when the record is
on its disk. Replication continues after the client has received its response, until each owner has
stored or refused the record. If a connection closes before the owner's ack or sync ack arrives, the
record is sent again over the next connection. That is safe because merging is idempotent.

**Moving partitions.** While a partition moves, both the old and the new set of owners must accept
the write. A put that is in progress when the topology changes continues under the new topology
(``on_topology``). Acks that were already received still count, and the record is also sent to any
new owners.

**Fallback nodes.** For a sloppy quorum, an owner that is overdue, disconnects or refuses is
replaced by the next fallback node in the preference list. The fallback stores the record as a hint
for that owner, and its ack counts like the owner's. An overdue owner still receives the record too.
If a fallback fails, the next fallback replaces it for the same owner. Each fallback is used at most
once per put, so that no node is counted twice. Fallbacks are tried in list order, except that
overdue ones come last. A fallback that has no space for one owner's hints is skipped, but may still
be used for another owner. For a strict quorum, fallbacks are neither used nor counted.

A fallback's ack completes the quorum only once no further owner is expected to respond promptly.
Reads rely on owners, so with one node down, each write should still be on ``w`` of them.

**Machines.** The acks must come from different machines, and no fallback is used on the machine of
another owner. A cluster of three machines therefore behaves like one of three nodes if a machine
fails.

See sections 4.5 and 4.6 of the Dynamo paper.
"""

from abc import abstractmethod
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.overrides import override
from kvorum.model.binary import count_bits
from kvorum.model.quorum import ENOUGH, NEVER, moving_verdict, put_verdict
from kvorum.model.records.merge import has_seen_write
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas.version_writer import RETAINED_RECORD_BYTES_MAX, CreatedVersion
from kvorum.protocol.requests.replica_set import RemoteReplica, ReplicaSet
from kvorum.wire.batch_client import (
    NOT_READY,
    OTHER_EPOCH,
    OVERDUE,
    OVERLOADED,
    RESPONSIVE,
    STALE_GENERATION,
    UNWRITABLE,
    ReplyHandler,
    pack_hint,
    pack_put,
)

if TYPE_CHECKING:
    from kvorum.protocol.requests.admission import Requests

# How long to avoid a fallback node after it has reported that it has no space for an owner's hints.
HINT_BACKOFF_US: Final = 1_000_000
# Refusals after which the record is sent to a fallback node.
FALLBACK_STATUSES: Final = (OVERLOADED, UNWRITABLE, NOT_READY)
# An all-zero stand-in for the payload of a ``STALE_GENERATION`` refusal. The code that rereads a
# record expects such a payload, and is given this one if no peer has refused the record.
NO_STALE_REPORT: Final = bytes(16)


class PutFallbacks:
    """Assigns fallback nodes to the failed owners of one put. Created when an owner first fails."""

    __slots__ = (
        "_local_hint_unassigned",
        "_replaced",
        "_replicas",
        "absent_owner",
        "assigned",
        "skipped",
    )

    def __init__(self, replicas: ReplicaSet) -> None:
        self._replicas = replicas
        self.assigned = 0  # The mask of fallback nodes that have been assigned to an owner.
        # Bit mask of the owners for which a fallback node is already standing in.
        self._replaced = 0
        # If this node coordinates the put as a fallback node, its own hint stands in for the first
        # owner that fails. This flag is True while the hint has not been assigned to an owner yet.
        self._local_hint_unassigned = bool(replicas.my_bit & replicas.fallback_mask)
        # The mask of fallback nodes that were skipped because they could not accept the hint.
        self.skipped = 0
        # Maps each assigned fallback node to the owner that its hint is for.
        self.absent_owner: dict[int, int] = {}

    def state(self) -> tuple[Any, ...]:
        """Return the assignments as plain values, for ``restore``."""
        return (
            self.assigned,
            self.skipped,
            self.absent_owner,
            self._replaced,
            self._local_hint_unassigned,
        )

    def restore(self, state: tuple[Any, ...]) -> None:
        (
            self.assigned,
            self.skipped,
            self.absent_owner,
            self._replaced,
            self._local_hint_unassigned,
        ) = state

    def next_for(self, absent: int) -> RemoteReplica | None:
        """Return the fallback node to use in place of ``absent``, a failed owner or fallback.

        Return None if the owner already has a fallback or no longer owns the key, or if no fallback
        is left.
        """
        owner = self.absent_owner.get(absent, absent)
        done = self._replaced | ~self._replicas.write_mask
        if absent == owner and done & self._replicas.bits[owner]:
            return None
        owner_bit = self._replicas.bits[owner]
        if self._local_hint_unassigned and self._replicas.local_hint_replaces(owner_bit):
            self._local_hint_unassigned = False
            self._replaced |= owner_bit
            return None
        chosen: RemoteReplica | None = None
        for fallback in self._replicas.fallbacks_for(owner_bit):
            if self.assigned & fallback.bit:
                continue
            if not self._replicas.accepts_hints(fallback, owner):
                self.skipped |= fallback.bit
            elif fallback.link.state == RESPONSIVE:
                chosen = fallback
                break
            elif chosen is None:
                chosen = fallback
        if chosen is None:
            self._replaced &= ~owner_bit
            return None
        self.assigned |= chosen.bit
        self.skipped &= ~chosen.bit
        self._replaced |= owner_bit
        self.absent_owner[chosen.member] = owner
        return chosen

    def on_topology(self, replicas: ReplicaSet, before: ReplicaSet) -> None:
        """Switch to the preference list of a new topology."""
        self._replicas = replicas
        self.assigned = replicas.translate(self.assigned, before)
        self.skipped = replicas.translate(self.skipped, before) & replicas.fallback_mask
        self._replaced = replicas.translate(self._replaced, before)
        write_replicas = [
            member for member, bit in replicas.bits.items() if bit & replicas.write_mask
        ]
        for fallback, owner in self.absent_owner.items():
            # Readdress the hint to a current owner, because the fallback node would refuse a hint
            # for a former owner.
            if owner not in write_replicas:
                self.absent_owner[fallback] = write_replicas[0]

    def restart(self, acked: int) -> None:
        """When a put is retried, allow reuse of the fallback nodes that do not have the write."""
        bits = self._replicas.bits
        self.assigned &= acked
        self.skipped = 0
        self._replaced = 0
        # Keep ``absent_owner``, which maps each fallback node to the owner that it stands in for.
        # Responses to the hints that were already sent can still arrive.
        for fallback, owner in self.absent_owner.items():
            if bits[fallback] & acked:
                self._replaced |= bits[owner]


class PutReplication(ReplyHandler):
    """Sends one record to the owners of its key, and tracks their responses.

    ``acked``, ``on_disk_mask``, ``failed`` and ``lost`` are bit masks over the positions in the
    preference list (see ``ReplicaSet``).
    """

    __slots__ = (
        "acked",
        "answered",
        "disk_needed",
        "env",
        "failed",
        "generation",
        "key",
        "late",
        "lost",
        "on_disk_mask",
        "put_fallbacks",
        "replicas",
        "requested_w",
        "requests",
        "sloppy",
        "version",
        "w",
    )  # fmt: skip

    key: bytes
    replicas: ReplicaSet
    requested_w: int  # The requested ``w``, which may exceed the number of owners.
    w: int
    disk_needed: int  # How many of the ``w`` replicas must have the record on disk.
    sloppy: bool
    version: CreatedVersion
    # The partition's reap generation when the record in ``version`` was read. A replica with a
    # higher generation refuses the record.
    generation: int
    acked: int
    on_disk_mask: int
    failed: int  # Nodes that refused the record, and fallback nodes that were skipped.
    lost: int  # Nodes to which the record must be sent again when they reconnect.

    def __init__(self, requests: "Requests") -> None:
        self.requests = requests
        self.env = requests.env
        self.answered = False
        self.put_fallbacks: PutFallbacks | None = None
        self.late = 0  # The owners for whose ack the put does not wait if fallback nodes suffice.

    @abstractmethod
    def check_quorum(self) -> None:
        """Respond to the client if the outcome is certain."""

    def _start_with_fallback(self, owner: RemoteReplica, entry: bytes, large: bool) -> None:
        """Send a hint to a fallback node at once, because ``owner`` is overdue or disconnected.

        An overdue owner normally receives the record too. It is skipped only if a fallback node has
        the hint and the owner has been unresponsive for a long time, because the record would only
        lengthen its queue.
        """
        self.late |= owner.bit
        has_fallback = self._send_to_fallback(owner.member)
        link = owner.large_link if large else owner.link
        if (has_fallback and owner.link.state < OVERDUE) or not link.send_put_op(entry, self):
            self.lost |= owner.bit

    def _send_to(self, owner: RemoteReplica) -> bool:
        """Send the record to one node. Return False if that is not possible now.

        If the record cannot be queued for the node, the node is added to ``lost``, so that the
        record is sent when the node reconnects.
        """
        if not self.version.copy and not self._reread_record(NO_STALE_REPORT):
            self.failed |= owner.bit
            return False
        copy = self.version.copy
        if self.answered and len(copy) > RETAINED_RECORD_BYTES_MAX:
            # Free the large record, which was read from the store just to send this message.
            self.version.copy = b""
        link = owner.large_link if len(copy) > self.env.large_bytes else owner.link
        epoch = self.replicas.epoch
        if not owner.bit & self.replicas.write_mask:
            put_fallbacks = self.put_fallbacks
            if put_fallbacks is None or owner.member not in put_fallbacks.absent_owner:
                # This is a former owner that is not acting as a fallback, so it does not need the
                # record.
                return True
            # Clear the fallback node's failure bit. The bit is set if the node was skipped earlier
            # because it had no room for another owner's hints.
            self.failed &= ~owner.bit
            absent_owner = put_fallbacks.absent_owner[owner.member]
            entry = pack_hint(
                self.key, absent_owner, self.w, self.disk_needed, copy, epoch, self.generation
            )
        else:
            entry = pack_put(self.key, copy, epoch, self.generation)
        was_sent = link.send_put_op(entry, self)
        if not was_sent:
            self.lost |= owner.bit
        return was_sent

    def _send_to_fallback(self, absent: int) -> bool:
        """Send a hint to the next fallback in place of ``absent``. Return False if none is sent."""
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

    def _reread_record(self, stale: bytes) -> bool:
        """Read the local record again, after adopting the reap generation in a peer's refusal.

        Return False if the record is gone or no longer contains this write, so that it cannot be
        sent.
        """
        generations = self.requests.generations
        stored, generation = generations.read_again(self.key, stale, self.replicas.hinted)
        version = self.version
        if not stored or not has_seen_write(record_of(stored), version.dot, version.clock):
            return False
        version.copy = stored
        self.generation = generation
        return True

    def resend_to_missing(self) -> None:
        """Send the record to all replicas that lack it, disregarding earlier failures."""
        if self.put_fallbacks is not None:
            forgotten = self.replicas.fallback_mask & ~self.acked
            self.failed &= ~forgotten
            self.lost &= ~forgotten
            self.put_fallbacks.restart(self.acked)
        for owner in self.replicas.remote_replicas:
            bit = owner.bit
            if self.lost & bit or not self.acked & bit:
                self.lost &= ~bit
                self.failed &= ~bit
                if not self._send_to(owner):
                    self._send_to_fallback(owner.member)

    def resend_to(self, member: int) -> None:
        """Send the record to a member that has reconnected, if the member might have missed it."""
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
            for other in self.replicas.remote_replicas:
                if (self.lost | ~self.acked) & other.bit:
                    self._send_to_fallback(other.member)
        self._check_failures()

    def _check_failures(self) -> None:
        """Check the quorum after a resend, which fails at once if the local record is gone."""
        if self.failed and not self.version.copy and not self.answered:
            self.check_quorum()

    def on_topology(self, replicas: ReplicaSet) -> None:
        """Continue with the preference list of a new topology."""
        before = self.replicas
        self.replicas = replicas
        self.w = replicas.write_quorum(self.requested_w, self.sloppy)
        self.acked = replicas.translate(self.acked, before)
        self.on_disk_mask = replicas.translate(self.on_disk_mask, before)
        self.failed = replicas.translate(self.failed, before)
        self.lost = replicas.translate(self.lost, before)
        self.late = replicas.translate(self.late, before)
        if self.put_fallbacks is not None:
            self.put_fallbacks.on_topology(replicas, before)
        if self.answered:
            # The client already has its response, so do not send the record to the new owners. They
            # receive it through anti-entropy.
            return
        for owner in replicas.remote_replicas:
            # Detect an owner that refused the record because this node's topology was outdated.
            # Such an owner is marked in ``lost`` although it is still connected.
            refused = self.lost & owner.bit and owner.link.connected
            is_new = not before.bits.get(owner.member, 0) & before.write_mask
            if refused or (is_new and not self.acked & owner.bit):
                self.lost &= ~owner.bit
                if not self._send_to(owner):
                    self._send_to_fallback(owner.member)
        self.check_quorum()

    # Counting the quorum.

    def verdict(self) -> int:
        """Return whether enough nodes have the write: ``ENOUGH``, ``NOT_YET`` or ``NEVER``."""
        replicas = self.replicas
        finished = self.failed | self.acked
        pending = replicas.write_mask & ~finished  # Nodes that may still accept the write.
        if self.sloppy:
            # As long as any owner has not responded, count the fallback nodes as possible replicas,
            # because that owner can still time out and be replaced by a fallback node.
            if pending:
                pending |= replicas.fallback_mask & ~finished
            elif self.put_fallbacks is not None:
                pending = self.put_fallbacks.assigned & ~finished
        # These nodes will never confirm that the write is on disk: in-memory nodes, and nodes that
        # have refused the write, even after first acknowledging it. Disconnected owners are not
        # included, because they could reconnect before the deadline.
        no_disk = replicas.volatile | self.failed
        verdict = self._node_verdict(pending, no_disk)
        if verdict == NEVER or not replicas.machines:
            return verdict
        by_machine = replicas.machine_verdict(
            self.acked, self.on_disk_mask, pending, no_disk, self.w, self.disk_needed
        )
        return verdict if by_machine == ENOUGH else by_machine

    @property
    def awaits_owner(self) -> bool:
        """Whether fewer than ``w`` owners have the write, and another one is about to respond."""
        owners = self.replicas.owner_mask
        expected = owners & ~(self.acked | self.failed | self.lost | self.late)
        return count_bits(self.acked & owners) < self.w and expected & ~self.replicas.my_bit != 0

    def _stop_awaiting(self, peer: int) -> None:
        self.late |= self.replicas.bits.get(peer, 0)
        if not self.answered and self.acked & self.replicas.fallback_mask:
            self.check_quorum()

    def _node_verdict(self, pending: int, no_disk: int) -> int:
        replicas = self.replicas
        if not replicas.sets:
            return put_verdict(
                self.acked, self.on_disk_mask, pending, no_disk, self.w, self.disk_needed
            )
        missed = self.failed | self.lost
        for replica in replicas.remote_replicas:
            if replica.link.state != RESPONSIVE:
                missed |= replica.bit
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

    # Responses other than acks.

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        """Count a failure, because a record is not a valid response to a put."""
        self.on_refusal(peer, 0, b"")

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        """Resend the record if it was refused as outdated. Otherwise try a fallback node."""
        owner = self.replicas.by_member.get(peer)
        if owner is None:
            return  # The peer has left the cluster.
        if status == STALE_GENERATION and self._reread_record(payload):
            self._send_to(owner)
            return
        if status == OTHER_EPOCH:
            # The peer refused the record because this node sent it under an outdated topology. If
            # this node has since learned the peer's topology, resend at once. Otherwise this node
            # fetches that topology, and ``on_topology`` then resends the record.
            if int.from_bytes(payload, "little") <= self.replicas.epoch:
                self._send_to(owner)
                self._check_failures()
            else:
                self.lost |= owner.bit
            return
        if (
            status == NOT_READY
            and not self.answered
            and owner.bit & self.replicas.owner_mask
            and self.requests.core.new_region.delays_requests
        ):
            owner.link.wait(self, self.env.now)
            self.on_overdue(peer)  # A fallback node may be ready sooner.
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
            owner.link.on_hint_refused(absent_owner, now, now + HINT_BACKOFF_US)
        if status in FALLBACK_STATUSES:
            self._send_to_fallback(peer)
        if not self.answered:
            self.check_quorum()

    @override
    def on_later(self, peer: int) -> None:
        owner = self.replicas.by_member.get(peer)
        if owner is not None and not self._send_to(owner):
            self._send_to_fallback(peer)
            self._check_failures()
        self._stop_awaiting(peer)

    @override
    def on_overdue(self, peer: int) -> None:
        if not self.acked & self.replicas.bits[peer]:
            self._send_to_fallback(peer)
            if self.replicas.sets and not self.answered:
                self.check_quorum()  # Another node may now count in place of the overdue peer.
            self._stop_awaiting(peer)

    @override
    def on_lost(self, peer: int) -> None:
        # Note that the record must be sent to the peer again. Do so even if the put has finished,
        # because the client could retry the put.
        bit = self.replicas.bits[peer]
        if not self.acked & self.on_disk_mask & bit:
            self.lost |= bit
            if not self.acked & bit or not self.answered:
                self._send_to_fallback(peer)
            self._stop_awaiting(peer)
