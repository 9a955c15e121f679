"""The list of all features, in the order in which a node notifies them of events.

The server and the simulator pass this list to ``Node``. It is not in ``features/__init__.py``, so
that one feature can be imported without importing all the others.

The DynamoDB API is in a higher layer, so it appends its features itself: ``NativePort``,
``VectorSearch`` and ``TransactionCuts`` (``dynamodb/operations/native_port.py``).
"""

from typing import Final

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.backup.log_server import LogServer
from kvorum.features.backup.reader import BackupReader
from kvorum.features.backup.run_writer import RunWriter
from kvorum.features.follow.feature import Consumers
from kvorum.features.hot_keys.feature import HotKeys
from kvorum.features.listing.list_keys import KeyListing
from kvorum.features.listing.record_pages import RecordPages
from kvorum.features.load.feature import LoadMonitor
from kvorum.features.locks.watch import KeyWatches
from kvorum.features.ranges.range_read import RangeReads
from kvorum.features.read_your_writes import ReadYourWrites
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.request_tracing import Tracer
from kvorum.features.slow_peers import SlowPeers
from kvorum.features.table_activity import TableActivity
from kvorum.features.tombstones.feature import TombstoneReaper
from kvorum.features.trigger_cleanup import TriggerCleanup
from kvorum.protocol.node import FeatureType

FEATURES: Final[tuple[FeatureType, ...]] = (
    TombstoneReaper,
    RangeReads,
    KeyWatches,
    ReadYourWrites,
    Tracer,
    KeyListing,
    RecordPages,
    BackupReader,
    LogServer,
    RunWriter,
    AtomicTables,
    Rebalancing,
    Consumers,
    TriggerCleanup,
    TableActivity,
    LoadMonitor,
    SlowPeers,
    HotKeys,
)
