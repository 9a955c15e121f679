"""An engine and a disk whose sizes a test sets."""

from random import Random

from kvorum.simulator.runtime.disk import Disk
from kvorum.storage.engine import EngineStats, RunStats
from kvorum.storage.engines.memory import DurableMemoryEngine
from kvorum.storage.flush import drain
from kvorum.storage.space import SpaceMeter
from tests.support.fakes.stores import store_on

MB = 1 << 20


class Volume(DurableMemoryEngine):
    """All sizes are in MiB."""

    capabilities = DurableMemoryEngine.capabilities._replace(compacts=True)

    def __init__(self):
        super().__init__()
        self.buffer = store_on(Disk(), self, Random(1).randbytes).buffer
        self.restart()

    def restart(self, reserve=0):
        self.meter = SpaceMeter(self.buffer, lambda: self.free, reserve * MB)

    def stats(self):
        return self.sizes

    def level(
        self, used, free, reusable=0, compaction=0, temporary=0, preallocated=0, data=None, merged=0
    ):
        """Set the sizes, and return the level. With ``compaction``, the engine has sorted runs."""
        self.free = free * MB
        sizes = (used, 0, reusable, compaction, temporary, preallocated)
        runs = RunStats(used * MB, compacted_value_bytes=used * MB, merged_bytes=merged * MB)
        self.sizes = EngineStats(0, *(size * MB for size in sizes), runs if compaction else None)
        self.buffer.flush_requested = True
        assert drain(self.buffer)
        self.meter.measure(data and data * MB)
        return self.meter.level.name
