"""Deliberate mistakes in Raft and the change feed, which the checkers must catch.

``tests/simulation/simulator/test_checkers.py`` runs them.
"""

from dataclasses import replace

from kvorum.features.atomic.change_feed import OTHER_HISTORY, ChangeFeeds
from kvorum.features.atomic.raft import leader as leader_module
from kvorum.features.atomic.raft.entry import Records
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.leader import PendingRequest, RaftLeader
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.atomic.raft.open_checks import Check
from kvorum.features.atomic.requests import AtomicRequest, AtomicRequests
from kvorum.features.rebalancing import primary_region_change
from kvorum.simulator.plans.plan import Plan
from kvorum.wire.messages.changes import ChangesAnswer
from tests.simulation.mistakes.core import Patch, caught_by
from tests.support.plans import draw_atomic, draw_atomic_away, draw_home


def draw_atomic_in_a_new_cluster(seed: int) -> Plan:
    """Generate an atomic plan whose nodes start together and whose clients choose their nodes."""
    return replace(draw_atomic(seed), started_by_hand=False, only_given=False)


@caught_by("split log", 315, draw_atomic_in_a_new_cluster)
def commits_entries_before_they_are_on_disk(patch: Patch) -> None:
    original_init, original = leader_module._AppendResponseHandler.__init__, RaftLeader.append

    def init(
        self: leader_module._AppendResponseHandler,
        leader: RaftLeader,
        follower: leader_module.FollowerProgress,
        last_index: int,
        min_match_index: int,
        checks: list[Check] | None,
    ) -> None:
        original_init(self, leader, follower, last_index, min_match_index, checks)
        self.wants_disk = False

    def append(
        self: RaftLeader, put_id: bytes, records: Records, flags: int = 0, check: bytes = b""
    ) -> None:
        original(self, put_id, records, flags, check)
        self.on_synced(self.log.last_index)

    patch.setattr(leader_module._AppendResponseHandler, "__init__", init)
    patch.setattr(RaftLeader, "append", append)


@caught_by("not atomic", draw=draw_atomic)
def responds_before_the_entry_is_committed(patch: Patch) -> None:
    original = RaftLeader.wait_for_commit

    def wait_for_commit(self: RaftLeader, request: PendingRequest, *arguments) -> None:
        original(self, request, *arguments)
        if request in self.pending:
            self.pending.remove(request)
            request.on_committed(self)

    patch.setattr(RaftLeader, "wait_for_commit", wait_for_commit)


@caught_by("not atomic", draw=draw_atomic)
def ignores_duplicate_put_ids(patch: Patch) -> None:
    patch.setattr(AtomicRequests, "_handle_duplicate", lambda *arguments: False)


@caught_by("not atomic", 9, draw_atomic)
def refuses_a_put_that_may_be_committed(patch: Patch) -> None:
    original = AtomicRequests._give_up

    def give_up(self: AtomicRequests, request: AtomicRequest, text: str) -> None:
        request.may_be_written = False
        original(self, request, text)

    patch.setattr(AtomicRequests, "_give_up", give_up)


@caught_by("feed", 86, draw_atomic)
def feeds_uncommitted_changes(patch: Patch) -> None:
    original = ChangeFeeds.read

    def read(
        self: ChangeFeeds, request: int, table_id: bytes, position: list[int], most: int
    ) -> ChangesAnswer:
        applied = {log: log.applied_index for log in self._groups.logs.values()}
        for log in applied:
            log.applied_index = log.last_index
        response = original(self, request, table_id, position, most)
        for log, index in applied.items():
            log.applied_index = index
        return response

    patch.setattr(ChangeFeeds, "read", read)


@caught_by("feed", draw=draw_atomic)
def treats_a_high_start_index_as_lost_entries(patch: Patch) -> None:
    patch.setattr(RaftLog, "has_full_history", False)


@caught_by("feed", 6, draw_atomic_away)
def treats_an_unreadable_log_as_empty(patch: Patch) -> None:
    original = RaftLog.load_entries

    def load_entries(self: RaftLog) -> None:
        original(self)
        self.is_readable = True

    patch.setattr(RaftLog, "load_entries", load_entries)


@caught_by("feed", draw=draw_atomic)
def treats_a_lagging_owner_as_another_history(patch: Patch) -> None:
    patch.setattr(
        ChangeFeeds,
        "_verify_position",
        lambda self, waiter, partition: waiter.report_gap(OTHER_HISTORY),
    )


@caught_by("feed", 2, draw_home)
def promotes_a_region_that_lacks_the_logs(patch: Patch) -> None:
    patch.setattr(primary_region_change, "has_logs", lambda topology, progress: True)
    patch.setattr(RaftGroups, "is_ready", lambda self, partition: True)
