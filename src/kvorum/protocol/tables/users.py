"""Handles client requests to list, add, change and remove users."""

from functools import partial

import msgspec

from kvorum.errors import BadRequest
from kvorum.model.rate_limits import LIMITS
from kvorum.model.users import (
    KEYS_MAX,
    USERS_MAX,
    Level,
    Register,
    key_of,
    register_problem,
    removal_of,
    rights_text,
    secret_id_of,
)
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.tables.table_service import Tables
from kvorum.wire.codec import encode
from kvorum.wire.messages.users import UserAnswer, UserChange, UserList


def is_for_backup(question: UserList | UserChange) -> bool:
    """Return whether a request backs up or restores users. Such requests also work without TLS."""
    return question.everything if isinstance(question, UserList) else question.what == "restore"


def answer_for_backup(
    tables: Tables, client: ClientPort, question: UserList | UserChange, secret_id: str = ""
) -> None:
    """Send all user records for a backup, or merge the records of a restore.

    Raises ``Refused`` if a record is invalid or the store refuses writes.
    """
    request = question.request
    if isinstance(question, UserList):
        answer = UserAnswer(request, tables.users.all(), is_everything=True, secret_id=secret_id)
        client.send(encode(answer))
        return
    tables.check_writable()
    for register in question.registers:
        if problem := register_problem(register):
            raise BadRequest(problem)
    tables.learn([], question.registers)
    tables.tell(client, [], question.registers, partial(UserAnswer, request, []))


class Accounts:
    """Handles the user management requests of a secure cluster."""

    __slots__ = ("_tables", "ca", "secret")

    def __init__(self, tables: Tables, secret: bytes, ca: bytes) -> None:
        self._tables = tables
        self.secret = secret  # The cluster secret from which users' keys are derived.
        self.ca = ca  # The CA certificates with which clients verify the cluster.

    def on_question(self, client: ClientPort, question: UserList | UserChange) -> None:
        """List the users, or make a change.

        Raises ``Refused`` if the request cannot be carried out.
        """
        request = question.request
        tables = self._tables
        if is_for_backup(question):
            answer_for_backup(tables, client, question, secret_id_of(self.secret))
            return
        if isinstance(question, UserList):
            client.send(encode(UserAnswer(request, self._described(tables.users.users()))))
            return
        tables.check_writable()
        changed = self._changed(question)
        key, ca = "", b""
        if question.what in ("add", "key"):
            key, ca = key_of(self.secret, question.name, changed[0].last), self.ca
        tables.learn([], changed)
        answer = partial(self._answer, request, changed[0], key, ca)
        tables.tell(client, [], changed, answer)

    def _answer(
        self, request: int, made: Register, key: str, ca: bytes, unreached: list[int]
    ) -> UserAnswer:
        """Return a response with the user's current state, in which the new key is the latest."""
        found = self._described([made.user])
        # Other requests have created keys in the meantime.
        if key and found and found[0].last > made.last:
            if found[0].first > made.last:
                key = ""  # The new key has already been revoked.
            else:
                found[0] = msgspec.structs.replace(found[0], last=made.last)
        return UserAnswer(request, found, unreached, key, ca)

    def _described(self, names: list[str]) -> list[Register]:
        """Return the record of each user, followed by the records of that user's rights."""
        registry = self._tables.users
        users = [user for name in names if (user := registry.user(name)) is not None]
        return [each for user in users for each in (user, *registry.rights(user.user))]

    def _changed(self, wish: UserChange) -> list[Register]:
        """Return the records that a change creates.

        If the user's own record is included, it is first.

        Raises ``BadRequest`` if the change is not possible.
        """
        registry = self._tables.users
        known = registry.known(wish.name)
        user = registry.user(wish.name)
        if wish.what == "add":
            if user is not None:
                rights = rights_text(registry.rights(wish.name))
                raise BadRequest(f"user {wish.name!r} already exists (allowed: {rights})")
            if len(registry.users()) >= USERS_MAX:
                raise BadRequest(f"the cluster has reached its limit of {USERS_MAX} users")
            serial = 1 if known is None else known.base
            user = Register(wish.name, "", serial, serial, serial)
            return self._checked([user, *self._rights(user, wish)])
        if user is None:
            raise BadRequest(f"there is no user {wish.name!r}; create it with kvorum user add")
        if wish.what == "set":
            return self._checked(self._rights(user, wish))
        if wish.what == "key":
            if user.last - user.first + 1 >= KEYS_MAX:
                text = f"user {wish.name} already has {KEYS_MAX} keys; revoke the oldest first: "
                raise BadRequest(f"{text}kvorum user key {wish.name} --end {user.first}")
            return [msgspec.structs.replace(user, last=user.last + 1)]
        if wish.what == "end":
            if not user.first <= wish.serial < user.last:
                raise BadRequest(
                    f"only an older key of user {wish.name} can be revoked, and its newest "
                    f"key is {user.last}. To replace the newest key, first run kvorum user "
                    f"key {wish.name} --new"
                )
            return [msgspec.structs.replace(user, first=wish.serial + 1)]
        if wish.what == "remove":
            return [removal_of(user)]
        raise BadRequest(f"unknown user operation {wish.what!r}")

    def _rights(self, user: Register, wish: UserChange) -> list[Register]:
        registry = self._tables.users
        made: list[Register] = []
        for tables, level in wish.rights:
            last = 0
            if tables in LIMITS:
                last, level = level, min(level, Level.READ)
            if not 0 <= level <= Level.ADMIN:
                raise BadRequest(f"{level} is not a valid access level")
            version = self._tables.next_version(registry.right(wish.name, tables))
            made.append(Register(wish.name, tables, user.base, 0, last, Level(level), version))
        return made

    def _checked(self, changed: list[Register]) -> list[Register]:
        for register in changed:
            if problem := register_problem(register):
                raise BadRequest(problem)
        if not changed:
            raise BadRequest("no rights were specified")
        return changed
