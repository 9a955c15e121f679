"""Builds a node's Raft groups from the node's components.

This keeps ``Core`` out of the ``raft`` package, whose constructors list what they depend on.
"""

from collections.abc import Callable
from functools import partial

from kvorum.features.atomic.raft.apply import StateMachine
from kvorum.features.atomic.raft.cross_checks import CrossChecks
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.hung_disks import HungDisks
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.atomic.raft.primary_region import PrimaryRegion
from kvorum.features.atomic.raft.retention import Retention
from kvorum.features.atomic.raft.unread_changes import UnreadChanges
from kvorum.protocol.core import Core
from kvorum.protocol.requests.cross_region_write import replicate_to_regions


def create_raft_groups(
    core: Core,
    on_leader: Callable[[RaftLog], None],
    on_leader_known_to: Callable[[RaftLog, int], None],
) -> RaftGroups:
    """Return the Raft groups of a node. ``RaftGroups`` describes the two callbacks."""
    primary_region = PrimaryRegion(
        me=core.me,
        ring=core.ring,
        env=core.env,
        partitions=core.partitions,
        peer_features=core.peer_features,
        anti_entropy=core.anti_entropy,
        catch_up=core.catch_up,
    )
    state_machine = StateMachine(
        store=core.store,
        records=core.records,
        partitions=core.partitions,
        registry=core.registry,
        lag=core.anti_entropy.lag,
        replicate_to_regions=partial(replicate_to_regions, core),
    )
    return RaftGroups(
        me=core.me,
        config=core.config,
        env=core.env,
        timers=core.timers,
        store=core.store,
        when_durable=core.when_durable,
        ring=core.ring,
        partitions=core.partitions,
        replica_sets=core.requests.replica_sets,
        primary_region=primary_region,
        state_machine=state_machine,
        cross_checks=CrossChecks(core),
        retention=Retention(core.store, UnreadChanges(core.registry, core.ring)),
        catch_up=core.catch_up,
        handshakes=core.handshakes,
        awaited_witnesses=core.rollbacks.awaited,
        peer_features=core.peer_features,
        clocks=core.clocks,
        hung_disks=HungDisks(core),
        refills=core.refills,
        space=core.space,
        start_repair=partial(_start_repair, core),
        on_leader=on_leader,
        on_leader_known_to=on_leader_known_to,
    )


def _start_repair(core: Core, partition: int) -> None:
    """Start anti-entropy with a partition's other owners now, instead of at the next round."""
    # The replicas would compare as equal while the Merkle tree still includes the corrupt record.
    core.scrub.check_quarantine()
    core.catch_up.on_record_lost(partition)
    for owner in core.ring.owners(partition):
        session = core.anti_entropy.sessions.get(owner)
        if session is not None:
            session.schedule_now()
