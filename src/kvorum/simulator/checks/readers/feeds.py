"""Checks that a change feed delivers every change of its own table and no other, or reports a gap.

The checker compares what clients have seen: the outcomes of writes, and the changes that consumers
have received (``workloads/feeds.py``). Every write has a value of its own.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from kvorum.base.thresholds import RETAINED_CHANGES_BYTES, RETENTION_US
from kvorum.client.changes import Change
from kvorum.errors import KvorumError
from kvorum.model.key_hashing import engine_key
from kvorum.simulator.exemptions import Exemption

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

ENTRY_OVERHEAD_BYTES: Final = 260  # An upper bound on the size of a Raft entry without its values.


@dataclass(frozen=True, slots=True)
class FeedWrite:
    """An acknowledged write."""

    table_id: bytes
    sent_at: int
    acked_at: int
    key: bytes
    expires: bool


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

    @property
    def starts_at(self) -> int:
        """The earliest time whose changes the consumer may need."""
        return 0 if self.from_oldest else self.opened_at


def _shown(values: list[bytes]) -> str:
    return ", ".join(value.decode().rstrip() for value in sorted(values)[:5])


class FeedChecker:
    """The writes of one simulation, and the rules for their delivery."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.acknowledged: dict[bytes, FeedWrite] = {}  # By value.
        self._sent_bytes: Counter[str] = Counter()  # The most space that each table's changes take.
        # By table and value: whether each write expires, which is a second change.
        self._sent: defaultdict[str, dict[bytes, bool]] = defaultdict(dict)

    def on_sent(self, table: str, value: bytes, expires: bool) -> None:
        self._sent[table][value] = expires
        # The key's next entry repeats the value as the previous one.
        self._sent_bytes[table] += 2 * len(value) + (1 + expires) * ENTRY_OVERHEAD_BYTES

    def may_exceed_retention(self, table: str) -> bool:
        """Return whether a table's changes may need more than their share of a node's space."""
        size = self._sent_bytes[table]
        needed = sum(min(size, other) for other in self._sent_bytes.values())
        return needed > RETAINED_CHANGES_BYTES.value

    def _trimming(self, table: str, written_at: int) -> Exemption | None:
        is_old = self._world.expiry.may_be_older(written_at, RETENTION_US.value)
        return Exemption.TRIMMED_CHANGES.when(is_old or self.may_exceed_retention(table))

    def _trimming_ahead(self, subscription: Subscription) -> Exemption | None:
        """Return whether a change that the consumer has yet to receive may have been trimmed.

        A position that is too old is lost in any case, because nodes forget which tables had
        changes at that time.
        """
        if self._world.expiry.may_be_older(subscription.starts_at, RETENTION_US.value):
            return Exemption.TRIMMED_CHANGES
        has_unread = any(
            expires or not (value in subscription.values or self._precedes(value, subscription))
            for value, expires in self._sent[subscription.table].items()
        )
        return Exemption.TRIMMED_CHANGES.when(
            has_unread and self.may_exceed_retention(subscription.table)
        )

    def _precedes(self, value: bytes, subscription: Subscription) -> bool:
        """Return whether a write was acknowledged before the start of a consumer's feed."""
        write = self.acknowledged.get(value)
        return write is not None and write.acked_at < subscription.starts_at

    def _follows_delivery(self, write: FeedWrite, subscription: Subscription) -> bool:
        """Return whether the consumer has received an earlier change of a write's key."""
        received = [self.acknowledged.get(value) for value in subscription.values]
        return any(
            (earlier.table_id, earlier.key) == (write.table_id, write.key)
            and earlier.acked_at < write.sent_at
            for earlier in received
            if earlier is not None
        )

    def _lost_log(self, table_id: bytes, key: bytes) -> Exemption | None:
        """Return why a key's Raft log may have forgotten entries or reused their indexes."""
        world = self._world
        return world.data_loss.of_atomic_key(engine_key(world.ring.hash_key, table_id, key, b""))

    def on_change(self, subscription: Subscription, change: Change[bytes]) -> None:
        world, value = self._world, change.data or b""
        world.count("changes delivered")
        prefix = f"feed: a consumer of {subscription.table} received {_shown([value])}"
        if change.expired:
            subscription.expired_keys.add(change.key)
        elif not value.startswith(subscription.table.encode()):
            world.fail(f"{prefix}, which belongs to another table")
        write, problem = self.acknowledged.get(value), ""
        if change.index <= subscription.indexes.get(change.key, 0):
            problem = f"{prefix} twice or out of order"
        elif self._precedes(value, subscription):
            problem = f"{prefix}, which was acknowledged before the feed was opened"
        if problem:
            loss = (
                self._lost_log(write.table_id, write.key) if write else world.data_loss.of_any_log()
            )
            world.fail_unless(
                loss or world.data_loss.of_primary_region(subscription.opened_at),
                f"{subscription.table}/{change.key.decode()}",
                problem,
            )
        subscription.indexes[change.key] = change.index
        subscription.values.add(value)

    def on_gap(self, subscription: Subscription, error: KvorumError) -> None:
        """Check that a reported gap has one of the causes that ``docs/changes.md`` lists."""
        world = self._world
        world.count("feed gaps reported")
        world.fail_unless(
            world.data_loss.of_primary_region(subscription.opened_at)
            or world.data_loss.of_feed(subscription.starts_at)
            or self._trimming_ahead(subscription),
            subscription.table,
            f"feed: a consumer of {subscription.table} got a gap without cause: {error}",
        )

    def check_complete(
        self, subscription: Subscription, table_id: bytes, surviving: set[bytes]
    ) -> None:
        """Check a consumer that has reached the end of its feed without an error.

        ``surviving`` has the values that the table holds now. Others may be lost with a region.
        """
        assert subscription.started_at is not None
        self._world.count("feeds checked")
        table, missing = subscription.table, []
        for value, write in self.acknowledged.items():
            is_earlier = write.sent_at <= subscription.started_at
            is_expected = write.table_id == table_id and (
                subscription.from_oldest or not is_earlier
            )
            if value in subscription.values or not is_expected:
                continue
            exemption = self._lost_log(table_id, write.key)
            if is_earlier or value not in surviving:
                exemption = exemption or self._world.data_loss.of_primary_region(write.sent_at)
            # A feed can begin after the oldest changes, but must report a gap in its middle.
            if is_earlier and not self._follows_delivery(write, subscription):
                key = engine_key(self._world.ring.hash_key, table_id, write.key, b"")
                exemption = exemption or self._trimming(table, write.sent_at)
                exemption = exemption or self._world.data_loss.of_change(key, write.sent_at)
            if not self._world.exemptions.use(exemption, f"{table}/{write.key.decode()}"):
                missing.append(value)
        if missing:
            self._world.fail(
                f"feed: a consumer of {subscription.table} got no error, but missed "
                f"{len(missing)} changes: {_shown(missing)}"
            )

    def check_expired(self, subscription: Subscription, writes: Iterable[FeedWrite]) -> None:
        """Check that a consumer of the whole feed has seen the expiry of each expiring write."""
        for write in writes:
            if write.expires and write.key not in subscription.expired_keys:
                self._world.fail_unless(
                    self._lost_log(write.table_id, write.key)
                    or self._world.data_loss.of_primary_region(write.sent_at)
                    or self._trimming(subscription.table, write.sent_at)
                    or self._world.expiry.of_wrong_clocks(write.sent_at),
                    f"{subscription.table}/{write.key.decode()}",
                    f"feed: the expiry of {write.key.decode()} was not delivered in time",
                )
