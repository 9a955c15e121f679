"""A program that follows the atomic table of a world, and the judge of what it is told.

Every decided change must reach it, those of one key in their order, and nothing else.
"""

from typing import TYPE_CHECKING, Final

from kvorum.client.changes import ask_changes
from kvorum.client.ops.control_requests import Ask
from kvorum.errors import BadRequest, KvorumError
from kvorum.model.records.stored_record import record_of
from kvorum.simulator.plans.plan import SECOND
from kvorum.wire.messages.changes import ChangesAnswer

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World
    from kvorum.simulator.workloads.key_value import SimulatedClient

PAUSE: Final = SECOND // 10  # after a failure
PATIENCE: Final = 60 * SECOND
LOSSES: Final = ("join", "leave", "replace")  # faults after which no owner may have old rows


class Feed:
    """The changes of one table, from the first row of each log on."""

    def __init__(self, world: "World", client: "SimulatedClient", table: str) -> None:
        self._world = world
        self._client = client
        self._table = table
        self._told: dict[bytes, list[tuple[int, bytes]]] = {}  # by key: rows and records
        self._quiet = 0  # answers without a change, one after another
        self._over: KvorumError | None = None  # no owner has the next rows any more
        self._ask([0] * world.ring.partitions)

    def _ask(self, position: list[int]) -> None:
        read = ask_changes(self._table, position, SECOND)
        self._client.ask(read, lambda: self._take(read, position))

    def _take(self, read: Ask[ChangesAnswer], position: list[int]) -> None:
        if read.error is not None:
            self._world.schedule.tell(f"changes: {read.error}")
            if isinstance(read.error, BadRequest):
                self._over = read.error
            else:
                self._world.schedule.after(PAUSE, self._ask, position)
            return
        answer = read.outcome()
        for _, row, _, _, key, copy in answer.changes:
            self._told.setdefault(key, []).append((row, record_of(copy)))
        self._quiet = 0 if answer.changes else self._quiet + 1
        self._ask(answer.position)

    def judge_end(
        self,
        client: "SimulatedClient",
        applied: dict[bytes, list[tuple[int, bytes]]],
        names: list[tuple[str, bytes]],
    ) -> None:
        """Compare what the program was told with the rows that the owners have applied.

        It goes on as ``client``. ``names`` are the keys, each with its engine key.
        """
        world = self._world
        self._client = client
        self._quiet = 0
        limit = world.schedule.now + PATIENCE
        world.schedule.run_until(limit, lambda: self._quiet > 1 or self._over is not None)
        if self._over is not None:
            if not world.may_forget_tables and not any(each in world.faults for each in LOSSES):
                world.fail(f"feed: {self._over}")
            return
        for name, key in names:
            told, rows = self._told.get(key, []), applied.get(key, [])
            if told != rows:
                missing = [row for row, _ in rows if row not in dict(told)]
                world.fail(f"feed: of {name} rows {missing} are missing, or others were told")
