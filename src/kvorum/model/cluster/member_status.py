"""The status of each member as seen by the failure detector, and the rule for merging statuses.

A status is a member's state (alive, suspect, dead or left) together with its *incarnation*, a
counter that only the member itself increments. A node that suspects a member repeats the member's
current incarnation. The member refutes the suspicion with a higher incarnation, which overrides all
statuses with a lower one. Statuses can therefore arrive in any order, and no clock is needed: the
higher-ranked of two statuses wins on every node. (SWIM, Das et al. 2002, section 4.2.)

Statuses only affect routing and hints. The topology alone determines the owners of a partition, and
which nodes count toward ``r`` and ``w``.
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

# The incarnation number that a member has each time it starts. The member increments this number to
# prove that it is alive when another node suspects that it has failed.
FIRST_INCARNATION: Final = 1
# The highest valid incarnation number. A member increments the number only when it is suspected of
# having failed, so it can never get this high.
INCARNATION_MAX: Final = 1 << 48


class MemberState(IntEnum):
    """The states of a member. If two reports have the same incarnation, the higher state wins."""

    ALIVE = 0
    # The member responded to neither direct nor indirect probes, but still has time to prove that
    # it is alive.
    SUSPECT = 1
    # The member was suspected of having failed, and did not prove in time that it is alive.
    DEAD = 2
    LEFT = 3  # The member announced that it is shutting down.


class MemberStatus(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The gossiped status of one member.

    This struct is sent as an array, so new fields must be added at the end.
    """

    member: int
    state: MemberState = MemberState.ALIVE
    # A counter that the member increments to prove that it is alive when it is suspected of having
    # failed. The value is 0 until the member's first status is received.
    incarnation: int = 0
    # The random id of the member's store. Together with the start count and the nonce, it
    # distinguishes this start of the member from all others.
    store_id: bytes = b""
    start_count: int = 0
    nonce: bytes = b""
    # The id of the member that suspected this one or declared it dead, or 0 if the member reported
    # the status itself.
    by: int = 0


def rank(status: MemberStatus) -> tuple[int, int, int, bytes, bytes]:
    """Return the sort key for the statuses of one member. The highest status wins.

    Statuses from before and after a restart can have the same incarnation number. Such ties are
    broken by the fields that identify each start of the member.
    """
    return (status.incarnation, status.state, *_start_identity(status))


def _start_identity(status: MemberStatus) -> tuple[int, bytes, bytes]:
    return (status.start_count, status.store_id, status.nonce)


def is_newer_status(current: MemberStatus, received: MemberStatus) -> bool:
    """Return whether the status ``received`` replaces ``current``."""
    return rank(received) > rank(current)


def accusation(current: MemberStatus, state: MemberState, by: int) -> MemberStatus:
    """Return the status with which the member ``by`` suspects another or declares it dead."""
    return msgspec.structs.replace(current, state=state, by=by)


def make_refutation(own: MemberStatus, received: MemberStatus) -> MemberStatus | None:
    """Return the status that a member gossips to correct ``received``, a report about itself.

    Returns None if the report needs no correction.
    """
    if received.incarnation < own.incarnation or (
        received.incarnation == own.incarnation
        and received.state <= own.state
        and _start_identity(received) == _start_identity(own)
    ):
        return None
    return msgspec.structs.replace(own, incarnation=received.incarnation + 1)


class ConversionNotice(NamedTuple):
    """A member's message that it is down only to convert its store."""

    received_at: int
    percent: int


class MemberStatusTable:
    """One node's view of the status of all other members of the topology.

    A member is assumed to be alive, with incarnation 0, until another status is received for it.
    """

    def __init__(self, members: Iterable[int], now: int) -> None:
        self._statuses = {member: MemberStatus(member) for member in members}
        self._created_at = now
        # The time of each member's last state change. Members that never changed have no entry.
        self._changed_at: dict[int, int] = {}
        # The members that are dead or have left, in the order in which they went down.
        self.gone: dict[int, None] = {}
        # The latest notice of each member (``server/conversion_notices.py``).
        self.conversions: dict[int, ConversionNotice] = {}

    def __len__(self) -> int:
        return len(self._statuses)

    def of(self, member: int) -> MemberStatus | None:
        """Return the status of a member, or None if the member is not in the topology."""
        return self._statuses.get(member)

    def statuses(self) -> list[MemberStatus]:
        return list(self._statuses.values())

    def since(self, member: int) -> int:
        """Return the time at which this node last saw the member's state change."""
        return self._changed_at.get(member, self._created_at)

    def abandoned_since(self, member: int) -> int:
        """Return the time from which a member that is down has shown no sign of returning."""
        notice = self.conversions.get(member)
        since = self.since(member)
        return since if notice is None else max(since, notice.received_at)

    def on_topology(self, members: Iterable[int], now: int) -> None:
        """Track exactly these members from now on. New members are assumed to be alive."""
        member_ids = dict.fromkeys(members)
        for member in [tracked for tracked in self._statuses if tracked not in member_ids]:
            for table in (self._statuses, self._changed_at, self.gone, self.conversions):
                table.pop(member, None)
        for member in member_ids:
            if member not in self._statuses:
                self._statuses[member] = MemberStatus(member)
                self._changed_at[member] = now

    def merge_status(self, received: MemberStatus, now: int) -> bool:
        """Merge the status of a known member, and return whether it replaced the current one."""
        current = self._statuses[received.member]
        if not is_newer_status(current, received):
            return False
        self._statuses[received.member] = received
        if received.state != current.state:
            self._changed_at[received.member] = now
            if received.state >= MemberState.DEAD:
                self.gone.setdefault(received.member)
            else:
                self.gone.pop(received.member, None)
        return True
