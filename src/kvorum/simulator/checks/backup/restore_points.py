"""Checks the state that a continuous backup restores against what the clients have seen.

A restore point has no write that began after its poll ended, and every write that was acknowledged
before its poll began. It has either all items of a transaction or none. Each write has a unique
number, and a record shows which numbers it contains.

A write is exempt only if the cluster itself may have lost it, with its disks or its region.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.dynamodb.operations.leader_functions import decode_item
from kvorum.model.dynamodb_locks import lock_of
from kvorum.model.key_hashing import engine_key, table_id_of
from kvorum.model.quorum import ResolutionName
from kvorum.model.records.crdt_counter import total_of
from kvorum.model.records.crdt_set_map import unpack_field
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.record import Value, split_values
from kvorum.simulator.exemptions import Exemption

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

ITEM_TABLES: Final = ("dynamodb.bank", "dynamodb.shop")
TABLES: Final[dict[str, ResolutionName]] = {
    "default": "siblings",
    "lww": "lww",
    "atomic": "atomic",
    "set": "set",
    "map": "map",
    "counter": "counter",
    ITEM_TABLES[0]: "atomic",
    ITEM_TABLES[1]: "atomic",
}
# The nth write of a counter adds this number to the nth power, so each write has its own digit.
COUNTER_BASE: Final = 4
COUNTER_WRITES_MAX: Final = 30


class Key(NamedTuple):
    """A partition key, and the name of its table."""

    table: str
    name: bytes

    @property
    def label(self) -> str:
        return f"{self.table}/{self.name.decode()}"


@dataclass
class NumberedWrite:
    """A write or a transaction, as its client has seen it."""

    number: int
    keys: list[Key]
    began_at: int
    acked_at: int = NEVER
    region: str = ""  # The region that has acknowledged the write.
    is_delete: bool = False  # Any other write adds its number to its keys.
    is_aborted: bool = False
    expires: bool = False
    # The numbers that the write certainly removes if it takes effect, and those that it may remove.
    removes: set[int] = field(default_factory=set)
    may_remove: set[int] = field(default_factory=set)


class RestorePointChecker:
    """Records the clients' writes, and checks that each restore point has the right ones."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.writes: list[NumberedWrite] = []
        self.by_key: dict[Key, list[NumberedWrite]] = {}
        # For each process of the service: its lifetime, and the regions that are lost according to
        # its topology. If two regions declare each other lost, it backs up the one that it reaches.
        self.services: list[tuple[range, set[str]]] = []

    def begin(self, keys: list[Key]) -> NumberedWrite:
        """Record that a client is about to send a write."""
        write = NumberedWrite(len(self.writes), keys, self._world.schedule.now)
        self.writes.append(write)
        for key in keys:
            self.by_key.setdefault(key, []).append(write)
            self._world.exemptions.keys.add(key.label)
        return write

    def numbers_in(self, key: Key, record: bytes) -> set[int]:
        """Return the numbers of the writes that a record contains, including expired ones."""
        if not record:
            return set()
        if key.table == "counter":
            total, writes = total_of(record), self.by_key[key]
            digits = [total // COUNTER_BASE**place % COUNTER_BASE for place in range(len(writes))]
            if max(digits) > 1:
                self._world.fail(f"restored twice: the increments of {key} are counted {digits}")
            return {write.number for write, digit in zip(writes, digits, strict=True) if digit}
        values = [value.data for value in map(Value, split_values(record)) if not value.tombstone]
        if key.table == "map":
            values = [unpack_field(value)[0] for value in values]
        elif any(map(lock_of, values)):
            self._world.fail(f"restored lock: {key} is still locked")
            return set()
        elif key.table in ITEM_TABLES:
            return {int(one["N"]) for value in values for one in decode_item(value)["numbers"]["L"]}
        return {int(word) for value in values for word in value.split()}

    def check(self, records: dict[Key, bytes], tables: set[str], began: int, ended: int) -> None:
        """Check the records that some tables have at the restore point with these times."""
        world = self._world
        world.count("restore points checked")
        found = {
            key: self.numbers_in(key, records.get(key, b""))
            for key in self.by_key
            if key.table in tables
        }
        problems = [
            problem
            for key, numbers in found.items()
            for problem in self._problems_of_key(key, numbers, began, ended)
        ]
        for write in self.writes:
            has_item = [write.number in found[key] for key in write.keys if key in found]
            if len(has_item) > 1 and any(has_item):
                world.count("transactions checked in restore points")
                if (write.is_aborted or not all(has_item)) and not self._excuse(write, ended):
                    problems.append(f"restore splits: {write} is in the items {has_item}")
        for problem in problems:
            world.fail(f"{problem}, at the point from {began} to {ended}")

    def _problems_of_key(self, key: Key, found: set[int], began: int, ended: int) -> Iterator[str]:
        begun = [write for write in self.by_key[key] if write.began_at <= ended]
        for number in sorted(found - {write.number for write in begun}):
            yield f"restored too much: {key} has the later {self.writes[number]}"
        for write in begun:
            if write.acked_at >= began:
                continue
            self._world.count("writes checked in restore points")
            for number in sorted(found & write.removes):
                removed = self.writes[number]
                if not (
                    self._excuse(write, ended)
                    or self._excuse(removed, ended)
                    or self._is_reordered(key, removed, write)
                ):
                    yield f"restore revives: {key} has the value {number} despite {write}"
            if write.number in found or _may_be_absent(write, begun, found):
                continue
            # With clock skew, an earlier write or delete can win too.
            rivals = [one for one in begun if one.number in found or one.is_delete or one.expires]
            is_reordered = any(self._is_reordered(key, rival, write) for rival in rivals)
            if not (is_reordered or self._excuse(write, ended)):
                yield f"restore lacks: {write} is not among {sorted(found)}"

    def _is_reordered(self, key: Key, earlier: NumberedWrite, later: NumberedWrite) -> bool:
        """Return whether the difference between the clocks may have let an earlier write win."""
        order = self._world.history.order
        return key.table == "lww" and self._world.exemptions.use(
            order.of_clocks(earlier.acked_at, later.began_at), key.label
        )

    def _excuse(self, write: NumberedWrite, ended: int) -> bool:
        labels = [key.label for key in write.keys]
        return self._world.exemptions.use(self._loss_of(write, ended), *labels)

    def _loss_of(self, write: NumberedWrite, ended: int) -> Exemption | None:
        """Return how the cluster itself may have lost a write by the time ``ended``, if it may."""
        world = self._world
        is_atomic = TABLES[write.keys[0].table] == "atomic"
        lost_regions = {machine.region for machine in world.lost_regions.machines.values()}
        lost_regions.update(*[lost for lifetime, lost in self.services if ended in lifetime])
        if (failover := world.data_loss.of_failover(ended)) and (
            (is_atomic and world.data_loss.of_primary_region())
            or write.acked_at == NEVER
            or write.region in lost_regions
        ):
            return failover
        return world.data_loss.of_any_copy(
            lambda key: self._affects(key, write), write.began_at, ended
        )

    def _affects(self, damaged: bytes, write: NumberedWrite) -> bool:
        """A transaction also depends on its commit record, whose key its client does not know."""
        if len(write.keys) > 1:
            return True
        hash_key = self._world.ring.hash_key
        return damaged == engine_key(hash_key, table_id_of(damaged), write.keys[0].name, b"")

    def check_equal(self, restored: dict[Key, bytes], live: dict[Key, bytes]) -> None:
        """Check that a point at which the cluster was idle has the cluster's acknowledged values.

        This check has no exemptions, so it also finds writes that the cluster has lost.
        """
        for key, record in live.items():
            different = self.numbers_in(key, restored.get(key, b"")) ^ self.numbers_in(key, record)
            for write in (self.writes[number] for number in sorted(different)):
                if write.acked_at != NEVER and not write.expires:
                    self._world.fail(f"restore differs: only it or the idle cluster has {write}")


def _may_be_absent(write: NumberedWrite, begun: list[NumberedWrite], found: set[int]) -> bool:
    """Return whether a write has left no value, or one of its key's writes may have removed it."""
    if write.is_delete or write.expires:
        return True
    deletes = [other for other in begun if other.is_delete or other.expires]
    table = write.keys[0].table
    if table == "lww":
        winners = deletes + [other for other in begun if other.number in found]
        return any(other.acked_at > write.began_at for other in winners)
    if table == "counter":
        return any(delete.acked_at > write.began_at for delete in deletes)
    return any(write.number in other.may_remove for other in begun)
