"""Moves leaderships away from a node that is not the best owner to have them.

The first owner of a partition should be its leader, so that all nodes have an equal load. Any other
leader transfers the leadership back to it, for one partition in each probe interval. A leader that
the other owners find slow (``features/slow_peers.py``) hands its partitions to the next owner, many
at a time. A leader steps down if its disk is full, or if it finds a corrupt record. It appoints a
successor as soon as a request needs one. A leader whose disk hangs cannot vote, so it leads until
the other owners are able to elect a successor (``hung_disks.py``).
"""

from typing import Final

from kvorum.features.atomic.raft.elections import Elections
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.leader import RaftLeader
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.protocol.core import Core
from kvorum.protocol.health.conditions import Condition
from kvorum.wire.messages.raft import RaftWakeUp

# How many leaderships a slow node hands over in one probe interval.
URGENT_TRANSFERS_MAX: Final = 32
# A node with a corrupt record leaves the leadership to others until the record is repaired, but at
# most this long, and only once in the following interval. The others may have corrupt records too.
CORRUPT_PAUSE_US: Final = 3_000_000
CORRUPT_PAUSE_INTERVAL_US: Final = 60_000_000


class LeadershipTransfer:
    """Decides which of its leaderships this node gives up, and to whom."""

    def __init__(self, core: Core, groups: RaftGroups, elections: Elections) -> None:
        self._core = core
        self._env = core.env
        self._groups = groups
        self._elections = elections
        self._hung_disks = elections.hung_disks
        # When a corrupt record last made this node give up each partition's leadership.
        self._corrupt_since: dict[int, int] = {}
        core.conditions.poll(Condition.CORRUPT_RECORD, self._awaits_repair)

    def on_probe_interval(self) -> None:
        """Hand one leadership to its preferred leader, or many if this node is slow."""
        groups = self._groups
        if self._hung_disks.is_own_hung:
            self._hung_disks.send_probes()
            for leader in groups.leaders.values():
                self._offer_leadership(leader)
            return
        transfers = 0
        for partition, leader in list(groups.leaders.items()):
            first_owner = groups.primary_region.preferred_leader(partition)
            if leader.has_taken_over_from(first_owner, self._env.now - CORRUPT_PAUSE_US):
                continue  # That owner may still refuse to campaign, which would leave no leader.
            if (
                first_owner != self._core.me
                and leader.can_transfer_to(first_owner)
                and not self._hung_disks.hangs(first_owner)
                and self._can_elect_successor(partition)
            ):
                self._elections.yield_to(leader.log, first_owner)
                transfers += 1
                is_urgent = groups.primary_region.is_too_slow_to_lead(partition)
                if transfers >= (URGENT_TRANSFERS_MAX if is_urgent else 1):
                    return

    def _can_elect_successor(self, partition: int) -> bool:
        """Return whether an election would succeed, although a disk may hang unnoticed."""
        owners = self._groups.primary_region.owners(partition)
        others = [one for one in owners if one != self._core.me and self._env.reaches(one)]
        return 2 * len(others) > len(owners) or self._hung_disks.check_all(others)

    def _offer_leadership(self, leader: RaftLeader) -> None:
        """Ask a follower to campaign, if it can win without this node's vote.

        This node remains the leader until it hears of the new term.
        """
        partition = leader.log.partition
        owners = self._groups.primary_region.owners(partition)
        voters = [
            follower
            for follower in leader.followers
            if follower.member in owners
            and follower.is_voting
            and self._hung_disks.works(follower.member)
        ]
        if 2 * len(voters) > len(owners):
            successor = max(voters, key=lambda follower: follower.match_index)
            self._env.send(successor.member, RaftWakeUp(partition))

    def end_interim_leadership(self, leader: RaftLeader) -> None:
        """Pass on a leadership that this node has taken only to replicate its entries."""
        groups = self._groups
        partition = leader.log.partition
        for owner in groups.primary_region.owners(partition):
            if leader.can_transfer_to(owner) and self._env.reaches(owner):
                groups.step_down(leader.log)
                self._env.send(owner, RaftWakeUp(partition))
                return
        if not self._core.conditions.has(Condition.LOST_RECORDS, partition):
            groups.step_down(leader.log)

    def on_corrupt_record(self, log: RaftLog) -> bool:
        """Step down if another owner is likely to serve the record. Return whether that is so."""
        core, partition = self._core, log.partition
        since = self._corrupt_since.get(partition)
        if since is not None and core.env.now - since < CORRUPT_PAUSE_INTERVAL_US:
            return False
        self._corrupt_since[partition] = core.env.now
        if not self._groups.must_hand_over(partition):
            del self._corrupt_since[partition]
            return False
        # The replicas would compare as equal while the Merkle tree includes the corrupt record.
        core.scrub.check_quarantine()
        core.catch_up.on_record_lost(partition)
        for owner in core.ring.owners(partition):
            session = core.anti_entropy.sessions.get(owner)
            if session is not None:
                session.timer.start_within(0)
        self._groups.step_down(log)
        return True

    def _awaits_repair(self, partition: int) -> bool:
        core, since = self._core, self._corrupt_since.get(partition)
        if since is None or core.env.now - since >= CORRUPT_PAUSE_US:
            return False
        low, high = core.ring.partition_range(partition)
        is_in_doubt = self._groups.replaced_records.has_any_in_doubt(partition, low, high)
        return is_in_doubt or core.store.buffer.holds_damaged(low, high)
