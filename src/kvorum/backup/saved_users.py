"""Saves and restores users, with their rights, limits and revoked keys.

A backup stores the nodes' replicated user records (``model/users.py``), including those of removed
users. It contains no keys: a key is derived from the secret in ``cluster.pem``, a serial number and
a salt, and the records only say which of those are valid.

A backup cannot know which keys were revoked after it was made, so a restore gives each user a new
key. If the operator chooses to keep the keys, the records are merged into the cluster as they are.
That merge never revalidates a key that either side has revoked.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple

from msgspec.structs import replace

from kvorum.backup.continuous.periods import time_of
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.formats.manifest import SavedUsers, readable_manifests
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.stores.location import BackupPath, own_files
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.sync_client import Client
from kvorum.client.user_types import UserChanged
from kvorum.errors import TRANSIENT_ERRORS, KvorumError, OutcomeUnknown
from kvorum.model.rate_limits import LIMITS, table_of
from kvorum.model.users import (
    SALT_BYTES,
    AccessLevel,
    AclRegister,
    UserRegistry,
    removal_of,
    salt_from,
    with_new_key,
)
from kvorum.wire.messages.user_admin import UserAnswer, UserChange, UserList

RESPONSE_TIMEOUT_US: Final = 3_000_000
REGISTERS_PER_REQUEST: Final = 1_000
NEW_KEY: Final = "`kvorum user key NAME --new`"


class Keys(Enum):
    """The access keys that restored users get."""

    NEW = auto()
    UNDISCLOSED = auto()  # New keys, which the restore does not return.
    SAVED = auto()  # The keys that were valid in the backup.


class RestoredUsers(NamedTuple):
    """The names of the restored users, warnings for the operator, and the new access keys."""

    names: list[str]
    warnings: list[str]
    issued: Sequence[UserChanged] = ()


def read_users(client: Client, members: Sequence[int]) -> SavedUsers:
    """Read the users from several members, and merge the results.

    A single member is not enough, because it may have missed the revocation of a key.
    """
    targets = members or [member.id for member in client.topology.members]
    requests = [
        ControlRequest(UserList(0, everything=True), UserAnswer, target=member)
        for member in targets
    ]
    for request in requests:
        request.timeout = RESPONSE_TIMEOUT_US
    results: list[UserAnswer | KvorumError] = client.runtime.run_many([*requests], True)
    errors = [result for result in results if isinstance(result, KvorumError)]
    responses = [result for result in results if isinstance(result, UserAnswer)]
    for error in errors:
        if not isinstance(error, TRANSIENT_ERRORS):
            raise error
    if not responses:
        raise errors[0]
    registry = UserRegistry()
    for response in responses:
        for register in response.users:
            # Skip the rate limits of tables, which are saved with the table settings.
            if not table_of(register.user):
                registry.merge(register)
    return SavedUsers(
        registry.all(),
        has_removed=True,
        secret_id=max(response.secret_id for response in responses),
    )


def restore_users(client: Client, backup: BackupState, keys: Keys = Keys.NEW) -> RestoredUsers:
    """Merge the users of a backup into the cluster. Its own users keep their access keys."""
    history = _saved_since(backup)
    source, saved = history[0] if history else (backup.path, None)
    registry = _with_later_revocations([users for _, users in history])
    reduced = _withdraw_rights(registry, [users for _, users in history])
    current = client.runtime.run(ControlRequest(UserList(0, everything=True), UserAnswer))
    plan = _Plan(registry, current, keys is Keys.SAVED)
    unreached: tuple[int, ...] = ()
    remaining = iter(plan.registers)
    while batch := list(islice(remaining, REGISTERS_PER_REQUEST)):
        response = client.runtime.run(
            ControlRequest(UserChange(0, "", "restore", registers=batch), UserAnswer)
        )
        unreached += tuple(response.unreached)
    discloses = bool(current.secret_id) and keys is Keys.NEW
    issued = [_replace_key(client, user) for user in plan.renewed] if discloses else []
    warnings = _warnings(saved, plan, current.secret_id, keys)
    if reduced:
        warnings.append(
            "rights that were withdrawn after this backup have not been restored for these "
            f"users: {', '.join(reduced)}. `kvorum user list` shows their rights"
        )
    if source != backup.path:
        warnings.insert(
            0,
            f"this backup contains no users, so they come from {source.name}, another backup "
            "in the same folder",
        )
    if unreached_names := [
        member.name for member in client.topology.members if member.id in unreached
    ]:
        warnings.append(
            f"{', '.join(unreached_names)} will receive the restored users when reachable again"
        )
    return RestoredUsers(plan.names, warnings, issued)


class _Plan:
    """The records that restore the ``saved`` users into a cluster with the ``current`` ones."""

    def __init__(self, saved: UserRegistry, current: UserAnswer, keeps_keys: bool) -> None:
        self._keeps_keys = keeps_keys
        self._cluster = UserRegistry()
        for register in current.users:
            self._cluster.merge(register)
        self.renewed: list[AclRegister] = []  # The users that get a new key.
        self.kept: list[str] = []  # The users that get their saved keys.
        self.existing: list[str] = []  # The users that keep only their keys in the cluster.
        self.registers: list[AclRegister] = []
        bases: dict[str, tuple[int, int]] = {}  # The saved and the new ``base`` of each user.
        for register in saved.all():  # A user's own register comes before its rights and limits.
            if register.tables:
                old, new = bases.get(register.user, (0, 0))
                # A right of an earlier user with this name is left out. Its ``base`` can equal that
                # of the user in this cluster, who would then get the right.
                if register.base == old:
                    self.registers.append(replace(register, base=new))
            elif saved.user(register.user) is None:
                self.registers.append(register)
            elif (user := self._restored(register)) is not None:
                bases[user.user] = register.base, user.base
                self.registers.append(user)
        self.names = list(bases)

    def _restored(self, saved: AclRegister) -> AclRegister | None:
        """Return a user's new register, or None if the cluster has removed the user."""
        known, present = self._cluster.known(saved.user), self._cluster.user(saved.user)
        is_superseded = known is not None and known.base > saved.base
        if is_superseded and present is None:
            return None
        if self._keeps_keys and not is_superseded:
            self.kept.append(saved.user)
            return saved if present is None else _with_keys_of(saved, present)
        if present is not None:
            self.existing.append(saved.user)
            return present
        salt = salt_from(os.urandom(SALT_BYTES))
        self.renewed.append(with_new_key(removal_of(saved), salt))
        return self.renewed[-1]


def _with_keys_of(saved: AclRegister, present: AclRegister) -> AclRegister:
    """Return a register whose merge with ``present`` does not displace a key without a salt."""
    if saved.base != present.base or not (saved.salts or present.salts):
        return saved
    salts = {
        (serial, salt)
        for serial in range(saved.first, saved.last + 1)
        for salt in saved.salts_of(serial) + present.salts_of(serial)
    }
    return replace(saved, salts=tuple(sorted(salts)))


def _replace_key(client: Client, user: AclRegister) -> UserChanged:
    """Have a node issue a key in place of the user's first one, which only nodes can derive."""
    issued = client.change_user(user.user, "key")
    # Nobody has seen the first key, so it does no harm if a failover brings that key back.
    with suppress(OutcomeUnknown):
        client.change_user(user.user, "end", serial=user.last)
    return issued


def _saved_since(backup: BackupState) -> list[tuple[BackupPath, SavedUsers]]:
    """Return the saved users of this backup, of later backups and of the end of the log."""
    paths = [
        path for path in own_files(backup.path.parent, ".json") if path.name > backup.path.name
    ]
    later = [
        (path, manifest)
        for path, manifest in readable_manifests(paths)
        if backup.point is None or manifest.ended >= backup.point.ended
    ]
    saved = [
        (path, manifest.users)
        for path, manifest in [(backup.path, backup.manifest), *later]
        if manifest.users is not None and manifest.cluster == backup.manifest.cluster
    ]
    timeline = Timeline(backup.path.parent)
    is_later = timeline.spans and time_of(timeline.spans[-1].end_us) >= backup.manifest.ended
    if saved and is_later and (catalog := timeline.latest_catalog()) is not None:
        saved.append((backup.path, catalog.users))
    return saved


def _with_later_revocations(history: list[SavedUsers]) -> UserRegistry:
    """Return the users to restore, leaving out access keys that were revoked after the backup.

    ``history`` has the users of the restored backup, followed by those of all later backups. If a
    user's key was rotated after the backup, the user gets the newer key. A user who was removed or
    first added after the backup is restored as a removed user.
    """
    registry = UserRegistry()
    for register in history[0].registers if history else ():
        registry.merge(register)
    later = UserRegistry()
    for saved in history[1:]:
        for register in saved.registers:
            if not register.tables:
                later.merge(register)
    for register in later.all():
        user = registry.user(register.user)
        is_same_user = user is not None and user.base == register.base
        is_removed = later.user(register.user) is None
        registry.merge(register if is_same_user or is_removed else removal_of(register))
    return registry


def _withdraw_rights(registry: UserRegistry, history: list[SavedUsers]) -> list[str]:
    """Leave users only the access that they still had at the end of ``history``.

    Patterns are compared by what they cover. A user whose right to ``orders*`` was replaced by one
    to ``orders`` thus keeps access to that table. Returns the users who have lost access.
    """
    latest = UserRegistry()
    for saved in history:
        for register in saved.registers:
            latest.merge(register)
    reduced = []
    for name in registry.users():
        saved_levels = _levels(registry, name)
        kept = {
            tables: min(level, latest.level(name, tables)) for tables, level in saved_levels.items()
        }
        if kept == saved_levels:
            continue
        reduced.append(name)
        for tables, level in _levels(latest, name).items():
            common = min(level, registry.level(name, tables))
            kept[tables] = max(common, kept.get(tables, common))
        for tables, level in kept.items():
            if level != saved_levels.get(tables, AccessLevel.NONE):
                right = latest.right(name, tables)
                assert right is not None
                # The version replaces the saved one, but not a later change in the target cluster.
                clock, member = (registry.right(name, tables) or AclRegister(name)).version
                registry.merge(replace(right, level=level, version=(clock + 1, member)))
    return reduced


def _levels(registry: UserRegistry, name: str) -> dict[str, AccessLevel]:
    """Return the level of each of a user's rights, by its table name or pattern."""
    rights = registry.rights(name)
    return {right.tables: right.level for right in rights if right.tables not in LIMITS}


def _warnings(saved: SavedUsers | None, plan: _Plan, secret_id: str, keys: Keys) -> list[str]:
    """Return warnings about the restored users. ``secret_id`` is empty in a cluster without TLS."""
    if saved is None:
        return [
            "this backup contains no users, because an earlier release made it. If the old "
            "cluster had users, add them again"
        ]
    warnings = []
    if plan.names and not secret_id:
        advice = f". Then issue their access keys with {NEW_KEY}" if plan.renewed else ""
        warnings.append(
            "this cluster runs without TLS, so everybody can read and write everything. The "
            "restored users and rights take effect when the nodes are started with "
            f"--secure{advice}"
        )
    elif plan.kept and saved.secret_id not in ("", secret_id):
        warnings.append(
            "this cluster has a different cluster.pem, so the users' old access keys do not "
            f"work. Issue new ones with {NEW_KEY}"
        )
    elif plan.kept:
        warnings.append(
            "if you revoked a user's access key or right after the newest backup in this folder "
            "was made, revoke it again. `kvorum user list` shows the valid keys and rights"
        )
    if plan.renewed and secret_id and keys is Keys.UNDISCLOSED:
        warnings.append(
            "the users have new access keys, which are not shown, because a pod's output is "
            "logged. The Helm chart puts those of its users into their Secrets. For any other "
            f"user, run {NEW_KEY}"
        )
    if plan.existing:
        warnings.append(
            "these users already existed, and keep the access keys that they have in this "
            f"cluster: {', '.join(plan.existing)}. To get a connection URL, run {NEW_KEY}"
        )
    return warnings
