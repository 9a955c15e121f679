"""Each function removes a rule of ``backup/continuous/rules.py``, or the node's part of it."""

from kvorum.backup import newest_state
from kvorum.backup.continuous import disk_watch, rules
from kvorum.backup.continuous.periods import microseconds_of
from kvorum.backup.state import BackupState
from kvorum.features.atomic.raft.log_drain import LogDrain
from kvorum.model.records.record import highest_clock
from kvorum.storage.store import Store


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
    patch.setattr(rules, "starting_point", lambda before, after: after)


def uses_a_base_that_ended_after_the_point(patch):
    patch.setattr(rules, "base_precedes", lambda base, point: True)


def drops_logged_hints(patch):
    patch.setattr(rules, "record_of_hint", lambda stored: None)


def node_does_not_drain(patch):
    patch.setattr(LogDrain, "remaining", lambda drain: [])


def counts_undrained_nodes(patch):
    patch.setattr(rules, "is_drained", lambda answer, partition: True)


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
    patch.setattr(rules, "reportable", lambda saved, including_unsaved: including_unsaved)


def needs_no_new_members(patch):
    patch.setattr(rules, "has_no_writes", lambda member, base, point: member >= base.next_member)


def ignores_the_final_gap(patch):
    patch.setattr(newest_state, "check_final_gap", lambda *arguments: "")


def takes_lost_disks_for_crashes(patch):
    patch.setattr(disk_watch, "has_lost_disk", lambda *arguments: False)
