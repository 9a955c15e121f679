"""Says which of this node's knowledge other members have confirmed since the node started.

A node cannot tell by itself whether its disk is current. The disk may be new or rolled back, and
the cluster may have changed while the node was down. Code that would conclude something from the
*absence* of local state therefore asks here first. An unconfirmed node serves what it has, and
reports its doubt as a temporary error or a warning, never as "does not exist" or "invalid".

=================  ======================================  =======================================
Knowledge          Confirmed by                            Until then
=================  ======================================  =======================================
The disk           A handshake with each other owner,      Raft waits (``health/rollbacks.py``).
                   which would reveal a rollback           A put renews the store id.
The topology       Gossip with an epoch that is not newer  Voters choose no first successor.
Tables and users   A full exchange with most machines      Logins and changes wait for a second.
... on a new disk  A member whose disk is not new, or      No table is reported as missing.
                   most voters if none such is reachable
=================  ======================================  =======================================
"""

from collections.abc import Callable, Container, Iterable
from typing import Final

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.cluster.regions import primary_region_of
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import Topology
from kvorum.protocol.environment import Environment
from kvorum.protocol.timers import Timers

# After a start, a node fetches the tables and users from at most this many machines.
INITIAL_SYNCS_MAX: Final = 3


def voters_of(topology: Topology) -> tuple[int, ...]:
    """Return the voters, or one node of each machine in the primary region until there are any.

    A machine with new disks starts from a topology without voters, and must not be a majority.
    """
    if topology.voters:
        return topology.voters
    primary = primary_region_of(topology.members, ())
    machines = FailureDomains([one for one in topology.members if one.region == primary])
    return tuple(dict.fromkeys(machines.of(member.id) for member in machines.members))


def is_majority(voters: tuple[int, ...], members: Container[int]) -> bool:
    """Return whether most voters are among ``members``. The first voter breaks a tie."""
    return 2 * sum(voter in members for voter in voters) + (voters[0] in members) > len(voters)


class Confirmation:
    """Collects the members' confirmations. Nothing is stored, so each start begins in doubt.

    Other components may read the public attributes, but change them only through the methods.
    """

    def __init__(
        self, env: Environment, timers: Timers, ring: Ring, me: int, has_new_disk: bool
    ) -> None:
        self._env = env
        self._ring = ring
        self._me = me
        # Whether the disk is new, and may lack any of the cluster's tables and users.
        self.is_blank = has_new_disk
        # The members that have checked this node's disk in a handshake, and whether each was blank
        # at that time. Every Raft entry reads this, so it is not behind a method.
        self.met: dict[int, bool] = {}
        # After a restart: the other owners that have yet to check the disk (``rollbacks.py``).
        self.witnesses: set[int] = set()
        # The newest topology epoch that each member has reported.
        self.epochs: dict[int, int] = {}
        # When each member last had no table or user that this node lacked.
        self._tables_confirmed_at: dict[int, int] = {}
        # The number of other machines for which the initial sync waits, or 0 once it has ended.
        self._syncs_needed = min(ring.machines.total // 2, INITIAL_SYNCS_MAX)
        self._after_sync: list[Callable[[], None]] = []
        if self._syncs_needed:
            timers.at(env.now + QUERY_TIMEOUT.us, self.end_sync)
        self.check_if_cluster_is_new()

    # The disk.

    def on_handshake(self, member: int, is_blank: bool) -> None:
        """Record a handshake, after this node has reacted to any rollback that it has revealed."""
        self.met[member] = is_blank
        # A member counts as reachable only after its handshake. One that is not blank would be
        # taken for unreachable here, although this node is about to fetch its tables.
        if is_blank:
            self.check_if_cluster_is_new()

    def await_witnesses(self, members: Iterable[int]) -> None:
        """Treat the disk as unconfirmed until these members have checked it."""
        self.witnesses.update(members)

    def stop_awaiting(self, members: set[int]) -> bool:
        """Stop waiting for these members to check the disk. Return whether any was awaited."""
        if self.witnesses.isdisjoint(members):
            return False
        self.witnesses -= members
        return True

    def of_disk(self, partition: int) -> bool:
        """Return whether no owner of a partition can still reveal a rollback of this disk."""
        return not self.witnesses or self.witnesses.isdisjoint(self._ring.owners(partition))

    def of_whole_disk(self) -> bool:
        return not self.witnesses

    # The topology.

    def on_epoch(self, member: int, epoch: int) -> None:
        """Record the topology epoch that a member has reported."""
        self.epochs[member] = epoch

    def of_topology(self) -> set[int]:
        """Return the other members that have reported no topology that is newer than the ring's."""
        return {member for member, epoch in self.epochs.items() if epoch <= self._ring.epoch}

    # Tables and users.

    def on_equal_tables(self, member: int) -> None:
        """Record that a member has no table or user that this node lacks."""
        self._tables_confirmed_at[member] = self._env.now

    def on_synced_with(self, member: int, is_blank: bool = False) -> None:
        """Record that a member has responded to a request for all its tables and users."""
        self.on_equal_tables(member)
        self.is_blank = self.is_blank and is_blank
        self._end_sync_if_complete()

    def _end_sync_if_complete(self) -> None:
        # The nodes of this machine do not count, because they were down together with this one.
        machines = self._ring.machines.count([self._me, *self._tables_confirmed_at])
        if machines > self._syncs_needed and not self.is_blank:
            self.end_sync()

    def of_tables_by_all(self, since: int) -> bool:
        """Return whether every member has confirmed the tables and users after a time."""
        times, members = self._tables_confirmed_at, self._ring.member_ids
        return all(member == self._me or times.get(member, since) > since for member in members)

    @property
    def is_syncing(self) -> bool:
        """Whether the node is still fetching the tables and users, for a second at most."""
        return self._syncs_needed > 0

    @property
    def has_waiters(self) -> bool:
        return bool(self._after_sync)

    def after_sync(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` when the initial sync ends, or at once if it has ended."""
        if self._syncs_needed:
            self._after_sync.append(callback)
        else:
            callback()

    def end_sync(self) -> None:
        """Stop waiting for other members' tables and users, and serve those that are known."""
        self._syncs_needed = 0
        self.check_if_cluster_is_new()
        callbacks, self._after_sync = self._after_sync, []
        for callback in callbacks:
            callback()

    # New disks.

    def can_fill_in(self, member: int) -> bool:
        """Return whether this node is blank, and a member is known not to be."""
        return self.is_blank and not self.met.get(member, True)

    def check_if_cluster_is_new(self) -> None:
        """Accept the known tables if most voters are blank, and no reachable member knows more.

        Those voters may instead have lost their disks while the informed members are unreachable.
        That looks like a new cluster of which some nodes have yet to start, which must work.
        """
        if not self.is_blank:
            return
        env, met = self._env, self.met
        if self.is_syncing and any(map(self._may_connect, self._ring.member_ids)):
            return  # A member that knows more may be about to connect.
        if any(self.can_fill_in(member) and env.reaches(member) for member in met):
            return
        if is_majority(voters_of(self._ring.topology), {self._me, *met}):
            self.is_blank = False
            self._end_sync_if_complete()

    def _may_connect(self, member: int) -> bool:
        return member != self._me and member not in self.met and member not in self._env.on_demand
