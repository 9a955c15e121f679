"""The periodic check of the Raft logs, which compacts them and finishes work that has stalled."""

from collections import deque
from heapq import heappop, heappush
from typing import Final

from kvorum.base.thresholds import RAFT_LOG_BYTES
from kvorum.features.atomic.raft.elections import Elections
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.leadership_transfer import LeadershipTransfer
from kvorum.features.atomic.raft.log import NO_LEADER_ID, RaftLog, Role
from kvorum.protocol.core import Core
from kvorum.protocol.replicas.partition_state import ReplicaState
from kvorum.storage.space import SpaceLevel
from kvorum.storage.write_pace import UNLIMITED
from kvorum.wire.messages.raft import RaftTerms, RaftWakeUp

# The number of logs that are read from the disk at the same time.
PREFETCHED_LOGS: Final = 8
# The number of logs that are checked in one event loop iteration.
LOGS_PER_CHECK: Final = 32
# A batch also ends after this many elections. Each costs all replicas several messages and writes,
# and a join needs one for every partition that moves. Elections for requests are not limited.
ELECTIONS_PER_CHECK: Final = 4
# A batch also ends when retention has read this many entries.
COUNTED_PER_CHECK: Final = 512
# The periodic check of the Raft logs pauses this long after each batch of logs.
CHECK_PAUSE_US: Final = 5_000
# On a disk that is low on space, the uncompacted entries may take this fraction of it.
LOGS_DISK_DIVISOR: Final = 32


class LogUpkeep:
    """Checks this node's active Raft logs in batches."""

    __slots__ = (
        "_check_queue", "_core", "_disk_share", "_elections", "_env", "_groups", "_limited_until",
        "_requested_elections", "_resting", "_transfer", "_wake_ups",
    )  # fmt: skip

    def __init__(
        self, core: Core, groups: RaftGroups, elections: Elections, transfer: LeadershipTransfer
    ) -> None:
        self._core = core
        self._env = core.env
        self._groups = groups
        self._elections = elections
        self._transfer = transfer
        # The logs that wait for their put ids to expire, and a heap of the times (on the clock of
        # ``put_id_time``) at which they become active again.
        self._resting: set[int] = set()
        self._wake_ups: list[tuple[int, int]] = []
        # The partitions that the current periodic check has not reached yet.
        self._check_queue: deque[int] = deque()
        self._disk_share = UNLIMITED  # The space for each log during that round of checks.
        self._limited_until = 0
        # The number of elections that the checks have asked other nodes to start.
        self._requested_elections = 0

    def check_logs(self) -> None:
        """Run the periodic check: compact logs, and start elections where a leader is needed.

        This is called once in each probe interval. It covers all active logs, but only one of the
        idle ones. The work is spread over several event loop iterations, so that it does not delay
        client requests.
        """
        groups = self._groups
        self._transfer.on_probe_interval()
        groups.retention.renew_budget(self._core.config.probe_interval_ms)
        if groups.primary_region.is_here and groups.primary_region.is_moving:
            self._create_all_logs()
        # Check the idle logs in rotation, one at a time, because loading a log may read many
        # entries. Skip this while the store is unavailable.
        if self._core.store.writable:
            groups.activate_next_log()
        while self._wake_ups and self._wake_ups[0][0] < groups.put_id_time():
            partition = heappop(self._wake_ups)[1]
            self._resting.remove(partition)
            if partition in groups.logs:
                groups.active_logs[partition] = None
        if not self._check_queue:
            self._disk_share = self._share_of_disk()
            self._check_queue = deque(groups.active_logs)
            self._check_next_batch()

    def spread_commit_indexes(self, overdue: list[int]) -> None:
        """Send the commit indexes that followers lack, and ask for those of ``overdue`` logs."""
        core, groups = self._core, self._groups
        for leader in list(groups.leaders.values()):
            if leader.log.partition in groups.active_logs:
                leader.send_commit_index()
        for partition in overdue:
            log = groups.logs.get(partition)
            if log is None or core.partitions.get(partition).state != ReplicaState.SERVING:
                continue
            leader_id = groups.reachable_leader(log)
            if leader_id == NO_LEADER_ID:
                self._elections.campaign(log)
            elif leader_id != core.me and self._is_stalled(log):
                # A leader that has restarted is reachable, but sends no heartbeat.
                self._elections.campaign_if_leaderless(log)
            elif leader_id != core.me:
                self._elections.request_heartbeat(log, leader_id)

    def _create_all_logs(self) -> None:
        """Create a Raft log for every partition, to be replicated to the future primary region."""
        core, groups = self._core, self._groups
        for partition in core.ring.partitions_of(core.me):
            if (
                not groups.has_log(partition)
                and groups.primary_region.preferred_leader(partition) == core.me
            ):
                groups.open(partition)

    def _check_next_batch(self) -> None:
        groups = self._groups
        counters = self._env.counters
        limit = counters.log_claims + self._requested_elections + ELECTIONS_PER_CHECK
        least_budget = groups.retention.count_budget - COUNTED_PER_CHECK
        for _ in range(self._count_checkable()):
            partition = self._check_queue.popleft()
            if partition in groups.active_logs:
                self._check_log(partition)
            elections = counters.log_claims + self._requested_elections
            if elections >= limit or groups.retention.count_budget <= least_budget:
                break
        if self._check_queue:
            self._core.timers.at(self._env.now + CHECK_PAUSE_US, self._check_next_batch)

    def _count_checkable(self) -> int:
        """Prefetch the next logs in the queue, and return how many can be checked now."""
        count, unopened = min(LOGS_PER_CHECK, len(self._check_queue)), 0
        for index in range(count if self._core.store.buffer.is_cold else 0):
            partition = self._check_queue[index]
            if self._groups.is_unopened(partition):
                unopened += 1
                if unopened > PREFETCHED_LOGS:
                    return min(count, index)
                if not self._groups.prefetch(partition, None):
                    count = min(count, index)
        return count

    def _share_of_disk(self) -> int:
        """Return the space for each log, if fast writes are about to fill the disk with logs.

        Consumers that lag can lose the entries that are compacted early, so the limit begins only
        when the disk is low. It then lasts as long as those writes, so that the level is steady.
        """
        core, logs = self._core, self._groups.logs
        meter, now = core.space.meter, core.env.now
        if meter.lasting_level is SpaceLevel.AMPLE and now >= self._limited_until:
            return UNLIMITED
        limit = meter.capacity // LOGS_DISK_DIVISOR
        if sum([log.size_bytes for log in logs.values()]) <= limit:
            return UNLIMITED
        self._limited_until = now + core.config.retry_window_ms * 1000
        return limit // len(logs)

    def _check_log(self, partition: int) -> None:
        """Apply and compact one Raft log, and start an election if the log needs a leader."""
        core, groups = self._core, self._groups
        put_id_lifetime_us = 2 * core.config.retry_window_ms * 1000
        log = groups.open(partition)
        if core.partitions.get(partition).state != ReplicaState.SERVING or not log.is_readable:
            return
        groups.try_become_voting(log)
        # The first check after a move leaves the election to the preferred leader, so that the
        # owners do not compete.
        has_just_moved = self._elections.take_has_just_moved(partition)
        leader = log.leadership
        if leader is not None and log.role is Role.LEADER:
            groups.state_machine.apply(log, leader.commit_index)
            leader.send_commit_index()
            if partition not in groups.leaders:
                self._transfer.end_interim_leadership(leader)
                return
        elif self._needs_leader(log):
            leader_id = groups.reachable_leader(log)
            if leader_id == NO_LEADER_ID:
                preferred = groups.primary_region.preferred_leader(partition)
                if not has_just_moved or preferred == core.me:
                    self._elections.campaign(log)
                elif core.ring.is_settled(partition):
                    # The preferred leader's own log may not show that an election is needed.
                    self._env.send(preferred, RaftWakeUp(partition))
                    self._requested_elections += 1
                if not has_just_moved and groups.is_future_owner(partition, core.me):
                    # A former owner may have the only log, and cannot campaign. Announce the log
                    # again, because the owners may not have known of the move the first time.
                    for owner in core.ring.owners(partition):
                        self._env.send(owner, RaftTerms([(partition, log.term)]))
            elif not log.is_voting:
                # Ask the leader for a heartbeat, because an idle leader sends no messages to a
                # replica that the leader considers up to date.
                self._env.send(leader_id, RaftWakeUp(partition))
                if groups.primary_region.is_moving_here:
                    groups.primary_region.sync_learner(partition)
            elif self._is_stalled(log):
                self._env.send(leader_id, RaftWakeUp(partition))
        oldest_put_time = groups.put_id_time() - put_id_lifetime_us
        has_recent_puts = log.compact(oldest_put_time, RAFT_LOG_BYTES.value, self._disk_share)
        is_busy = log.awaits_compaction_point or self._needs_leader(log)
        is_busy |= groups.retention.enforce(log, core.peer_clocks.wall, len(groups.logs))
        is_busy |= log.history.joined_at != 0
        if not is_busy and (leader is None or leader.followers_are_current):
            groups.active_logs.pop(partition, None)
            if has_recent_puts and partition not in self._resting:
                self._resting.add(partition)
                heappush(self._wake_ups, (log.oldest_put_time + put_id_lifetime_us, partition))

    def _is_stalled(self, log: RaftLog) -> bool:
        """Return whether a follower has unapplied entries although its leader has gone quiet.

        An idle leader sends its commit index only once. If the follower could not apply the entries
        at that time, for example because its storage engine had failed, it must ask for the commit
        index again.
        """
        quiet_us = self._env.now - log.leader_contact_at
        return (
            log.applied_index < log.last_index
            and quiet_us > 2 * self._core.config.probe_interval_ms * 1000
        )

    def _needs_leader(self, log: RaftLog) -> bool:
        """Return whether a log has work that only a leader can finish."""
        return (
            log.applied_index < log.last_index
            or not log.is_voting
            # Some node has started an election in the current term, but this log has no entry from
            # that term. The candidate may be unable to win, because its log may lack entries that
            # this replica has.
            or log.term > log.last_term
            or not self._core.ring.is_settled(log.partition)
            or self._groups.primary_region.learners(log.partition) != ()
        )
