"""Beliefs about members, and the rule by which they merge.

A belief is a member's state (alive, suspect, dead, left) under its *incarnation*, a counter that
only the member itself raises. A node that suspects a member repeats the member's incarnation. The
member refutes with a higher one, which overrides everything that was said of the lower. So beliefs
can arrive in any order, and no clock is needed: of two beliefs the higher one wins, on every node.
(SWIM, Das et al. 2002, 4.2.)

Beliefs steer routing and hints only. The topology says who owns what, and who counts for ``r`` and
``w``.
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final

import msgspec

FIRST_INCARNATION: Final = 1  # at every start
INCARNATION_MAX: Final = 1 << 48  # no member can have counted beyond this


class State(IntEnum):
    """The states of a member. Within one incarnation the higher state wins."""

    ALIVE = 0
    SUSPECT = 1  # it has not answered, neither directly nor through helpers; it may refute
    DEAD = 2  # it has not refuted in time
    LEFT = 3  # it has announced its stop


class Belief(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One belief about one member. It is sent as it is, so fields may only be added at the end."""

    member: int
    state: State = State.ALIVE
    incarnation: int = 0  # 0: nothing has been heard of the member yet
    store_id: bytes = b""  # of the member's store at that start
    start_count: int = 0
    nonce: bytes = b""
    by: int = 0  # the member that suspects it or has declared it dead; 0: the member itself


def rank(belief: Belief) -> tuple[int, int, int, bytes, bytes]:
    """Return the sort key of the beliefs about one member, of which the highest wins.

    Two starts of a member can have the same incarnation at first, so the last fields break ties.
    """
    return (belief.incarnation, belief.state, *_start(belief))


def _start(belief: Belief) -> tuple[int, bytes, bytes]:
    return (belief.start_count, belief.store_id, belief.nonce)


def is_news(held: Belief, heard: Belief) -> bool:
    """Return whether ``heard`` replaces ``held``."""
    return rank(heard) > rank(held)


def doubted(held: Belief, state: State, by: int) -> Belief:
    """Return the belief by which the member ``by`` suspects another, or declares it dead."""
    return msgspec.structs.replace(held, state=state, by=by)


def refuted(own: Belief, heard: Belief) -> Belief | None:
    """Return a member's refutation of ``heard``; None if there is nothing to refute."""
    if heard.incarnation < own.incarnation or (
        heard.incarnation == own.incarnation
        and heard.state <= own.state
        and _start(heard) == _start(own)
    ):
        return None
    return msgspec.structs.replace(own, incarnation=heard.incarnation + 1)


class Members:
    """The beliefs of one node about all other members of the topology.

    A member is believed alive, with incarnation 0, until something else is heard of it.
    """

    __slots__ = ("_began", "_beliefs", "_since", "gone")

    def __init__(self, members: Iterable[int], now: int) -> None:
        self._beliefs = {member: Belief(member) for member in members}
        self._began = now
        self._since: dict[int, int] = {}  # when a belief last changed; absent: never
        self.gone: dict[int, None] = {}  # believed dead or left, longest ago first

    def __len__(self) -> int:
        return len(self._beliefs)

    def of(self, member: int) -> Belief | None:
        """Return the belief about a member; None if the topology does not name it."""
        return self._beliefs.get(member)

    def beliefs(self) -> list[Belief]:
        return list(self._beliefs.values())

    def since(self, member: int) -> int:
        """Return when the state of the member last changed here."""
        return self._since.get(member, self._began)

    def on_topology(self, members: Iterable[int], now: int) -> None:
        """Hold beliefs about exactly these members; new ones are believed alive."""
        wanted = dict.fromkeys(members)
        for member in [each for each in self._beliefs if each not in wanted]:
            for known in (self._beliefs, self._since, self.gone):
                known.pop(member, None)
        for member in wanted:
            if member not in self._beliefs:
                self._beliefs[member] = Belief(member)
                self._since[member] = now

    def merge_belief(self, heard: Belief, now: int) -> bool:
        """Merge a belief about a known member; return whether it was new."""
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
