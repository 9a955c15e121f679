"""The parts of a node, in the order in which they are told what happens to it.

Whoever makes nodes gives them this list. It does not stand in ``features/__init__.py``, so that one
part can be imported without all others.
"""

from typing import Final

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.backup.reader import BackupReader
from kvorum.features.list_keys import KeyListing
from kvorum.features.ranges.range_read import RangeReads
from kvorum.features.ranges.watch import KeyWatches
from kvorum.features.read_your_writes import ReadYourWrites
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.request_tracing import Tracer
from kvorum.features.tombstones.feature import Deletes
from kvorum.protocol.node import FeatureType

PARTS: Final[tuple[FeatureType, ...]] = (
    Deletes, RangeReads, KeyWatches, ReadYourWrites, Tracer, KeyListing, BackupReader, AtomicTables, Rebalancing,
)  # fmt: skip
