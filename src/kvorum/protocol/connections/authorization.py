"""Authenticates and authorizes the clients of a secure cluster.

These checks run before a request reaches the node, and the node itself trusts every request that it
receives. A cluster without security therefore runs none of this code, and a request that another
member forwards is not checked again. A change of rights applies from the next request, even on
existing connections.

The right that each control request requires is declared with its handler, in
``protocol/request_handlers.py``.
"""

import hmac
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kvorum.errors import NOT_ALLOWED, NotAllowed, Overloaded, Refused, Throttled
from kvorum.model.consumers import consumer_of
from kvorum.model.rate_limits import LIMITS
from kvorum.model.tables import CONSUMERS
from kvorum.model.users import (
    EVERYTHING,
    MONITOR,
    OWNER,
    AccessLevel,
    key_of,
    parse_key_name,
    rights_text,
)
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.node import Node
from kvorum.protocol.outcomes import count_refusal
from kvorum.protocol.request_handlers import (
    NO_RIGHT,
    RequiredRight,
    owners,
    right_for_table,
    right_to_create,
)
from kvorum.protocol.tables.rate_limiter import table_in
from kvorum.protocol.tables.users import Accounts
from kvorum.wire.client_frames import (
    LEADER_SCAN,
    REQUEST_NUMBER_OFFSET,
    WHOLE_RECORD,
    frame_flags,
    refused_frame,
    unpack_request_number,
)
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL, GET, PUT
from kvorum.wire.messages.users import UserChange, UserList

# The access level that gets and puts require. The exception is a put of a complete record with its
# version metadata, as in a restore, which requires the admin level.
LEVEL_OF: Final = {GET: AccessLevel.READ, PUT: AccessLevel.WRITE}
ALLOWED_CACHE_MAX: Final = 10_000
NO_LOGIN: Final = (
    "this cluster requires credentials. Set KVORUM_NODES to the connection URL that `kvorum "
    "user add` prints, or set KVORUM_SECURE to the path of cluster.pem"
)
WRONG_LOGIN: Final = (
    "invalid credentials: the key is wrong or was revoked, or the user was removed. An "
    "administrator can create a new key with `kvorum user key NAME --new`"
)
USERS_UNKNOWN: Final = (
    "this node has not received the list of users from the other nodes yet; retry, or use "
    "another node"
)


class Caller(NamedTuple):
    """An authenticated user and access key.

    The key is checked again for later requests, because it can be revoked.
    """

    user: str
    serial: int
    # The number of the cluster secret from which the user's access key was derived.
    secret: int = 0


class Access:
    """Checks the credentials and the requests of one node's clients."""

    def __init__(
        self, node: Node, secrets: tuple[bytes, ...], is_required: bool, ca: bytes = b""
    ) -> None:
        """Accept keys derived from any of ``secrets``, and derive new keys from the first.

        ``ca`` contains the DER certificates with which clients verify the cluster. If
        ``is_required`` is false, a client without credentials may do everything. That is used while
        a cluster is being migrated to security.
        """
        self._node = node
        self._secrets = dict(enumerate(secrets))  # The secrets by number. Numbers are never reused.
        self._next_secret = len(secrets)
        self._newest = 0
        # The users for whom the use of an outdated access key has already been logged in the
        # current minute. Such a key was derived from an old cluster secret.
        self._reported_old_keys: dict[Caller, None] = {}
        self._minute = 0
        self._accounts = Accounts(node.tables, secrets[0], ca)
        self._limits = node.limits
        self._tables = node.registry
        self._users = node.tables.users
        # Cache of positive authorization decisions for gets and puts, kept only for users without a
        # rate limit. The cache is cleared whenever users, rights or secrets change.
        self._allowed_cache: dict[tuple[Caller, int, str], None] = {}
        # The user registry's change counter when ``_allowed_cache`` was last cleared. The cache is
        # outdated if the counter has moved on.
        self._changes = 0
        self.is_required = is_required

    def renew(self, secrets: tuple[bytes, ...], ca: bytes) -> None:
        """Replace the cluster secrets, including for clients that are already authenticated."""
        numbers = {secret: number for number, secret in self._secrets.items()}
        for secret in secrets:
            if secret not in numbers:
                numbers[secret] = self._next_secret
                self._next_secret += 1
        self._secrets = {numbers[secret]: secret for secret in secrets}
        self._newest = numbers[secrets[0]]
        self._accounts.secret, self._accounts.ca = secrets[0], ca
        self._allowed_cache.clear()

    def log_in(self, name: str, key: str, peer: str) -> Caller | None:
        """Authenticate a user by name and access key.

        On failure, log the client's address ``peer`` and return None. Raises ``Overloaded`` as
        ``authenticate`` does.
        """
        presented = key.encode()
        return self.authenticate(
            name, lambda expected: hmac.compare_digest(expected.encode(), presented), peer
        )

    def authenticate(self, name: str, proves: Callable[[str], bool], peer: str) -> Caller | None:
        """Authenticate ``name`` with a callback, and return the caller, or None on failure.

        ``proves`` is called with each key that the user could have, and returns whether the client
        has shown that it knows that key.

        Raises ``Overloaded`` if the key is genuine, but may have been issued without this node
        knowing yet. Clients retry that error, whereas they give up on invalid credentials.
        """
        user, serial = parse_key_name(name)
        caller: Caller | None = None
        for number, secret in self._secrets.items():
            if proves(key_of(secret, user, serial)):
                caller = Caller(user, serial, number)
        if caller is not None and self._is_valid(caller):
            return caller
        tables = self._node.tables
        if caller is not None and not (tables.are_known and tables.has_synced):
            known = self._users.known(user)
            if known is None or serial > known.last:
                raise Overloaded(USERS_UNKNOWN)
        env = self._node.env
        env.counters.logins_refused += 1
        # Do not log the user name, because a client might have sent its access key in that field by
        # mistake.
        env.report("login_refused", peer=peer)
        return None

    def _is_valid(self, caller: Caller) -> bool:
        if caller.secret not in self._secrets:
            return False
        if caller.user == OWNER:
            return True
        user = self._users.user(caller.user)
        return user is not None and user.first <= caller.serial <= user.last

    def is_administrator(self, caller: Caller) -> bool:
        return (
            caller.user == OWNER or self._users.level(caller.user, EVERYTHING) == AccessLevel.ADMIN
        )

    def refusal(self, caller: Caller, need: RequiredRight) -> NotAllowed | None:
        """Return an error if the caller lacks the required right, and otherwise None."""
        if not self._is_valid(caller):
            return NotAllowed(WRONG_LOGIN)
        if caller.user == OWNER:
            return None
        if (consumer := consumer_of(need.tables)) is not None:
            # A consumer's internal tables contain keys of the table that it follows.
            followed = right_for_table(self._node, AccessLevel.READ, consumer.table_id)
            positions = RequiredRight(AccessLevel.WRITE, CONSUMERS)
            return self.refusal(caller, followed) or self.refusal(caller, positions)
        if caller.secret != self._newest:
            self._report_old_key(caller)
        registry = self._users
        if need.level == AccessLevel.NONE or registry.level(caller.user, need.tables) >= need.level:
            return None
        rights = rights_text(registry.rights(caller.user))
        # A user with read access may be told whether the table exists.
        can_read = registry.level(caller.user, need.tables) >= AccessLevel.READ
        wanted = f"{need.level.name.lower()} {need.tables}"
        tables = f"'{need.tables}'" if "*" in need.tables else need.tables
        option = f"--{need.level.name.lower()} {tables}"
        if need.tables == MONITOR:
            wanted, option = "monitor", "--monitor"
        self._node.env.counters.not_allowed += 1
        self._node.env.report("not_allowed", user=caller.user, wanted=wanted)
        advice = f"kvorum user set {caller.user} {option}"
        if (
            can_read
            and need.level == AccessLevel.ADMIN
            and "*" not in need.tables
            and self._tables.by_name(need.tables) is None
        ):
            advice = f"kvorum table create {tables}; or {advice}"
        return NotAllowed(
            f"user {caller.user} is not allowed to {wanted} (allowed: {rights}). An "
            f"administrator can run: {advice}"
        )

    def _report_old_key(self, caller: Caller) -> None:
        """Log, at most once a minute, that a user's access key comes from an old cluster secret.

        Such a key stops working when the old secret is removed.
        """
        env = self._node.env
        minute = env.now // 60_000_000
        if minute != self._minute:
            self._minute = minute
            self._reported_old_keys.clear()
        if caller not in self._reported_old_keys:
            self._reported_old_keys[caller] = None
            env.report("old_key", user=f"{caller.user}.{caller.serial}")

    def count(self, caller: Caller) -> Throttled | None:
        """Count a request against the user's rate limit. Returns None unless it is throttled."""
        return self._limits.count(caller.user, caller.user)

    def count_bytes(self, caller: Caller, size: int) -> None:
        """Count bytes sent or received against the user's rate limit."""
        self._limits.count_bytes(caller.user, size)

    def log_change(self, caller: Caller, what: str, subject: str) -> None:
        """Log which user requested an administrative change."""
        self._node.env.report("change_asked", user=caller.user, what=what, subject=subject)

    def table_name(self, table_id: bytes) -> str:
        """Return a table's name, or an empty string if there is no such table.

        A missing table is not an authorization error. The client gets that error later, when the
        node handles the request.
        """
        settings = self._tables.live(table_id)
        return "" if settings is None else settings.name

    def allowed(self, client: ClientChannel, caller: Caller, payloads: list[bytes]) -> list[bytes]:
        """Return the requests that the caller is authorized to make, and refuse the others."""
        allowed = []
        for payload in payloads:
            if self._check_request(client, caller, payload):
                allowed.append(payload)
            else:
                count_refusal(self._node, client, payload, NOT_ALLOWED)
        return allowed

    def _check_request(self, client: ClientChannel, caller: Caller, payload: bytes) -> bool:
        kind = payload[0]
        if kind == CONTROL:
            return self._check_control_request(
                client, caller, decode_control(payload), len(payload)
            )
        table = table_in(payload)
        if not table:
            # Let the malformed frame through, because the node will reject the frame while decoding
            # it.
            return True
        if kind == PUT:
            kind += frame_flags(payload) & WHOLE_RECORD
        if self._changes != self._users.changes:
            self._changes = self._users.changes
            self._allowed_cache.clear()
        settings = self._tables.live(table)
        name = "" if settings is None else settings.name
        if settings is None and kind == GET and frame_flags(payload) & LEADER_SCAN:
            # The Raft logs still contain the changes of dropped tables. A dropped table has no name
            # to check rights against, so reading its changes requires a right on all tables.
            name = EVERYTHING
        request = (caller, kind, name)
        if request in self._allowed_cache:
            return True
        level = LEVEL_OF.get(kind, AccessLevel.ADMIN)
        if refusal := self.refusal(caller, RequiredRight(level, name) if name else NO_RIGHT):
            number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
            client.send(refused_frame(number, NOT_ALLOWED, str(refusal)))
            return False
        if not any(self._users.limit(caller.user, limit) for limit in LIMITS):
            if len(self._allowed_cache) > ALLOWED_CACHE_MAX:
                self._allowed_cache.clear()
            # Cache the decision only if the access key was derived from the newest cluster secret.
            # Uses of older keys are logged, and a cached decision would skip that logging.
            if caller.secret == self._newest:
                self._allowed_cache[request] = None
            return True
        number = unpack_request_number(payload, REQUEST_NUMBER_OFFSET)[0]
        return self._limits.try_admit(client, number, len(payload), caller.user, caller.user)

    def _check_control_request(
        self, client: ClientChannel, caller: Caller, message: Any, size: int
    ) -> bool:
        needs = self.required_rights(message)
        for need in needs:
            if refusal := self.refusal(caller, need):
                # The request number can be missing, because a client could send a type of message
                # that is meant only for members, and those types have no such field.
                number = getattr(message, "request", 0)
                client.refuse(number, refusal)
                return False
        handler = self._node.request_handlers.get(type(message))
        if handler is not None and handler.is_change and needs[0].level > AccessLevel.READ:
            what = f"{type(message).__name__} {getattr(message, 'what', '')}".rstrip()
            self.log_change(caller, what, getattr(message, "name", ""))
        if self._limits.is_counted(message):
            return self._limits.try_admit(client, message.request, size, caller.user, caller.user)
        if isinstance(message, UserList | UserChange):
            try:
                self._accounts.on_request(client, message)
            except Refused as error:
                client.refuse(message.request, error)
            return False
        return True

    def required_rights(self, message: Any) -> list[RequiredRight]:
        """Return the rights that a client's control request requires."""
        handler = self._node.request_handlers.get(type(message))
        return (owners if handler is None else handler.needs)(self._node, message)

    def right_to_create(self, name: str) -> RequiredRight:
        """Return the right that is required to create a table with this name."""
        return right_to_create(self._node, name)
