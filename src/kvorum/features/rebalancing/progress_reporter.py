"""Tells the planner how far this node is with what moves, some partitions in each turn.

A next owner is ready when it has exchanged with all owners. A keeper has been a holder, so it may
have the only copy of an acknowledged write. It is *clean* in an epoch of the entry when

- it has exchanged with every owner, in exchanges that began in this epoch;
- none of its hints for the partition is left, and no put that it coordinates is under way;
- every owner has on its disk all that it had by then.

For the last point it sends each owner one record that the owner has already, and waits for the
durability mark: a mark covers the owner's whole log up to there.
"""

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from kvorum.model.cluster.topology import Word
from kvorum.model.records.stored_record import NO_OWN, with_own
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import WRITABLE_STATES, Partition, ReplicaRole
from kvorum.protocol.replicas.record_sender import RecordSender
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.storage.engine import EngineFailed
from kvorum.wire.batch_client import OK

if TYPE_CHECKING:
    from kvorum.features.rebalancing.controller import RebalanceController

VISITS_MAX: Final = 64  # partitions in one turn
SLICE_PAUSE: Final = 4_000  # between two such turns


class _Farewell:
    """The confirmations that owners of one partition still owe a keeper."""

    __slots__ = ("awaited", "epoch", "failed")

    def __init__(self, epoch: int, awaited: tuple[int, ...]) -> None:
        self.epoch = epoch  # of the entry
        self.failed = False  # some owner cannot be asked, or has refused: try again
        self.awaited = dict.fromkeys(awaited)


class _Confirmation(RecordSender):
    """Asks one owner whether it has everything on its disk."""

    __slots__ = ("_farewell",)

    def __init__(self, core: Core, farewell: _Farewell, owner: int, key: bytes) -> None:
        has_disk = not core.peer_features.volatile.get(owner, False)
        super().__init__(core, core.generations, owner, key, farewell.epoch, wants_disk=has_disk)
        self._farewell = farewell

    def on_end(self, status: int) -> None:
        if status == OK:
            self._farewell.awaited.pop(self.peer, None)
        else:
            self._farewell.failed = True


class Reporter:
    """Finds out which partitions this node has exchanged with all owners, as it must."""

    __slots__ = ("_core", "_farewells", "_planning", "_putting", "_report")

    def __init__(self, core: Core, planning: "RebalanceController") -> None:
        self._core = core
        self._planning = planning
        self._report: Iterator[None] | None = None  # the present one, which takes many turns
        self._farewells: dict[int, _Farewell] = {}  # by partition that this node is a keeper of
        self._putting: dict[int, None] = {}  # partitions with open puts

    def on_topology(self) -> None:
        """Forget what was found out: it holds for the entries of another topology."""
        self._report = None

    def speak(self, planner: int) -> None:
        """Make a word for the planner, unless one is being made."""
        if self._report is None:
            self._report = self._make_word(planner)
            self._go_on()

    def _go_on(self) -> None:
        if self._report is not None:
            next(self._report, None)

    def _make_word(self, planner: int) -> Iterator[None]:
        """Look at all partitions that move, some in each turn, and tell the planner of them."""
        core = self._core
        ready: list[int] = []
        nearly: list[tuple[int, int]] = []  # those where it lacks only one owner
        for visited, number in enumerate(core.ring.unsettled()):
            if visited % VISITS_MAX == 0:
                if visited:
                    core.timers.at(core.env.now + SLICE_PAUSE, self._go_on)
                    yield
                self.note_puts()
            lacking = self.lacking(number)
            if lacking is None:
                continue
            if not lacking:
                ready.append(number)
            elif len(lacking) == 1:
                nearly.append((number, lacking[0]))
        logs = self._planning.incoming_logs()
        has_logs = bool(logs)
        for visited, number in enumerate(logs):
            if visited % VISITS_MAX == VISITS_MAX - 1:
                core.timers.at(core.env.now + SLICE_PAUSE, self._go_on)
                yield
            has_logs = has_logs and core.features_are_ready(number)
        if has_logs:
            ready.append(
                core.ring.partitions
            )  # stands for all of them (``primary_region_change.py``)
        self._report = None
        word = Word(self._planning.stored, ready, nearly, self._planning.paxos.disk)
        core.when_durable.then(partial(self._planning.send_report, planner, word))

    def lacking(self, number: int) -> list[int] | None:
        """Return the members with which this node has yet to exchange a partition.

        None if that does not matter, or if a keeper has more to do than that.
        """
        core = self._core
        partition = core.partitions.get(number)
        if partition.state not in WRITABLE_STATES:
            return None
        lacking = list(dict.fromkeys(partition.unsynced_owners + partition.awaited))
        if core.me in core.ring.next_owners(number):
            return lacking if core.features_are_ready(number) else None
        if not lacking and partition.role == ReplicaRole.DRAINING and self.is_clean(partition):
            return lacking
        return None

    # Keepers.

    def note_puts(self) -> None:
        """Note which partitions this node coordinates puts of, before ``is_clean`` is asked."""
        requests = self._core.requests
        self._putting = {
            self._core.ring.partition_of_engine_key(each.key): None
            for each in requests.open
            if isinstance(each, PutCoordinator) and not each.answered
        }

    def is_clean(self, partition: Partition) -> bool:
        """Return whether all owners have what this node has; ask them if that is still unknown."""
        core, number = self._core, partition.number
        has_hints = not core.hints.loaded or core.hints.keys_of(number)  # or may have some
        if partition.unsynced_owners or number in self._putting or has_hints:
            self._farewells.pop(number, None)
            return False
        epoch = core.ring.partition_epoch(number)
        farewell = self._farewells.get(number)
        if farewell is None or farewell.epoch != epoch or farewell.failed:
            farewell = self._farewells[number] = _Farewell(epoch, partition.owners)
            self._confirm_handover(number, farewell)
        return not farewell.awaited

    def _confirm_handover(self, number: int, farewell: _Farewell) -> None:
        core = self._core
        low, high = core.ring.partition_range(number)
        try:
            rows = core.store.scan(low, high, 1)
        except EngineFailed:
            farewell.failed = True  # It is asked again.
            return
        if not rows:
            farewell.awaited.clear()  # It has nothing that could be lost.
            return
        key, copy = rows[0]
        generation = core.partitions.current[number]
        for owner in list(farewell.awaited):
            if not _Confirmation(core, farewell, owner, key).send(
                with_own(copy, NO_OWN), generation
            ):
                farewell.failed = True
