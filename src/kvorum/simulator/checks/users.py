"""Checks whom nodes let in while users and rights change during faults.

A change counts at a node once the node has confirmed it, as the answer to the change says, unless
its disk may have lost it since. Changes of one right that did not know of each other may end either
way. What is left is certain, and has these checkers:

- ``let in``: a node has served a login that had ended or never was, or a user without the right;
- ``locked out``: a node has refused a user who has the right;
- ``impostor``: a node has taken somebody for a member who has no member's certificate;
- ``users differ``: some time after everything is healed, members know different users.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.model.tables import DEFAULT_TABLE
from kvorum.model.users import Level
from kvorum.protocol.connections.authorization import Caller
from kvorum.protocol.request_handlers import RequiredRight

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

READING: Final = RequiredRight(Level.READ, DEFAULT_TABLE)  # what visitors try
COVERING: Final = (DEFAULT_TABLE, "def*")  # tables whose rights allow it


@dataclass(slots=True, eq=False)
class Change:
    """One change of a user, as its administrator knows it."""

    maker: int  # the member that was asked
    user: str
    what: str  # as in ``UserChange``
    begun_at: int
    tables: str = ""  # of a right that is set
    level: Level = Level.NONE
    serial: int = 0  # of the key that ends, or that was made
    answered_at: int = -1  # -1: not, or nobody knows whether it was made
    known_to: tuple[int, ...] = ()  # members that have confirmed it
    refused: bool = False  # for certain, nothing has changed

    def ends(self, login: "Login") -> bool:
        """Return whether it ends this login, if it was made by who knew of the login."""
        if self.user != login.user or self.refused:
            return False
        return self.what == "remove" or (self.what == "end" and self.serial >= login.serial)

    def sets(self, user: str, tables: str) -> bool:
        return (self.user, self.tables) == (user, tables) and not self.refused


class Login(NamedTuple):
    """A key of a user, and the change that has made it; None: nothing has."""

    user: str
    serial: int
    issue: Change | None

    @property
    def name(self) -> str:
        return f"{self.user}.{self.serial}"


class UserChecks:
    """Judges by all changes what nodes answer."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.changes: list[Change] = []

    def judge(self, login: Login, member: int, asked_at: int, admitted: bool) -> None:
        """Check the answer of a member to a request that was sent at a moment."""
        self._judge(login, (member,), asked_at, admitted, self._world.everybody[member].name)

    def unequal(self) -> list[str]:
        """Return which members differ in their users, as one does that has only just joined."""
        versions = {
            each.node.tables.users.version: each.machine.name for each in self._world.running
        }
        return [f"between {' and '.join(versions.values())}"] if len(versions) > 1 else []

    def judge_end(self, logins: Sequence[Login]) -> None:
        """Check whom all members would let in."""
        world = self._world
        members = tuple(each.machine.member for each in world.running)
        for process in world.running:
            access = process.accepted.access
            assert access is not None
            for login in logins:
                refusal = access.refusal(Caller(login.user, login.serial), READING)
                name = f"{process.machine.name}, in the end,"
                self._judge(login, members, world.schedule.now, not refusal, name)

    def _judge(
        self, login: Login, witnesses: tuple[int, ...], asked_at: int, admitted: bool, name: str
    ) -> None:
        """Check an answer by what at least one of the witnesses had certainly heard of."""
        if admitted:
            if reason := self._must_refuse(login, witnesses, asked_at):
                self._world.fail(f"let in: {name} has served {login.name}, {reason}")
        elif self._must_admit(login, witnesses, asked_at):
            self._world.fail(f"locked out: {name} has refused {login.name}, who may read")

    def _must_refuse(self, login: Login, witnesses: tuple[int, ...], asked_at: int) -> str:
        """Return why the login must not be served; empty if it may be."""
        issue = login.issue
        if issue is None:
            return "whom nobody has added"
        for change in self.changes:
            if (
                change.ends(login)
                and self._is_known(change, witnesses, asked_at)
                and self._follows(change, issue)
            ):
                return "whose key had ended"
        for tables in COVERING:
            sets = [change for change in self.changes if change.sets(login.user, tables)]
            taken = [
                change
                for change in sets
                if not change.level and self._is_known(change, witnesses, asked_at)
            ]
            for grant in sets:
                if grant.level and not any(self._follows(change, grant) for change in taken):
                    return ""
        return "who had no right to read"

    def _must_admit(self, login: Login, witnesses: tuple[int, ...], asked_at: int) -> bool:
        issue = login.issue
        if issue is None or not self._is_known(issue, witnesses, asked_at):
            return False
        if any(change.ends(login) for change in self.changes):
            return False
        for tables in COVERING:
            sets = [change for change in self.changes if change.sets(login.user, tables)]
            for grant in sets:
                if (
                    grant.level
                    and self._is_known(grant, witnesses, asked_at)
                    and all(change.level or self._follows(grant, change) for change in sets)
                ):
                    return True
        return False

    def _is_known(self, change: Change, witnesses: tuple[int, ...], moment: int) -> bool:
        """Return whether a witness had certainly heard of a change before a moment."""
        return 0 <= change.answered_at < moment and any(
            member in change.known_to and not self._may_have_lost(member, change.begun_at)
            for member in witnesses
        )

    def _follows(self, change: Change, earlier: Change) -> bool:
        """Return whether a change was made by who had heard of the earlier one."""
        return self._is_known(earlier, (change.maker,), change.begun_at)

    def _may_have_lost(self, member: int, moment: int) -> bool:
        """Return whether a member may have lost what it wrote at a moment or later."""
        machine = self._world.everybody[member]
        lost_at = max(machine.power_lost_at, machine.destroyed_at)
        return lost_at >= moment or (machine.volatile and machine.touched_at >= moment)
