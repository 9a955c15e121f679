"""Checks the order of writes, using only calls, their results and their times.

A write *precedes* another write of the same key if it was acknowledged before the other began.

- ``reordered``: a write has replaced or hidden a write that it precedes.
- ``not replaced``: a client's ``set`` or delete has left a preceding write of that client in place,
  or a delete with a context has left the value that it had seen.
- ``deleted unseen``: a delete with a context has hidden a write that began after the context was
  received. Like ``reordered``, this excepts writes that are closer together than the clocks.

The first rule has one exception. A last-write-wins table orders writes by the nodes' clocks, so two
writes must be further apart than those clocks, unless the earlier write is firm and the later write
has read the key's owners.

The second rule holds if the read quorum intersects the earlier write's quorum, and no fault has
destroyed or moved data. A write with ``retry=True`` is exempt, because its duplicate can remain as
a sibling. So is a duplicate with a later timestamp than the one that a delete has seen.
"""

from collections import defaultdict
from typing import TYPE_CHECKING, Any

from kvorum.client.results import Found, Stored
from kvorum.model.records.causal_context import context_clock, context_dots
from kvorum.simulator.checks.availability.health import Health
from kvorum.simulator.checks.key_history import REFUSED, Write
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.runtime.ledger import BUFFERED
from kvorum.simulator.runtime.troubles import Trouble

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


class WriteOrderChecker:
    """Compares the result of each get with the writes that clients have made to its key."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._writes: defaultdict[str, list[Write]] = defaultdict(list)  # By the key's name.
        self._results: dict[Write, Stored[Any]] = {}

    def on_call(self, write: Write) -> None:
        self._writes[write.name].append(write)

    def on_acknowledged(self, write: Write, stored: Stored[Any]) -> None:
        self._results[write] = stored

    def acknowledged(self, name: str) -> list[tuple[Write, Stored[Any]]]:
        """Return the acknowledged writes of a key, with their results."""
        return [(one, self._results[one]) for one in self._writes[name] if one in self._results]

    def check_get(self, name: str, found: Found[Any]) -> None:
        writes = self._writes[name]
        clocks = {sibling.put_id: sibling.clock for sibling in found.siblings}
        for earlier in writes:
            if earlier.put_id not in clocks:
                continue
            for later in writes:
                if later not in self._results:
                    continue
                if earlier.can_lose and earlier is not later:
                    self._check_spared(earlier, clocks[earlier.put_id], later)
                if not earlier.precedes(later):
                    continue
                if later.can_lose:
                    self._check_removed(earlier, clocks[earlier.put_id], later)
                    continue
                if later.table.lww:
                    self._check_timestamps(earlier, clocks[earlier.put_id], later)
                elif later.put_id not in clocks:
                    self._check_replacement(earlier, later, found)
                elif self._must_replace(later, earlier):
                    self._world.fail_unless(
                        self._why_not_replaced(earlier, later),
                        name,
                        f"not replaced: {later.text} has left {earlier.text}",
                    )

    def of_clocks(self, acked_at: int, sent_at: int) -> Exemption | None:
        """Return whether a write may have a higher timestamp than one that was sent later."""
        spread = self._world.expiry.clock_spread_us
        return Exemption.CLOCK_ORDER.when(sent_at - acked_at < spread)

    def _check_timestamps(self, earlier: Write, clock: int, later: Write) -> None:
        """Check a get that returned ``earlier``. It may be stale, but ``later`` must win."""
        if clock <= context_clock(self._results[later].context):
            return
        # A duplicate has a timestamp of its own, which only one owner may know.
        is_duplicate = clock != context_clock(self._results[earlier].context)
        must_know = self._must_have_read(later, earlier) and not is_duplicate
        self._world.fail_unless(
            None if must_know else self.of_clocks(earlier.acked_at, later.sent_at),
            later.name,
            f"reordered: {earlier.text} hides the later {later.text}",
        )

    def _check_spared(self, delete: Write, clock: int, write: Write) -> None:
        """Check a get that returned the tombstone of ``delete``. A later write must win over it."""
        received_at = self._world.availability.past.received_at.get(delete.context, delete.sent_at)
        is_hidden = clock > context_clock(self._results[write].context)
        if is_hidden and write.sent_at >= received_at and not write.tombstone:
            self._world.fail_unless(
                self.of_clocks(received_at, write.sent_at),
                write.name,
                f"deleted unseen: {delete.text} hides {write.text}, which is not in its context",
            )

    def _check_removed(self, write: Write, clock: int, delete: Write) -> None:
        """Check a get that returned ``write``. If ``delete`` has seen it, the delete must win."""
        acknowledged = context_clock(self._results[write].context) if write in self._results else 0
        is_seen = 0 < acknowledged <= context_clock(delete.context) and not write.tombstone
        if is_seen and clock >= context_clock(self._results[delete].context):
            self._world.fail_unless(
                None,
                write.name,
                f"not replaced: {delete.text} has left {write.text}, which it had seen",
            )

    def _check_replacement(self, earlier: Write, later: Write, found: Found[Any]) -> None:
        """Check a get that lacks ``later``. Unless it is stale, a third write must explain it."""
        seen = context_dots(found.context)
        before = seen.encode()
        seen.merge(context_dots(self._results[later].context))
        is_stale = seen.encode() != before
        if not is_stale and not any(
            other is not later and other.outcome != REFUSED and not other.precedes(later)
            for other in self._writes[later.name]
        ):
            self._world.fail(f"reordered: {earlier.text} has replaced the later {later.text}")

    def _must_replace(self, later: Write, earlier: Write) -> bool:
        quorums_overlap = later.table.r + earlier.w > self._world.plan.n
        is_due = later.read_first and later.client == earlier.client and quorums_overlap
        # Such a write needs only ``w`` nodes, but must say so if it has not read ``r`` owners.
        may_read_fewer = later.table.sloppy and later.w < later.table.r
        if may_read_fewer and self._results[later].partial_read:
            return False
        return is_due and not self._is_reaped(earlier)

    def _must_have_read(self, later: Write, earlier: Write) -> bool:
        """Return whether a write has read a majority of the owners that kept a firm write."""
        world, stored = self._world, self._results[later]
        has_read = later.read_first and 2 * later.table.r > world.plan.n and not stored.partial_read
        coordinators = (stored.coordinator, self._results[earlier].coordinator)
        return (
            has_read
            and earlier.is_firm
            and len({world.all_machines[member].region for member in coordinators}) == 1
            and all(copy.unbroken for copy in earlier.copies)
            and not self._is_reaped(earlier)
            and not self._may_have_read_a_snapshot(later, earlier)
        )

    def _may_have_read_a_snapshot(self, later: Write, earlier: Write) -> bool:
        """Return whether an owner counted for reads, although a rollback had taken the write."""
        world = self._world
        return any(
            world.ledger.was_unaware(
                world.all_machines[owner], earlier.acked_at, later.sent_at, later.acked_at
            )
            for owner in world.owners_of(earlier.key)
        )

    def _is_reaped(self, write: Write) -> bool:
        """Return whether reads no longer see a tombstone, although a lagging owner may have it."""
        reaped = self._world.history.keys[write.key].reaped
        return any(version.bit & reaped for version in write.versions)

    def _why_not_replaced(self, earlier: Write, later: Write) -> Exemption | None:
        world, plan = self._world, self._world.plan
        has_fallbacks = earlier.table.sloppy and len(world.all_machines) > plan.n
        has_moved = world.ring.partition_of_engine_key(earlier.key) in world.moved_at
        owners = [world.all_machines[owner] for owner in world.owners_of(earlier.key)]
        may_have_lost_it = any(
            world.ledger.losses(one, earlier.key, earlier.sent_at, BUFFERED) for one in owners
        )
        # A write goes ahead if an owner's engine fails during the read, and says so in its result.
        health = Health(world, later.sent_at)
        was_unreadable = self._results[later].partial_read and any(
            period.trouble is Trouble.BAD_DISK and period.began <= later.acked_at
            for owner in owners
            for period in health.of_node(owner.member)
        )
        return Exemption.DUPLICATE_SIBLING.when(bool(earlier.retry)) or Exemption.STALE_READ.when(
            (has_fallbacks or has_moved or may_have_lost_it or was_unreadable or bool(plan.regions))
            and not self._must_have_read(later, earlier)
        )
