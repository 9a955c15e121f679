"""Deliberate mistakes in Raft and the change feed, which the checkers must catch.

``tests/simulation/test_checkers.py`` runs them.
"""

from dataclasses import replace

from kvorum.features.atomic.change_feed import Feeds
from kvorum.features.atomic.raft import leader as lead
from kvorum.features.atomic.raft.entry import Records
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.leader import PendingRequest, RaftLeader
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.atomic.requests import AtomicRequest, AtomicRequests
from kvorum.features.rebalancing import primary_region_change
from kvorum.simulator.plans.plan import Plan
from kvorum.wire.messages.changes import ChangesAnswer
from tests.simulation.mistakes.core import Patch, convicted_of
from tests.support.plans import draw_atomic, draw_atomic_away, draw_home


def draw_atomic_in_a_new_cluster(seed: int) -> Plan:
    """Generate an atomic plan whose nodes start together and whose clients choose their nodes."""
    return replace(draw_atomic(seed), started_by_hand=False, only_given=False)


@convicted_of("split log", 315, draw_atomic_in_a_new_cluster)
def acks_rows_before_they_are_on_disk(patch: Patch) -> None:
    begin, honest = lead._AppendResponseHandler.__init__, RaftLeader.append

    def send(
        self: lead._AppendResponseHandler,
        leader: RaftLeader,
        follower: lead.FollowerProgress,
        upto: int,
    ) -> None:
        begin(self, leader, follower, upto)
        self.wants_disk = False

    def append(self: RaftLeader, put_id: bytes, records: Records, flags: int = 0) -> None:
        honest(self, put_id, records, flags)
        self.on_synced(self.log.last_index)

    patch.setattr(lead._AppendResponseHandler, "__init__", send)
    patch.setattr(RaftLeader, "append", append)


@convicted_of("not atomic", draw=draw_atomic)
def answers_before_the_row_is_decided(patch: Patch) -> None:
    honest = RaftLeader.wait_for_commit

    def rest(self: RaftLeader, request: PendingRequest, written: bool) -> None:
        honest(self, request, written)
        if request in self.pending:
            self.pending.remove(request)
            request.on_committed(self)

    patch.setattr(RaftLeader, "wait_for_commit", rest)


@convicted_of("not atomic", draw=draw_atomic)
def forgets_which_puts_were_written(patch: Patch) -> None:
    patch.setattr(AtomicRequests, "_is_answered", lambda self, request, put, lead: False)


@convicted_of("not atomic", 9, draw_atomic)
def refuses_what_others_may_have(patch: Patch) -> None:
    honest = AtomicRequests._give_up

    def give_up(self: AtomicRequests, request: AtomicRequest, text: str) -> None:
        request.may_be_written = False
        honest(self, request, text)

    patch.setattr(AtomicRequests, "_give_up", give_up)


@convicted_of("feed", 86, draw_atomic)
def tells_changes_before_they_are_decided(patch: Patch) -> None:
    honest = Feeds.read

    def read(self: Feeds, request: int, table_id: bytes, position: list[int]) -> ChangesAnswer:
        applied = {seat: seat.applied_index for seat in self._seats._logs.values()}
        for seat in applied:
            seat.applied_index = seat.last_index
        answer = honest(self, request, table_id, position)
        for seat, row in applied.items():
            seat.applied_index = row
        return answer

    patch.setattr(Feeds, "read", read)


@convicted_of("feed", draw=draw_atomic)
def takes_a_high_first_row_for_a_loss(patch: Patch) -> None:
    patch.setattr(RaftLog, "has_full_history", False)


@convicted_of("feed", 6, draw_atomic_away)
def takes_a_log_that_cannot_be_read_for_an_empty_one(patch: Patch) -> None:
    honest = RaftLog.load_entries

    def read_rows(self: RaftLog) -> None:
        honest(self)
        self.is_readable = True

    patch.setattr(RaftLog, "load_entries", read_rows)


@convicted_of("feed", draw=draw_atomic)
def takes_a_late_owner_for_another_history(patch: Patch) -> None:
    patch.setattr(Feeds, "_check", lambda self, number, reader: self.on_checked(number, False))


@convicted_of("feed", 2, draw_home)
def makes_a_region_home_that_lacks_the_logs(patch: Patch) -> None:
    patch.setattr(primary_region_change, "has_logs", lambda topology, word: True)
    patch.setattr(RaftGroups, "is_ready", lambda self, number: True)
