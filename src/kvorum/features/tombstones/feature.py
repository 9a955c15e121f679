"""The tombstone removal feature: runs the rounds that remove the records in the reap queues.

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

from kvorum.base.overrides import override
from kvorum.features.tombstones.reap_rounds import ReapRounds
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
        self.reaping = ReapRounds(core)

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
    def describe(self, status: StatusAnswer) -> None:
        members = self._core.ring.topology.members
        blockers = self.reaping.blockers
        ring, rebuild_at = self._core.ring, self._core.records.due.rebuild_at
        if rebuild_at is not None:
            rebuilt = ring.partition_of_engine_key(rebuild_at) if rebuild_at else 0
            status.partitions_unlisted = ring.partitions - rebuilt
        status.reaping_blocked = {
            member.name: blockers[member.id] for member in members if member.id in blockers
        }
