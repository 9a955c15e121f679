"""The state that the DynamoDB calls of one port share, which operations reach as ``call.api``."""

from kvorum.dynamodb.operations.node_call import NodeCall
from kvorum.dynamodb.operations.runtime import ApiRuntime
from kvorum.dynamodb.operations.stalls import StallDetector
from kvorum.dynamodb.operations.store.catalog import Catalog
from kvorum.dynamodb.operations.store.claim_batches import ClaimBatches
from kvorum.dynamodb.operations.store.contended_items import ContendedItems
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.dynamodb.operations.store.item_queue import ItemQueue
from kvorum.dynamodb.operations.tables.backfill_schedule import BackfillSchedule
from kvorum.model.dynamodb_cuts import CutRecord
from kvorum.protocol.requests.call_limit import CallLimit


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
