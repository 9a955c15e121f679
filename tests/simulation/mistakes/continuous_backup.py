"""Each function breaks a rule of ``backup/continuous/rules.py``, in the service or the node."""

from msgspec.structs import replace

from kvorum.backup.continuous import batch_builder, disk_watch, log_saver, rules
from kvorum.backup.continuous.periods import microseconds_of
from kvorum.backup.continuous.service import ContinuousBackup
from kvorum.backup.restoring import newest_state
from kvorum.backup.restoring.state import BackupState
from kvorum.features.atomic.raft.log_drain import LogDrain
from kvorum.model.records.record import highest_clock
from kvorum.storage.store import Store
from kvorum.storage.wal_records import Logged, decode_frames


def cuts_at_timestamps(patch):
    at_point = BackupState.at_point

    def at_time(location, point):
        def is_in_cut(batch, number):
            ended = microseconds_of(point.ended)
            return all(highest_clock(record) <= ended for _, _, record in batch.records)

        patch.setattr(rules, "is_in_cut", is_in_cut)
        return at_point(location, point)

    patch.setattr(BackupState, "at_point", at_time)


def replays_from_the_end_of_the_base(patch):
    add_base = ContinuousBackup._add_base

    def add_with_late_start(service, backup):
        service._new_base.id = replace(service._new_base.id, start=service._latest.number)
        add_base(service, backup)

    patch.setattr(ContinuousBackup, "_add_base", add_with_late_start)


def uses_a_base_that_ended_after_the_point(patch):
    patch.setattr(rules, "base_precedes", lambda base, point: True)


def drops_logged_hints(patch):
    def without_hints(frames, salt):
        return [row for row in decode_frames(frames, salt) if row[0] is not Logged.HINT]

    patch.setattr(batch_builder, "decode_frames", without_hints)


def node_does_not_drain(patch):
    patch.setattr(LogDrain, "remaining", lambda drain: [])


def counts_undrained_nodes(patch):
    patch.setattr(rules, "undrained_partitions", lambda answer: set())


def tolerates_w_missing_nodes(patch):
    patch.setattr(rules, "has_quorum", lambda missing, quorum: missing <= quorum)


def counts_broken_logs(patch):
    patch.setattr(rules, "is_present", lambda member, base, point: member in point.answers)


def node_leaves_no_notes(patch):
    patch.setattr(Store, "log_note", lambda *arguments: None)


def replays_records_from_before_the_base(patch):
    patch.setattr(rules, "is_replayed", lambda batch, start, is_reap_note: batch.point >= start)


def does_not_complete_transactions(patch):
    patch.setattr(rules, "complete_transactions", lambda window: None)


def does_not_cover_the_next_point(patch):
    patch.setattr(rules, "points_to_cover", lambda point, following: [point])


def reports_unsaved_points(patch):
    add_poll = ContinuousBackup._add_poll

    def add_as_if_saved(service, poll):
        add_poll(service, poll)
        service._saver._spans = log_saver._extended(service._saver._spans, service._log.spans)

    patch.setattr(ContinuousBackup, "_add_poll", add_as_if_saved)


def needs_no_new_members(patch):
    patch.setattr(rules, "has_no_writes", lambda member, base, point: member >= base.next_member)


def ignores_the_final_gap(patch):
    patch.setattr(newest_state, "check_final_gap", lambda *arguments: "")


def takes_lost_disks_for_crashes(patch):
    patch.setattr(disk_watch, "has_lost_disk", lambda *arguments: False)
