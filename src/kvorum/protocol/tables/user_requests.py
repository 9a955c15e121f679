"""Handles client requests to list, add, change and remove users."""

from functools import partial

import msgspec

from kvorum.errors import BadRequest
from kvorum.model.rate_limits import LIMITS, USER_LIMITS, WORK, WORK_REGISTER
from kvorum.model.users import (
    KEYS_MAX,
    USERS_MAX,
    AccessLevel,
    AclRegister,
    key_of,
    merge_registers,
    register_error,
    removal_of,
    rights_text,
    secret_id_of,
    with_new_key,
)
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.peers.confirmation import Confirmation
from kvorum.protocol.tables.table_service import Tables
from kvorum.wire.codec import encode
from kvorum.wire.messages.user_admin import UserAnswer, UserChange, UserList


def is_for_backup(message: UserList | UserChange) -> bool:
    """Return whether a request backs up or restores users. Such requests also work without TLS."""
    return message.everything if isinstance(message, UserList) else message.what == "restore"


def issues_key(message: object) -> bool:
    """Return whether the response to a request contains a new access key."""
    return isinstance(message, UserChange) and message.what in ("add", "key")


def handle_backup_request(
    tables: Tables, client: ClientChannel, message: UserList | UserChange, secret_id: str = ""
) -> None:
    """Send all user records for a backup, or merge the records of a restore.

    Raises ``Refused`` if a record is invalid or the store refuses writes.
    """
    request = message.request
    if isinstance(message, UserList):
        response = UserAnswer(request, tables.users.all(), is_everything=True, secret_id=secret_id)
        # Compatibility with clients of 0.9.0: without this flag, a restore issues unsalted keys.
        response.supports_salts = True
        client.send(encode(response))
        return
    tables.check_writable()
    for register in message.registers:
        if problem := register_error(register):
            raise problem
    tables.learn([], message.registers)
    respond = partial(UserAnswer, request, [])
    tables.changes.replicate(client, request, [], message.registers, respond)


class Accounts:
    """Handles the user management requests of a secure cluster."""

    def __init__(
        self, tables: Tables, confirmation: Confirmation, secret: bytes, ca: bytes
    ) -> None:
        self._tables = tables
        self._confirmation = confirmation
        self.secret = secret  # The cluster secret from which users' access keys are derived.
        self.ca = ca  # The CA certificates with which clients verify the cluster.

    def on_request(self, client: ClientChannel, message: UserList | UserChange) -> None:
        """List the users, or make a change.

        Raises ``Refused`` if the request cannot be carried out.
        """
        request = message.request
        tables = self._tables
        if is_for_backup(message):
            handle_backup_request(tables, client, message, secret_id_of(self.secret))
            return
        if isinstance(message, UserList):
            response = UserAnswer(request, self._described(tables.users.users()))
            response.is_unconfirmed = self._confirmation.is_blank
            client.send(encode(response))
            return
        tables.check_writable()
        changed = self._changed(message)
        key, ca = "", b""
        if issues_key(message):
            serial = changed[0].last
            [salt] = changed[0].salts_of(serial)
            key, ca = key_of(self.secret, message.name, serial, salt), self.ca
        is_revocation = self._is_revocation(message)
        tables.learn([], changed)
        respond = partial(self._response, request, changed[0], key, ca)
        if is_revocation:
            tables.changes.replicate_revocation(client, request, changed, respond)
        else:
            tables.changes.replicate(client, request, [], changed, respond)

    def _is_revocation(self, change: UserChange) -> bool:
        """Return whether a change takes access away, or may repeat an unconfirmed one that did."""
        if change.what != "set":
            return change.what in ("end", "remove")
        current = {right.tables: right.level for right in self._tables.users.rights(change.name)}
        return any(
            level < AccessLevel.ADMIN and level <= current.get(tables, AccessLevel.NONE)
            for tables, level in change.rights
            if tables not in USER_LIMITS
        )

    def _response(
        self, request: int, changed: AclRegister, key: str, ca: bytes, unreached: list[int]
    ) -> UserAnswer:
        """Return a response with the user's current state, and the access key just created."""
        records = self._described([changed.user])
        # Concurrent requests might have created newer access keys for this user. The response must
        # nevertheless report the key from this request as the user's latest key.
        if key and records and records[0].last > changed.last:
            if records[0].first > changed.last:
                key = ""  # Return no access key, because the new key has already been revoked.
            else:
                records[0] = msgspec.structs.replace(records[0], last=changed.last, salts=())
        return UserAnswer(request, records, unreached, key, ca)

    def _described(self, names: list[str]) -> list[AclRegister]:
        """Return the record of each user, followed by the records of that user's rights."""
        registry = self._tables.users
        users = [user for name in names if (user := registry.user(name)) is not None]
        records: list[AclRegister] = []
        for user in users:
            records += [user, *registry.rights(user.user)]
            if work := registry.limit(user.user, WORK):
                records.append(AclRegister(user.user, WORK, user.base, last=work))
        return records

    def _changed(self, change: UserChange) -> list[AclRegister]:
        """Return the records that a change creates.

        If the user's own record is included, it is first.

        Raises ``Refused`` if the change is not possible.
        """
        registry = self._tables.users
        known = registry.known(change.name)
        user = registry.user(change.name)
        if change.what == "add":
            if user is not None:
                rights = rights_text(registry.rights(change.name))
                raise BadRequest(f"user {change.name!r} already exists (allowed: {rights})")
            if registry.user_count >= USERS_MAX:
                raise BadRequest(f"the cluster has reached its limit of {USERS_MAX} users")
            serial = 1 if known is None else known.base
            keyless = AclRegister(change.name, "", serial, serial, serial - 1)
            user = with_new_key(keyless, self._tables.new_salt())
            return self._checked([user, *self._rights(user, change)])
        if change.what == "remove" and user is None and known is not None:
            return [known]  # Repeating a removal tells the client whether it is now confirmed.
        if user is None:
            outcome = f"this node cannot tell whether the user {change.name} exists"
            raise self._tables.voters.doubt(outcome) or BadRequest(
                f"there is no user {change.name!r}; create it with kvorum user add"
            )
        if change.what == "set":
            return self._checked(self._rights(user, change))
        if change.what == "key":
            if user.last - user.first + 1 >= KEYS_MAX:
                text = (
                    f"user {change.name} already has {KEYS_MAX} access keys; revoke the "
                    "oldest first: "
                )
                raise BadRequest(f"{text}kvorum user key {change.name} --end {user.first}")
            return [with_new_key(user, self._tables.new_salt())]
        if change.what == "end":
            if not user.base <= change.serial < user.last:
                raise BadRequest(
                    f"only an older key of user {change.name} can be revoked, and its newest "
                    f"key is {user.last}. To replace the newest key, first run kvorum user "
                    f"key {change.name} --new"
                )
            return [merge_registers(user, msgspec.structs.replace(user, first=change.serial + 1))]
        if change.what == "remove":
            return [removal_of(user)]
        raise BadRequest(
            f"unknown user operation {change.what!r}; use the same kvorum version as the nodes"
        )

    def _rights(self, user: AclRegister, change: UserChange) -> list[AclRegister]:
        registry = self._tables.users
        rights: list[AclRegister] = []
        for tables, level in change.rights:
            last = 0
            if tables in LIMITS:
                last, level = level, min(level, AccessLevel.READ)
            elif tables == WORK:
                tables, last, level = WORK_REGISTER, level, AccessLevel.NONE
            elif tables == WORK_REGISTER:
                raise BadRequest(f"the name {tables} is reserved, so no right can refer to it")
            if not 0 <= level <= AccessLevel.ADMIN:
                raise BadRequest(f"{level} is not a valid access level")
            version = self._tables.next_version(registry.right(change.name, tables))
            rights.append(
                AclRegister(change.name, tables, user.base, 0, last, AccessLevel(level), version)
            )
        return rights

    def _checked(self, changed: list[AclRegister]) -> list[AclRegister]:
        for register in changed:
            if problem := register_error(register):
                raise problem
        if not changed:
            raise BadRequest("no rights were specified")
        return changed
