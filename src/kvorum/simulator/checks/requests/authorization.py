"""Checks authorization while users and permissions change during faults.

A change is binding for a node once the response to the change says that the node confirmed it,
unless the node's disk may have lost the change since. Concurrent changes of the same permission may
resolve either way. All other cases have a definite outcome, which these checkers verify:

- ``let in``: a node accepted a revoked or unknown key, or served a user without permission.
- ``locked out``: a node refused a user who has permission.
- ``repeated key``: a new key equals an earlier one, which may have leaked.
- ``fragile revocation``: a revocation succeeded, although a failover or a lost disk would undo it.
- ``impostor``: a node accepted a caller as a member without a member's certificate.
- ``users differ``: the members disagree about the users after all faults were healed.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.model.cluster.machines import FailureDomains
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.model.users import AccessLevel
from kvorum.protocol.connections.authorization import Caller
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.simulator.exemptions import Exemption

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

# The permission that the test requests need.
READING: Final = RequiredRight(AccessLevel.READ, DEFAULT_TABLE)
# A grant on either this table name or this pattern gives the permission that the test requests
# need.
COVERING: Final = (DEFAULT_TABLE, "def*")


@dataclass(slots=True, eq=False)
class UserEdit:
    """A change to a user, as seen by the administrator who requested it."""

    maker: int  # The member that received the request.
    user: str
    what: str  # The action, with the same values as in the ``UserChange`` message.
    begun_at: int
    tables: str = ""  # The table name or pattern whose permission is set.
    level: AccessLevel = AccessLevel.NONE
    serial: int = 0  # The serial number of the access key that the change revokes or issues.
    # When the change was confirmed, or -1 if it failed or its outcome is unknown.
    answered_at: int = -1
    known_to: tuple[int, ...] = ()  # The members that have confirmed the change.
    refused: bool = False  # Whether the request was refused, and so certainly had no effect.

    def revokes(self, login: "UserKey") -> bool:
        """Return whether this change revokes an access key.

        This assumes that the node which made the change knew of the key.
        """
        if self.user != login.user or self.refused:
            return False
        return self.what == "remove" or (self.what == "end" and self.serial >= login.serial)

    def sets(self, user: str, tables: str) -> bool:
        return (self.user, self.tables) == (user, tables) and not self.refused


class UserKey(NamedTuple):
    """A user's access key, and the change that issued the key.

    ``issue`` is None for a key that was never issued.
    """

    user: str
    serial: int
    issue: UserEdit | None
    key: str

    @property
    def name(self) -> str:
        return f"{self.user}.{self.serial}"


class UserChecks:
    """Checks the nodes' authorization decisions against the history of user changes."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.changes: list[UserEdit] = []
        self._first_members = world.ring.topology.members
        self._allows_losses = True  # Whether a member may lose a change with its disk.
        self._loss: Exemption | None = None  # The reason for the last such loss.

    def check_response(self, login: UserKey, member: int, asked_at: int, admitted: bool) -> None:
        """Check whether a member was right to admit or refuse a request sent at ``asked_at``."""
        self._check_decision(
            login, (member,), asked_at, admitted, self._world.all_machines[member].name
        )

    def check_new_key(self, login: UserKey, earlier: Sequence[UserKey]) -> None:
        if any(other.key == login.key for other in earlier):
            self._world.fail(f"repeated key: {login.name} was issued before")

    def check_success(self, change: UserEdit) -> None:
        """Check that most machines of each region have stored a revocation that has succeeded.

        The check ends when the members change, because nodes then disagree about them for a while.
        """
        if change.what not in ("end", "remove") and not (change.tables and not change.level):
            return
        world = self._world
        topology = world.ring.topology
        if topology.members != self._first_members:
            return
        for region in topology.regions:
            members = [member for member in topology.members if member.region == region]
            machines = FailureDomains(members)
            informed = machines.count(one.id for one in members if one.id in change.known_to)
            if 2 * informed <= machines.total:
                world.fail(
                    f"fragile revocation: only {informed} of {machines.total} machines have "
                    f"stored the change {change.what} of {change.user}"
                )

    def unequal(self) -> list[str]:
        """Describe members that disagree about the users, such as a member that has just joined."""
        versions = {
            process.node.tables.users.version: process.machine.name
            for process in self._world.running
        }
        return [f"between {' and '.join(versions.values())}"] if len(versions) > 1 else []

    def check_final_state(self, logins: Sequence[UserKey]) -> None:
        """Check the final authorization decision of every running member for every key."""
        world = self._world
        members = tuple(running.machine.member for running in world.running)
        for process in world.running:
            access = process.accepted.access
            assert access is not None
            for login in logins:
                refusal = access.refusal(Caller(login.user, login.serial), READING)
                name = f"{process.machine.name}, at the end of the run,"
                self._check_decision(login, members, world.schedule.now, not refusal, name)

    def _check_decision(
        self, login: UserKey, witnesses: tuple[int, ...], asked_at: int, admitted: bool, name: str
    ) -> None:
        """Check that a node was right to accept or refuse an access key.

        A change to the user counts only if at least one of the members in ``witnesses`` certainly
        knew of that change.
        """
        if problem := self._problem(login, witnesses, asked_at, admitted, name):
            self._world.fail(problem)
            return
        self._allows_losses = False
        needs_exemption = bool(self._problem(login, witnesses, asked_at, admitted, name))
        self._allows_losses = True
        self._world.exemptions.use(self._loss if needs_exemption else None)

    def _problem(
        self, login: UserKey, witnesses: tuple[int, ...], asked_at: int, admitted: bool, name: str
    ) -> str:
        if admitted and (reason := self._must_refuse(login, witnesses, asked_at)):
            return f"let in: {name} has served {login.name}, {reason}"
        if not admitted and self._must_admit(login, witnesses, asked_at):
            return f"locked out: {name} has refused {login.name}, who may read"
        return ""

    def _must_refuse(self, login: UserKey, witnesses: tuple[int, ...], asked_at: int) -> str:
        """Return why the access key must be refused, or an empty string if it can be accepted."""
        issue = login.issue
        if issue is None:
            return "who was never added"
        for change in self.changes:
            if (
                change.revokes(login)
                and self._is_known(change, witnesses, asked_at)
                and self._follows(change, issue)
            ):
                return "whose key had been revoked"
        for tables in COVERING:
            sets = [change for change in self.changes if change.sets(login.user, tables)]
            revocations = [
                change
                for change in sets
                if not change.level and self._is_known(change, witnesses, asked_at)
            ]
            for grant in sets:
                if grant.level and not any(self._follows(change, grant) for change in revocations):
                    return ""
        return "who had no permission to read"

    def _must_admit(self, login: UserKey, witnesses: tuple[int, ...], asked_at: int) -> bool:
        issue = login.issue
        if issue is None or not self._is_known(issue, witnesses, asked_at):
            return False
        if any(change.revokes(login) for change in self.changes):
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

    def _is_known(self, change: UserEdit, witnesses: tuple[int, ...], moment: int) -> bool:
        """Return whether any member in ``witnesses`` certainly knew of a change at ``moment``."""
        return 0 <= change.answered_at < moment and any(
            member in change.known_to and not self._may_have_lost(member, change.begun_at)
            for member in witnesses
        )

    def _follows(self, change: UserEdit, earlier: UserEdit) -> bool:
        """Return whether the node that made ``change`` already knew of the change ``earlier``."""
        return self._is_known(earlier, (change.maker,), change.begun_at)

    def _may_have_lost(self, member: int, moment: int) -> bool:
        """Return whether a member may have lost data that it wrote at ``moment`` or later."""
        machine = self._world.all_machines[member]
        loss = self._world.data_loss.of_metadata(machine, moment)
        self._loss = loss or self._loss
        return self._allows_losses and loss is not None
