"""Saves and restores users, with their rights, limits and revoked keys.

A backup stores the nodes' replicated user records (``model/users.py``), including those of removed
users. It contains no keys: a key is derived from the secret in ``cluster.pem`` and a serial number,
and the records only say which serial numbers are valid. A restore merges the records into the
cluster. The merge is idempotent, and never revalidates a key that either side has revoked.
"""

from collections.abc import Sequence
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
from kvorum.errors import TRANSIENT_ERRORS, KvorumError
from kvorum.model.rate_limits import LIMITS, table_of
from kvorum.model.users import AccessLevel, AclRegister, UserRegistry, removal_of
from kvorum.wire.messages.users import UserAnswer, UserChange, UserList

RESPONSE_TIMEOUT_US: Final = 3_000_000
REGISTERS_PER_REQUEST: Final = 1_000
ROTATE: Final = "kvorum secure rotate cluster.pem --keys"


class RestoredUsers(NamedTuple):
    """The names of the restored users, and warnings for the operator."""

    names: list[str]
    warnings: list[str]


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


def restore_users(client: Client, backup: BackupState) -> RestoredUsers:
    """Merge the users of a backup into the cluster."""
    history = _saved_since(backup)
    source, saved = history[0] if history else (backup.path, None)
    registry = _with_later_revocations([users for _, users in history])
    reduced = _withdraw_rights(registry, [users for _, users in history])
    registers = registry.all()
    current = client.runtime.run(ControlRequest(UserList(0, everything=True), UserAnswer))
    unreached: tuple[int, ...] = ()
    remaining = iter(registers)
    while batch := list(islice(remaining, REGISTERS_PER_REQUEST)):
        response = client.runtime.run(
            ControlRequest(UserChange(0, "", "restore", registers=batch), UserAnswer)
        )
        unreached += tuple(response.unreached)
    warnings = _warnings(saved, registry.users(), current.secret_id)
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
    return RestoredUsers(registry.users(), warnings)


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
    first added after the backup is restored as a removed user. Adding that name again then issues a
    new key, rather than one that was used before.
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


def _warnings(saved: SavedUsers | None, names: list[str], secret_id: str) -> list[str]:
    """Return warnings about the restored users. ``secret_id`` is empty in a cluster without TLS."""
    if saved is None:
        return [
            "this backup contains no users, because an earlier release made it. If the old "
            "cluster had users, add them again. Adding a user again with the old cluster.pem "
            "makes that user's first access key valid, even if it was revoked, because access "
            f"keys are derived from that file. To prevent that, run this first: {ROTATE}"
        ]
    warnings = []
    if names and not secret_id:
        warnings.append(
            "this cluster runs without TLS, so everybody can read and write everything. The "
            "restored users and rights take effect when the nodes are started with --secure"
        )
    elif names and saved.secret_id not in ("", secret_id):
        warnings.append(
            "this cluster has a different cluster.pem, so the users' old access keys do not "
            "work. Issue new ones with `kvorum user key NAME --new`"
        )
    elif names:
        warnings.append(
            "if you revoked a user's access key or right after the newest backup in this folder "
            "was made, revoke it again. `kvorum user list` shows the valid keys and rights"
        )
    if not saved.has_removed:
        warnings.append(
            "this backup does not list removed users, because the nodes ran an earlier release. "
            "If you add a removed user again with the same cluster.pem, that user's old access "
            f"key can become valid again. To prevent that, first run: {ROTATE}"
        )
    return warnings
