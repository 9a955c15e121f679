"""The tombstone removal feature: finds removable records, and runs the rounds that remove them.

Removing a tombstone or an expired record is called *reaping*. A node without this feature keeps
every tombstone. The reap generations, which keep delayed messages from bringing deleted values
back, belong to the core protocol, because every record sent between nodes carries one.

- **A dropped table** needs no round; ``protocol/tables/drop_cleanup.py`` removes its records.
- **A restore** writes deletes just as clients do, so they are reaped like any others.
- **A change of the wall clock** cannot bring a deleted value back, because reaping relies on
  agreement among the replicas and not on time. Expired values, and tombstones in last-write-wins
  tables, are kept until even the slowest clock has passed them.
"""

from collections.abc import Mapping

from kvorum.features.tombstones.reap_rounds import ReapRounds
from kvorum.features.tombstones.reap_scan import ReapScan
from kvorum.overrides import override
from kvorum.protocol.core import Core
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.wire.messages import Message, StatusAnswer
from kvorum.wire.messages.reaping import (
    GenerationState,
    GenerationStates,
    ReapCommit,
    ReapCommitted,
    ReapDrop,
    ReapPrepare,
    ReapPrepareResponse,
)


class TombstoneReaper(Feature):
    """Removes (reaps) the tombstones and expired records that no replica needs any more."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.scan = ReapScan(core)
        self.reaping = ReapRounds(core, self.scan)

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        reaping = self.reaping
        return {
            GenerationStates: reaping.on_reconnected,
            GenerationState: reaping.on_state,
            ReapPrepare: reaping.on_prepare,
            ReapPrepareResponse: reaping.on_statement,
            ReapCommit: reaping.on_commit,
            ReapCommitted: reaping.on_committed,
            ReapDrop: reaping.on_drop,
        }

    @override
    def on_checkpoint(self) -> None:
        # Mark the partitions with unfinished tombstone scans as due, so that the scans run again
        # when the node restarts.
        for partition, table_ids in self.scan.unfinished().items():
            self._core.records.scan_soon(partition, table_ids)

    @override
    def describe(self, status: StatusAnswer) -> None:
        members = self._core.ring.topology.members
        blockers = self.reaping.blockers
        status.partitions_unlisted = self.scan.unlisted
        status.reaping_blocked = {
            member.name: blockers[member.id] for member in members if member.id in blockers
        }
