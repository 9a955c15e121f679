"""Changes users and permissions during other faults, and sends requests that test them.

If a plan has users, the cluster requires authentication, and the ordinary clients log in as its
owner. Administrators change users through any node. Test clients ("visitors") read from every node
over long-lived connections, with every key that was ever issued and one that was not. Impostors try
to pass as cluster members. ``checks/requests/authorization.py`` checks the responses.

TLS itself is not simulated. Instead, the simulated network knows which host opened a connection.
"""

from typing import TYPE_CHECKING, Any, Final

from kvorum.base.overrides import override
from kvorum.client.ops.control_requests import ControlRequest, make_user_change
from kvorum.client.ops.requests import Request, make_get
from kvorum.errors import NotAllowed, Refused
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.model.users import OWNER, AccessLevel, key_of
from kvorum.simulator.checks.requests.authorization import COVERING, UserChecks, UserEdit, UserKey
from kvorum.simulator.plans.plan import SECRET
from kvorum.simulator.workloads.key_value import SimulatedClient
from kvorum.wire.codec import encode
from kvorum.wire.messages import ROLE_CONTROL, ROLE_FORWARD
from kvorum.wire.messages.user_admin import UserAnswer

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

FIRST_VISITOR: Final = 7001  # Host number of the first client that this module creates.
USERS: Final = ("shop", "till", "clerk", "guest")
STRANGER: Final = UserKey("eve", 1, None, key_of(SECRET, "eve", 1))
CHANGES: Final = 10  # The number of random changes to make for each user.
VISITS: Final = 50
IMPOSTORS: Final = 3
# The actions on an existing user, with their relative weights.
ACTIONS: Final = {"set": 10, "key": 3, "end": 2, "remove": 2}


class Impostor(SimulatedClient):
    """A client without a member's certificate that sends a member's ``Hello`` message."""

    def __init__(self, world: "World", host: int, target: int, role: str) -> None:
        super().__init__(world, host, True, target)
        self._target = target
        self._role = role
        self._greeted: dict[int, None] = {}

    @override
    def send(self, channel: int, frame: bytes) -> None:
        # A second frame on the connection means that the node accepted the handshake.
        if channel in self._greeted:
            self.world.fail(
                "impostor: a caller without a member's certificate was granted the role "
                f"{self._role}"
            )
            return
        self._greeted[channel] = None
        for process in self.world.running:
            if process.machine.member != self._target:
                hello = process.node.handshakes.hello(self._target, self._role)
                super().send(channel, encode(hello))
                return


class UserWorkload:
    """Runs the administrators, visitors and impostors of one simulation."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self._random = world.schedule.random_for("users")
        self._names = USERS[: world.plan.users]
        self._logins: list[UserKey] = [STRANGER]
        self.checks = UserChecks(world)
        # The test clients, by access key and member id. Each client uses one access key and
        # connects to one member.
        self._clients: dict[tuple[str, int], SimulatedClient] = {}
        self._hosts = FIRST_VISITOR

    def begin(self, duration: int) -> None:
        """Schedule all changes and test requests within the next ``duration`` microseconds."""
        schedule, random = self._world.schedule, self._random
        for name in self._names:
            schedule.after(random.randrange(duration // 8), self._change, name, "add")
        for count, job in ((CHANGES, self._change_any), (VISITS, self._visit)):
            for _ in range(count * len(self._names)):
                schedule.after(random.randrange(duration), job)
        for _ in range(IMPOSTORS):
            schedule.after(random.randrange(duration), self._send_impostor)

    def check_final_state(self) -> None:
        for client in self._clients.values():
            client.call_session(lambda session: session.close())
        self.checks.check_final_state(self._logins)

    def _client(self, user: str, key: str, member: int) -> SimulatedClient:
        """Return the client that uses these credentials at a member, reusing it if it exists."""
        client = self._clients.get((key, member))
        if client is None:
            client = SimulatedClient(self._world, self._new_host(), True, member)
            client.session.user, client.session.key = user, key
            self._clients[key, member] = client
            client.call_session(lambda session: session.start())
        return client

    def _new_host(self) -> int:
        self._hosts += 1
        return self._hosts

    def _any_member(self) -> int:
        """Pick a random member that is in the topology, so that clients can know its address."""
        ring = self._world.ring
        known = [member for member in self._world.machines if ring.member(member) is not None]
        return self._random.choice(known)

    # Methods that change users.

    def _change_any(self) -> None:
        """Make a random change to a random user. The cluster refuses changes that are invalid."""
        name = self._random.choice(self._names)
        changes = [
            change for change in self.checks.changes if change.user == name and not change.refused
        ]
        if any(change.what in ("add", "remove") for change in changes):
            last = [change.what for change in changes if change.what in ("add", "remove")][-1]
            if last == "add":
                (what,) = self._random.choices(tuple(ACTIONS), tuple(ACTIONS.values()))
                self._change(name, what)
                return
        self._change(name, "add")

    def _change(self, name: str, what: str) -> None:
        random, schedule = self._random, self._world.schedule
        change = UserEdit(self._any_member(), name, what, schedule.now)
        rights: list[tuple[str, int]] = []
        if what == "set" or (what == "add" and random.random() < 0.5):
            change.tables = random.choice(COVERING)
            change.level = (
                AccessLevel.READ
                if what == "add"
                else random.choice((AccessLevel.NONE, AccessLevel.READ))
            )
            rights = [(change.tables, int(change.level))]
        if what == "end":
            serials = [login.serial for login in self._logins if login.user == name]
            change.serial = random.choice(serials or [1])
        self.checks.changes.append(change)
        owner = self._client(OWNER, key_of(SECRET, OWNER, 0), change.maker)
        ask = make_user_change(name, what, rights, change.serial)
        owner.ask(ask, lambda: self._changed(change, ask))

    def _changed(self, change: UserEdit, ask: ControlRequest[UserAnswer]) -> None:
        world = self._world
        change.refused = isinstance(ask.error, Refused)
        answer = ask.result
        if answer is not None:
            change.answered_at = world.schedule.now
            change.known_to = tuple(
                member for member in world.all_machines if member not in answer.unreached
            )
            self.checks.check_success(change)
            # The response lists no user if a concurrent change has already removed the user.
            if answer.key and answer.users:
                change.serial = answer.users[0].last
                login = UserKey(change.user, change.serial, change, answer.key)
                self.checks.check_new_key(login, self._logins)
                self._logins.append(login)
        world.count(f"user changes {'made' if answer is not None else 'that failed'}")
        world.schedule.note(
            f"{change.what} {change.user} {change.tables}={change.level.name} "
            f"{change.serial} at {change.maker}: {ask.error or change.known_to}"
        )

    # Methods that send requests to test the access control.

    def _visit(self) -> None:
        world = self._world
        login, member = self._random.choice(self._logins), self._any_member()
        client = self._client(login.name, login.key, member)
        request = make_get(DEFAULT_TABLE, "visited", b"", None, None)
        sent_at = world.schedule.now
        client.ask(request, lambda: self._visited(login, member, client, request, sent_at))

    def _visited(
        self,
        login: UserKey,
        member: int,
        client: SimulatedClient,
        request: Request[Any],
        sent_at: int,
    ) -> None:
        world = self._world
        refused = isinstance(request.error, NotAllowed)
        world.schedule.note(f"{login.name} at {member}: {request.error or 'served'}")
        if any(contact.rejected for contact in client.session.routes.given):
            # Discard the rejected client, because it would never reconnect. Its access key can
            # still become valid later, and is then tested with a new client.
            if self._clients.get((login.key, member)) is client:
                del self._clients[login.key, member]
            client.call_session(lambda session: session.close())
        if refused or request.error is None:
            world.count(f"visitors {'refused' if refused else 'served'}")
            self.checks.check_response(login, member, sent_at, not refused)

    def _send_impostor(self) -> None:
        role = self._random.choice((ROLE_CONTROL, ROLE_FORWARD))
        impostor = Impostor(self._world, self._new_host(), self._any_member(), role)
        impostor.call_session(lambda session: session.start())
        impostor.call_session(
            lambda session: session.submit(make_get(DEFAULT_TABLE, "k", b"", None, None))
        )
        self._world.count("impostors")
