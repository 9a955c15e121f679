"""A consumer of the atomic table's change feed, and the checks of what it receives.

The consumer must receive exactly the committed changes, in order for each key.
"""

from typing import TYPE_CHECKING, Final

from kvorum.client.changes import make_changes_request
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.errors import BadRequest, KvorumError
from kvorum.model.records.stored_record import record_of
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Majority
from kvorum.simulator.plans.plan import SECOND
from kvorum.wire.messages.changes import ChangesAnswer

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World
    from kvorum.simulator.workloads.key_value import SimulatedClient

RETRY_US: Final = SECOND // 10  # Pause before a failed request is retried.


class FeedConsumer:
    """Consumes the changes of one table from the beginning of each partition's log."""

    def __init__(self, world: "World", client: "SimulatedClient", table: str) -> None:
        self._world = world
        self._client = client
        self._table = table
        # The received log indexes and records, by engine key.
        self._received: dict[bytes, list[tuple[int, bytes]]] = {}
        self._empty_responses = 0  # The number of consecutive responses without changes.
        # The error that ended the feed because no owner has the next log entries any more.
        self._fatal_error: KvorumError | None = None
        self._progress = world.new_progress()
        self._ask([0] * world.ring.partitions)

    def _ask(self, position: list[int]) -> None:
        read = make_changes_request(self._table, position, SECOND)
        call = Call(f"the feed of {self._table}", self._client, (Majority.OF_OWNERS,), self._table)
        self._client.ask(read, lambda: self._on_response(call, read, position))

    def _on_response(
        self, call: Call, read: ControlRequest[ChangesAnswer], position: list[int]
    ) -> None:
        if read.error is not None:
            self._world.schedule.note(f"changes: {read.error}")
            if isinstance(read.error, BadRequest):
                self._fatal_error = read.error
            else:
                self._world.availability.on_end(call, read.error)
                self._world.schedule.after(RETRY_US, self._ask, position)
            return
        answer = read.outcome()
        for _, index, _, _, key, stored in answer.changes:
            self._received.setdefault(key, []).append((index, record_of(stored)))
            self._progress.reach(key, index)
        self._empty_responses = 0 if answer.changes else self._empty_responses + 1
        self._ask(answer.position)

    def check_final_state(
        self,
        client: "SimulatedClient",
        applied: dict[bytes, list[tuple[int, bytes]]],
        names: list[tuple[str, bytes]],
    ) -> None:
        """Compare the changes that the consumer received with those that the owners applied.

        The consumer continues through ``client``. ``names`` lists each key name with its engine
        key.
        """
        world = self._world
        self._client = client
        self._empty_responses = 0
        self._progress = world.new_progress()
        self._progress.run_until(lambda: self._empty_responses > 1 or self._fatal_error is not None)
        if self._fatal_error is not None:
            world.fail_unless(world.data_loss.of_feed(), self._table, f"feed: {self._fatal_error}")
            return
        for name, key in names:
            received, rows = self._received.get(key, []), applied.get(key, [])
            if received != rows:
                missing = [index for index, _ in rows if index not in dict(received)]
                world.fail_unless(
                    world.data_loss.of_atomic_key(key),
                    f"{self._table}/{name}",
                    f"feed: the changes received for {name} differ from the applied ones; "
                    f"missing log indexes: {missing}",
                )
