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
from typing import Final

import msgspec

FIRST_INCARNATION: Final = 1  # A member begins with this incarnation every time it starts.
INCARNATION_MAX: Final = 1 << 48  # No member can legitimately reach a higher incarnation.


class State(IntEnum):
    """The states of a member. Within one incarnation the higher state wins."""

    ALIVE = 0
    SUSPECT = 1  # The member responded to neither direct nor indirect probes. It can still refute.
    DEAD = 2  # The member did not refute a suspicion in time.
    LEFT = 3  # The member announced that it is shutting down.


class Belief(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The gossiped status of one member.

    This struct is sent as an array, so new fields must be added at the end.
    """

    member: int
    state: State = State.ALIVE
    incarnation: int = 0  # 0 until the first status of the member is received.
    # The store id, start count and nonce together identify one start of the member.
    store_id: bytes = b""
    start_count: int = 0
    nonce: bytes = b""
    # The id of the member that suspected this one or declared it dead, or 0 if the member reported
    # the status itself.
    by: int = 0


def rank(belief: Belief) -> tuple[int, int, int, bytes, bytes]:
    """Return the sort key for the statuses of one member. The highest status wins.

    Two starts of a member can initially have the same incarnation, so the fields that identify the
    start break ties.
    """
    return (belief.incarnation, belief.state, *_start(belief))


def _start(belief: Belief) -> tuple[int, bytes, bytes]:
    return (belief.start_count, belief.store_id, belief.nonce)


def is_news(held: Belief, heard: Belief) -> bool:
    """Return whether the status ``received`` replaces ``current``."""
    return rank(heard) > rank(held)


def doubted(held: Belief, state: State, by: int) -> Belief:
    """Return the status with which the member ``by`` suspects another or declares it dead."""
    return msgspec.structs.replace(held, state=state, by=by)


def refuted(own: Belief, heard: Belief) -> Belief | None:
    """Return the status with which a member refutes ``received``, or None if there is no need."""
    if heard.incarnation < own.incarnation or (
        heard.incarnation == own.incarnation
        and heard.state <= own.state
        and _start(heard) == _start(own)
    ):
        return None
    return msgspec.structs.replace(own, incarnation=heard.incarnation + 1)


class Members:
    """One node's view of the status of all other members of the topology.

    A member is assumed to be alive, with incarnation 0, until another status is received for it.
    """

    __slots__ = ("_began", "_beliefs", "_since", "gone")

    def __init__(self, members: Iterable[int], now: int) -> None:
        self._beliefs = {member: Belief(member) for member in members}
        self._began = now
        # The time of each member's last state change. Members that never changed have no entry.
        self._since: dict[int, int] = {}
        # The members that are dead or have left, in the order in which they went down.
        self.gone: dict[int, None] = {}

    def __len__(self) -> int:
        return len(self._beliefs)

    def of(self, member: int) -> Belief | None:
        """Return the status of a member, or None if the member is not in the topology."""
        return self._beliefs.get(member)

    def beliefs(self) -> list[Belief]:
        return list(self._beliefs.values())

    def since(self, member: int) -> int:
        """Return the time at which this node saw the member's state change last."""
        return self._since.get(member, self._began)

    def on_topology(self, members: Iterable[int], now: int) -> None:
        """Track exactly these members from now on. New members are assumed to be alive."""
        wanted = dict.fromkeys(members)
        for member in [each for each in self._beliefs if each not in wanted]:
            for known in (self._beliefs, self._since, self.gone):
                known.pop(member, None)
        for member in wanted:
            if member not in self._beliefs:
                self._beliefs[member] = Belief(member)
                self._since[member] = now

    def merge_belief(self, heard: Belief, now: int) -> bool:
        """Merge the status of a known member, and return whether it replaced the current one."""
        held = self._beliefs[heard.member]
        if not is_news(held, heard):
            return False
        self._beliefs[heard.member] = heard
        if heard.state != held.state:
            self._since[heard.member] = now
            if heard.state >= State.DEAD:
                self.gone.setdefault(heard.member)
            else:
                self.gone.pop(heard.member, None)
        return True
