"""Joins what removes tombstones: the scans for records that can go, and the reap rounds.

A node without this part keeps every tombstone. What the rounds are fenced by, the generations of
partitions, belongs to the spine, since each record between nodes carries one.

- **A dropped table:** ``protocol/tables/drop_cleanup.py`` removes its records without a round.
- **A restore** writes deletes as clients do, so they are noted, and go as all others.
- **A clock that was set:** what a delete has replaced cannot come back, as that is proved, and goes
  by no clock. Values that expire, and deletes where the last write wins, wait for the slowest one.
"""

from collections.abc import Mapping

from kvorum.features.tombstones.reap_rounds import Reaping
from kvorum.features.tombstones.reap_scan import ReapScan
from kvorum.protocol.core import Core
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.replicas.record_store import NOW
from kvorum.wire.messages import Message, StatusAnswer
from kvorum.wire.messages.reaping import (
    GenerationState,
    GenerationStates,
    ReapCommit,
    ReapCommitted,
    ReapDrop,
    ReapRaise,
    ReapStatement,
)


class Deletes(Feature):
    """The part of a node that removes tombstones."""

    __slots__ = ("_core", "reaping", "scan")

    def __init__(self, core: Core) -> None:
        self._core = core
        self.scan = ReapScan(core)
        self.reaping = Reaping(core, self.scan)

    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        reaping = self.reaping
        return {
            GenerationStates: reaping.on_met,
            GenerationState: reaping.on_state,
            ReapRaise: reaping.on_raise,
            ReapStatement: reaping.on_statement,
            ReapCommit: reaping.on_commit,
            ReapCommitted: reaping.on_committed,
            ReapDrop: reaping.on_drop,
        }

    def on_checkpoint(self) -> None:
        # Scans that are not over begin anew after the start.
        self._core.records.due.update(dict.fromkeys(self.scan.walks, NOW))

    def describe(self, status: StatusAnswer) -> None:
        members = self._core.ring.topology.members
        blockers = self.reaping.blockers
        status.partitions_unlisted = self.scan.unlisted
        status.reaping_blocked = {
            each.name: blockers[each.id] for each in members if each.id in blockers
        }
