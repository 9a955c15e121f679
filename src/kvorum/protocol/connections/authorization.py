"""Who may do what on a node of a secure cluster.

It stands before the node: what reaches the node is allowed. So a cluster without security runs
none of this, and a request that a member forwards is not judged again. Rights count from the next
request on, also on connections that stand.

What each question needs stands in its row (``protocol/request_handlers.py``).
"""

import hmac
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kvorum.errors import NOT_ALLOWED, NotAllowed, Refused, Throttled
from kvorum.model.rate_limits import LIMITS
from kvorum.model.users import EVERYTHING, MONITOR, OWNER, Level, key_of, login_of, rights_text
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.node import Node
from kvorum.protocol.outcomes import count_refusal
from kvorum.protocol.request_handlers import NO_RIGHT, RequiredRight, owners, right_to_create
from kvorum.protocol.tables.rate_limiter import table_in
from kvorum.protocol.tables.users import Accounts
from kvorum.wire.client_frames import (
    REQUEST_NUMBER_OFFSET,
    SLICE,
    WHOLE_RECORD,
    frame_flags,
    refused_frame,
    unpack_request_number,
)
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL, GET, PUT
from kvorum.wire.messages.users import UserChange, UserList

LEVEL_OF: Final = {GET: Level.READ, PUT: Level.WRITE}  # A put of a whole record needs more.
FREE_MAX: Final = 10_000
NO_LOGIN: Final = (
    "this cluster wants a login: put one into KVORUM_NODES, as kvorum user add prints it, or name "
    "the cluster.pem in KVORUM_SECURE"
)
WRONG_LOGIN: Final = (
    "no such login: the key is wrong or has ended, or the user was removed. kvorum user key NAME "
    "--new makes another key"
)


class Caller(NamedTuple):
    """Somebody with a login that held when it was looked at."""

    user: str
    serial: int
    secret: int = 0  # the number of the one from which the key was computed


class Access:
    """Judges the logins and requests of one node's clients."""

    __slots__ = (
        "_accounts", "_changes", "_free", "_limits", "_minute", "_newest", "_next_secret", "_node",
        "_old", "_secrets", "_tables", "_users", "is_required",
    )  # fmt: skip

    def __init__(
        self, node: Node, secrets: tuple[bytes, ...], is_required: bool, ca: bytes = b""
    ) -> None:
        """Keys are computed from the first of the ``secrets``, and hold by each of them.

        ``ca`` has the certificates by which clients know the cluster, in DER.

        Without ``is_required``, who has no login may do everything, as while changing over.
        """
        self._node = node
        self._secrets = dict(enumerate(secrets))  # Numbers are not used again.
        self._next_secret = len(secrets)
        self._newest = 0
        self._old: dict[Caller, None] = {}  # who was named for an old key, in this minute
        self._minute = 0
        self._accounts = Accounts(node.tables, secrets[0], ca)
        self._limits = node.limits
        self._tables = node.registry
        self._users = node.tables.users
        # Gets and puts that were allowed, by users without a limit, since anything has changed.
        self._free: dict[tuple[Caller, int, str], None] = {}
        self._changes = 0  # of users and rights, by then
        self.is_required = is_required

    def renew(self, secrets: tuple[bytes, ...], ca: bytes) -> None:
        """Go by other secrets from now on, also for who has logged in before."""
        numbers = {secret: number for number, secret in self._secrets.items()}
        for secret in secrets:
            if secret not in numbers:
                numbers[secret] = self._next_secret
                self._next_secret += 1
        self._secrets = {numbers[secret]: secret for secret in secrets}
        self._newest = numbers[secrets[0]]
        self._accounts.secret, self._accounts.ca = secrets[0], ca
        self._free.clear()

    def log_in(self, name: str, key: str, peer: str) -> Caller | None:
        """Return who has this login; None if nobody does, which is reported with ``peer``."""
        given = key.encode()
        return self.recognized(name, lambda own: hmac.compare_digest(own.encode(), given), peer)

    def recognized(self, name: str, proves: Callable[[str], bool], peer: str) -> Caller | None:
        """Return who logs in by ``name``, if ``proves`` says so of the key that it must have."""
        user, serial = login_of(name)
        caller: Caller | None = None
        for number, secret in self._secrets.items():
            if proves(key_of(secret, user, serial)):
                caller = Caller(user, serial, number)
        if caller is not None and self._holds(caller):
            return caller
        env = self._node.env
        env.counters.logins_refused += 1
        # Without the name, as it may be a key in the wrong place.
        env.report("login_refused", peer=peer)
        return None

    def _holds(self, caller: Caller) -> bool:
        if caller.secret not in self._secrets:
            return False
        if caller.user == OWNER:
            return True
        user = self._users.user(caller.user)
        return user is not None and user.first <= caller.serial <= user.last

    def refusal(self, caller: Caller, need: RequiredRight) -> str:
        """Return why the caller may not do what has this need; empty if it may."""
        if not self._holds(caller):
            return WRONG_LOGIN
        if caller.user == OWNER:
            return ""
        if caller.secret != self._newest:
            self._name_old(caller)
        registry = self._users
        if need.level == Level.NONE or registry.level(caller.user, need.tables) >= need.level:
            return ""
        rights = rights_text(registry.rights(caller.user))
        reads = registry.level(caller.user, need.tables) >= Level.READ  # So it may know the table.
        wanted = f"{need.level.name.lower()} {need.tables}"
        tables = f"'{need.tables}'" if "*" in need.tables else need.tables
        option = f"--{need.level.name.lower()} {tables}"
        if need.tables == MONITOR:
            wanted, option = "monitor", "--monitor"
        self._node.env.counters.not_allowed += 1
        self._node.env.report("not_allowed", user=caller.user, wanted=wanted)
        advice = f"kvorum user set {caller.user} {option}"
        if reads and need.level == Level.ADMIN and self._tables.by_name(need.tables) is None:
            advice = f"as administrator, kvorum table create {tables}; or {advice}"
        return f"{caller.user} may {rights}, not {wanted}: {advice}"

    def _name_old(self, caller: Caller) -> None:
        """Report a key that ends when the secrets have changed, once a minute."""
        env = self._node.env
        minute = env.now // 60_000_000
        if minute != self._minute:
            self._minute = minute
            self._old.clear()
        if caller not in self._old:
            self._old[caller] = None
            env.report("old_key", user=f"{caller.user}.{caller.serial}")

    def count(self, caller: Caller) -> Throttled | None:
        """Count one request; return why it comes too early, None if it does not."""
        return self._limits.count(caller.user, caller.user)

    def count_bytes(self, caller: Caller, size: int) -> None:
        """Count what a user has sent, or was sent."""
        self._limits.count_bytes(caller.user, size)

    def note(self, caller: Caller, what: str, subject: str) -> None:
        """Write into the log who has asked for a change of anything but records."""
        self._node.env.report("change_asked", user=caller.user, what=what, subject=subject)

    def table_name(self, table_id: bytes) -> str:
        """Return a table's name; empty if there is none, which the node says itself."""
        settings = self._tables.live(table_id)
        return "" if settings is None else settings.name

    def allowed(self, client: ClientPort, caller: Caller, payloads: list[bytes]) -> list[bytes]:
        """Return the requests that the caller may make; refuse the others."""
        allowed = []
        for payload in payloads:
            if self._judge(client, caller, payload):
                allowed.append(payload)
            else:
                count_refusal(self._node, client, payload, NOT_ALLOWED)
        return allowed

    def _judge(self, client: ClientPort, caller: Caller, payload: bytes) -> bool:
        kind = payload[0]
        if kind == CONTROL:
            return self._judge_question(client, caller, decode_control(payload), len(payload))
        table = table_in(payload)
        if not table:
            return True  # It is not a request, and the node says so.
        if kind == PUT:
            kind += frame_flags(payload) & WHOLE_RECORD
        if self._changes != self._users.changes:
            self._changes = self._users.changes
            self._free.clear()
        settings = self._tables.live(table)
        name = "" if settings is None else settings.name
        if settings is None and kind == GET and frame_flags(payload) & SLICE:
            name = EVERYTHING  # Logs still have the changes of dropped tables.
        request = (caller, kind, name)
        if request in self._free:
            return True
        level = LEVEL_OF.get(kind, Level.ADMIN)
        text = self.refusal(caller, RequiredRight(level, name) if name else NO_RIGHT)
        if text:
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            client.send(refused_frame(number, NOT_ALLOWED, text))
            return False
        if not any(self._users.limit(caller.user, limit) for limit in LIMITS):
            if len(self._free) > FREE_MAX:
                self._free.clear()
            if caller.secret == self._newest:  # Others are named as long as they come.
                self._free[request] = None
            return True
        number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
        return self._limits.takes(client, number, len(payload), caller.user, caller.user)

    def _judge_question(self, client: ClientPort, caller: Caller, question: Any, size: int) -> bool:
        needs = self.needs(question)
        for need in needs:
            if text := self.refusal(caller, need):
                number = getattr(question, "request", 0)  # What only members send has none.
                client.refuse(number, NotAllowed(text))
                return False
        asked = self._node.request_handlers.get(type(question))
        if asked is not None and asked.is_change and needs[0].level > Level.READ:
            what = f"{type(question).__name__} {getattr(question, 'what', '')}".rstrip()
            self.note(caller, what, getattr(question, "name", ""))
        if self._limits.counts(question):
            return self._limits.takes(client, question.request, size, caller.user, caller.user)
        if isinstance(question, UserList | UserChange):
            try:
                self._accounts.on_question(client, question)
            except Refused as error:
                client.refuse(question.request, error)
            return False
        return True

    def needs(self, question: Any) -> list[RequiredRight]:
        """Return what a question of a client needs."""
        asked = self._node.request_handlers.get(type(question))
        return (owners if asked is None else asked.needs)(self._node, question)

    def need_to_create(self, name: str) -> RequiredRight:
        """Return what it needs to ask for a table of this name."""
        return right_to_create(self._node, name)
