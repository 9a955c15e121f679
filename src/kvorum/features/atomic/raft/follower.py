"""The follower's side of log replication (section 5.3)."""

from collections.abc import Callable

from kvorum.features.atomic.raft.append_entries import (
    HAS_CHECKS,
    HAS_SAVED_IDS,
    IN_SYNC,
    LOG_MISMATCH,
    LOG_START,
    NON_VOTING,
    READS_DIFFER,
    READS_UNCHECKED,
    STALE_TERM,
    decode_append_entries,
    encode_rejection,
)
from kvorum.features.atomic.raft.cross_checks import Comparison
from kvorum.features.atomic.raft.elections import Elections
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import NO_LEADER_ID, RaftLog, Role
from kvorum.features.atomic.raft.terms import leader_of_term
from kvorum.model.records.record import RecordInvalid
from kvorum.protocol.core import Core
from kvorum.wire.batch_client import LATER, MALFORMED, NOT_READY, OK, RECORD


class RaftFollower:
    """Stores and applies the entries that the leaders of this node's Raft groups send."""

    __slots__ = ("_copy_put_ids", "_core", "_elections", "_env", "_groups")

    def __init__(
        self,
        core: Core,
        groups: RaftGroups,
        elections: Elections,
        copy_put_ids: Callable[[RaftLog], None],
    ) -> None:
        self._copy_put_ids = copy_put_ids
        self._core = core
        self._env = core.env
        self._groups = groups
        self._elections = elections

    def on_append_entries(self, partition: int, epoch: int, body: bytes) -> tuple[int, bytes]:
        """Handle AppendEntries (figure 2), and return the response's status and payload."""
        groups = self._groups
        if not groups.primary_region.accepts_entries(partition):
            return NOT_READY, b""
        term, prev_index, prev_term, commit_index, min_match_index, flags, entries = (
            decode_append_entries(body)
        )
        if leader_of_term(term) not in self._core.confirmation.met:
            return LATER, b""
        log = groups.open_to_follow(partition)
        if log is None:
            return LATER, b""
        if log.leader_id == NO_LEADER_ID:
            groups.outrank_forgotten_terms(log)
        if term < log.term:
            return _rejection(STALE_TERM, log, 0)
        groups.enter_term(log, term)
        if log.role is Role.LEADER:
            # This node is the leader, so only a faulty peer can have sent this request. Reject it,
            # so that it cannot overwrite the leader's log.
            return _rejection(STALE_TERM, log, 0)
        if log.leader_id == NO_LEADER_ID:
            log.leader_id = leader_of_term(term)
            self._elections.on_leader_found(log)
        log.leader_contact_at = self._env.now
        checks = entries.pop(0) if flags & HAS_CHECKS and entries else None
        if term != log.last_term and log.has_diverged(prev_index, prev_term, entries):
            # The records stay, and lose only against the leader's later writes of the same keys.
            self._env.report("log_diverged", partition=partition)
            log.restart_after(0, 0, 0)
            self._core.catch_up.on_record_lost(partition)
            return _rejection(LOG_MISMATCH, log, 0)
        if checks is not None:
            comparison = self._compare(log, checks, prev_index, prev_term, commit_index)
            if comparison is not Comparison.EQUAL:
                is_different = comparison is Comparison.DIFFERENT
                return _rejection(READS_DIFFER if is_different else READS_UNCHECKED, log, 0)
        try:
            if not log.append_entries(prev_index, prev_term, entries):
                if not flags & LOG_START:
                    # Tell the leader to resend the entries that follow this node's last applied
                    # entry. If this node's log starts later than ``prev_index``, the leader must
                    # resend its whole log.
                    retry_after = min(log.last_index, prev_index - 1, log.applied_index)
                    if log.starts_after(prev_index, prev_term):
                        retry_after = 0
                    return _rejection(LOG_MISMATCH, log, retry_after)
                self._restart_log(log, prev_index, prev_term, flags)
                log.append_entries(prev_index, prev_term, entries)
        except RecordInvalid as error:
            return MALFORMED, str(error).encode()
        if flags & IN_SYNC:
            log.truncate_stale(prev_index + len(entries), term)
        if log.saved_put_ids.is_awaited:
            self._copy_put_ids(log)
        elif flags & IN_SYNC and log.in_sync_epoch != epoch:
            log.in_sync_epoch = epoch
            log.save()
        groups.state_machine.apply(log, min(commit_index, prev_index + len(entries)))
        log.min_match_index = max(log.min_match_index, min_match_index)
        if (
            groups.try_become_voting(log)
            or groups.is_future_owner(partition, self._core.me)
            or groups.primary_region.is_moving_here
        ):
            return OK, b""
        return _rejection(NON_VOTING, log, log.last_index)

    def _compare(
        self, log: RaftLog, checks: bytes, prev_index: int, prev_term: int, commit_index: int
    ) -> Comparison:
        """Compare the leader's reads with the local records as of the leader's commit index."""
        if not (log.is_voting and log.append_entries(prev_index, prev_term, [])):
            return Comparison.UNKNOWN
        self._groups.state_machine.apply(log, min(commit_index, prev_index))
        if log.applied_index < commit_index:
            return Comparison.UNKNOWN
        return self._groups.cross_checks.compare(checks)

    def _restart_log(self, log: RaftLog, prev_index: int, prev_term: int, flags: int) -> None:
        """Discard the local log, and restart it at the oldest entry that the leader can send."""
        core = self._core
        if flags & HAS_SAVED_IDS and prev_term:
            log.saved_put_ids.open_gap(prev_index)
        if self._groups.primary_region.is_moving_here:
            log.become_non_voting()
            log.start_after(prev_index, prev_term, core.peer_clocks.latest_wall)
            self._groups.primary_region.sync_learner(log.partition, restart=True)
        elif log.is_new and not prev_term:
            # The leader is sending its log from the very first entry, so this replica misses no
            # entries.
            log.start_after(prev_index)
        else:
            log.restart_after(prev_index, prev_term, core.peer_clocks.latest_wall)
            # This replica skips entries that the leader can no longer send, so it must fetch their
            # records through anti-entropy.
            core.catch_up.on_record_lost(log.partition)


def _rejection(reason: int, log: RaftLog, index: int) -> tuple[int, bytes]:
    """Return the status and payload of a response that rejects AppendEntries."""
    return RECORD, encode_rejection(reason, log.term, index)
