"""Checks that a change feed delivers every change of its own table and no other, or reports a gap.

The checker compares what clients have seen: the outcomes of writes, and the changes that consumers
have received (``workloads/feeds.py``). Every write has a value of its own.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from kvorum.client.changes import Change
from kvorum.errors import KvorumError

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

ENTRY_OVERHEAD_BYTES: Final = 260  # An upper bound on the size of a Raft entry without its values.


@dataclass(frozen=True, slots=True)
class FeedWrite:
    """An acknowledged write."""

    table_id: bytes
    sent_at: int
    acked_at: int
    expiring_key: bytes = b""  # Its key, if it has a time to live.


@dataclass(slots=True)
class Subscription:
    """The changes that a consumer has received since it started without a position."""

    table: str
    from_oldest: bool
    opened_at: int
    started_at: int | None = None  # When the consumer got its first position.
    values: set[bytes] = field(default_factory=set)
    expired_keys: set[bytes] = field(default_factory=set)
    # The index of each key's latest change. It is cleared when the table is recreated.
    indexes: dict[bytes, int] = field(default_factory=dict)


def _shown(values: list[bytes]) -> str:
    return ", ".join(value.decode().rstrip() for value in sorted(values)[:5])


class FeedChecker:
    """The writes of one simulation, and the rules for their delivery."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.acknowledged: dict[bytes, FeedWrite] = {}  # By value.
        self._sent_bytes: Counter[str] = Counter()  # The most space that each table's changes take.

    def on_sent(self, table: str, value: bytes, expires: bool) -> None:
        # The key's next entry repeats the value as the previous one.
        self._sent_bytes[table] += 2 * len(value) + (1 + expires) * ENTRY_OVERHEAD_BYTES

    def may_exceed_retention(self, table: str) -> bool:
        """Return whether a table's changes may need more than their share of a node's space."""
        size = self._sent_bytes[table]
        needed = sum(min(size, other) for other in self._sent_bytes.values())
        return 0 < self._world.plan.retained_bytes_max < needed

    @property
    def may_have_forked_logs(self) -> bool:
        """Whether lost disks may have made Raft forget entries or reuse their indexes."""
        world = self._world
        lost = sum(
            machine.destroyed_at >= 0 or machine.volatile
            for machine in world.all_machines.values()
            if not machine.is_declared_lost
        )
        return "rolled_back_disk" in world.faults or lost > world.plan.n // 2

    @property
    def has_lost_region(self) -> bool:
        return "lose_region" in self._world.faults or "give_up_region" in self._world.faults

    def on_change(self, subscription: Subscription, change: Change[bytes]) -> None:
        world, value = self._world, change.data or b""
        world.count("changes delivered")
        prefix = f"feed: a consumer of {subscription.table} received {_shown([value])}"
        if change.expired:
            subscription.expired_keys.add(change.key)
        elif not value.startswith(subscription.table.encode()):
            world.fail(f"{prefix}, which belongs to another table")
        if not self.may_have_forked_logs and not self.has_lost_region:
            if change.index <= subscription.indexes.get(change.key, 0):
                world.fail(f"{prefix} twice or out of order")
            write = self.acknowledged.get(value)
            if not subscription.from_oldest and write and write.acked_at < subscription.opened_at:
                world.fail(f"{prefix}, which was acknowledged before the feed was opened")
        subscription.indexes[change.key] = change.index
        subscription.values.add(value)

    def on_gap(self, subscription: Subscription, error: KvorumError) -> None:
        """Check that a reported gap has one of the causes that ``docs/limitations.md`` lists."""
        world = self._world
        world.count("feed gaps reported")
        may_have_lost_logs = self.has_lost_region or self.may_have_forked_logs
        if not (may_have_lost_logs or self.may_exceed_retention(subscription.table)):
            world.fail(f"feed: a consumer of {subscription.table} got a gap without cause: {error}")

    def check_complete(
        self, subscription: Subscription, table_id: bytes, surviving: set[bytes]
    ) -> None:
        """Check a consumer that has reached the end of its feed without an error.

        ``surviving`` has the values that the table holds now. Others may be lost with a region.
        """
        assert subscription.started_at is not None
        if self.may_have_forked_logs:
            return
        self._world.count("feeds checked")
        has_all = subscription.from_oldest and not (
            self.has_lost_region or self.may_exceed_retention(subscription.table)
        )
        since = -1 if has_all else subscription.started_at
        self.check_received(
            subscription,
            {
                value
                for value, write in self.acknowledged.items()
                if write.table_id == table_id and write.sent_at > since
                if value in surviving or not self.has_lost_region
            },
        )

    def check_received(self, subscription: Subscription, values: set[bytes]) -> None:
        if missing := list(values - subscription.values):
            self._world.fail(
                f"feed: a consumer of {subscription.table} got no error, but missed "
                f"{len(missing)} changes: {_shown(missing)}"
            )

    def check_expired(self, subscription: Subscription, writes: Iterable[FeedWrite]) -> None:
        """Check that a consumer of the whole feed has seen the expiry of each expiring write."""
        keys = {write.expiring_key for write in writes if write.expiring_key}
        missing = list(keys - subscription.expired_keys)
        if missing and not self.may_exceed_retention(subscription.table):
            self._world.fail(f"feed: the expiry of {_shown(missing)} was not delivered in time")
