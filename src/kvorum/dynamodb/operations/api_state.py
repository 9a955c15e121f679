"""The state that the DynamoDB calls of one port share, which operations reach as ``call.api``."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, TypeAlias

from kvorum.dynamodb.operations.node_call import NodeCall
from kvorum.dynamodb.operations.runtime import ApiRuntime
from kvorum.dynamodb.operations.stalls import StallDetector
from kvorum.dynamodb.operations.store.catalog import Catalog
from kvorum.dynamodb.operations.store.claim_batches import ClaimBatches
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.dynamodb.operations.store.item_queue import ItemQueue
from kvorum.model.dynamodb_cuts import CutRecord
from kvorum.protocol.requests.call_limit import CallLimit

ItemKey: TypeAlias = tuple[bytes, bytes, bytes]  # The table id, partition key and sort key.

CONTENDED_US: Final = 10_000_000
CONTENDED_ITEMS_MAX: Final = 1024


class BackfillSchedule:
    """The tables that wait for a backfill step on this node, and the steps that are running.

    API calls and the background rounds of ``tables/maintenance.py`` coordinate through this
    schedule.
    """

    def __init__(self) -> None:
        self._scheduled: dict[str, None] = {}  # An ordered set of table names.
        # Number of running steps by table, including the steps that API calls run.
        self._steps: Counter[str] = Counter()

    @property
    def scheduled(self) -> list[str]:
        """The names of the scheduled tables, in the order in which they were scheduled."""
        return list(self._scheduled)

    def schedule(self, name: str) -> None:
        """Schedule a table's backfill now, instead of waiting for the periodic check to find it."""
        self._scheduled[name] = None

    def unschedule(self, name: str) -> None:
        """Remove a scheduled table from the schedule."""
        del self._scheduled[name]

    def is_running_step(self, name: str) -> bool:
        """Return whether any call on this node is running a step for the table."""
        return name in self._steps

    @contextmanager
    def running_step(self, name: str) -> Iterator[None]:
        """Register a running step, so that other calls can wait for it instead of repeating it."""
        self._steps[name] += 1
        try:
            yield
        finally:
            self._steps -= Counter([name])


class ContendedItems:
    """The items of the transactions that recently had to give way on this node.

    Further transactions on these items lock in key order from the start. Their parallel first
    attempts would otherwise keep taking items from the transactions that are about to finish. This
    is a hint that affects only speed.
    """

    def __init__(self) -> None:
        self._until: dict[ItemKey, int] = {}  # Oldest first.

    def add(self, keys: list[ItemKey], now: int) -> None:
        for key in keys:
            self._until.pop(key, 0)
            self._until[key] = now + CONTENDED_US
        while len(self._until) > CONTENDED_ITEMS_MAX:
            del self._until[next(iter(self._until))]

    def may_deadlock(self, keys: list[ItemKey], now: int) -> bool:
        """Return whether several of the keys are contended. A single one causes no deadlock."""
        return sum(self._until.get(key, now) > now for key in keys) > 1


class ApiState:
    """The caches, queues and background schedule of the API on one node."""

    def __init__(self, runtime: ApiRuntime) -> None:
        self.runtime = runtime
        self.catalog = Catalog(runtime.node)
        self.backfills = BackfillSchedule()
        self.call_limit = CallLimit(runtime.node)
        self.claim_batches = ClaimBatches(runtime.node.timers)
        self.contended = ContendedItems()
        self.cut_record: CutRecord | None = None  # As it was when this node last read it.
        self.stalls = StallDetector(runtime)
        # The updates of contended items, by the id of the table and the key of the item.
        self.item_queues: dict[tuple[bytes, StorageKey], ItemQueue] = {}
        # Number of running calls that continue even if their clients disconnect.
        self.uninterruptible_calls = 0
        # The API calls that must run one at a time (see ``ApiCall.run_exclusively``). The first is
        # running, and the others are waiting.
        self.exclusive_calls: list[NodeCall] = []
