"""The files that say which cluster and which key a backup location belongs to.

``kvorum-backup.json`` names the cluster. In an encrypted location, it has the word ``encrypted``
instead. The real marker is then in ``kvorum-backup.encrypted``, whose header identifies the key.
"""

from contextlib import suppress
from typing import BinaryIO, Final

import msgspec

from kvorum.backup.formats.manifest import readable_manifests
from kvorum.backup.stores.encryption import EncryptedStore, key_id_of
from kvorum.backup.stores.files import ENCRYPTED_MARKER, MARKER
from kvorum.backup.stores.location import BackupPath, own_files, store_of
from kvorum.backup.stores.store import BackupDamaged
from kvorum.base.operating_system import sync_file
from kvorum.errors import SettingsInvalid

FORMAT: Final = 1
FORMAT_ENCRYPTED: Final = 3


class Marker(msgspec.Struct):
    """The contents of ``kvorum-backup.json``."""

    format: int
    cluster: str  # The cluster id in hexadecimal.

    def pack(self) -> bytes:
        return msgspec.json.encode(self) + b"\n"


PLACEHOLDER: Final = Marker(FORMAT_ENCRYPTED, "encrypted").pack()


def check_key(location: BackupPath) -> None:
    """Raise ``SettingsInvalid`` unless a location is new, or was opened with the key it needs."""
    store = store_of(location)
    plain, given = (
        (store.inner, store.key.id) if isinstance(store, EncryptedStore) else (store, b"")
    )
    names = {file.name for file in plain.list()}
    if not names:
        return
    samples = [ENCRYPTED_MARKER] if ENCRYPTED_MARKER in names else []
    # The newest manifest decides if the marker is missing or damaged.
    samples += [path.name for path in own_files(location, ".json")[-1:]]
    found = []
    for name in samples:
        # An unreadable file is reported when a command needs it.
        with suppress(PermissionError, FileNotFoundError):
            found.append(key_id_of(plain, name))
    needed = [key_id for key_id in found if key_id]
    if needed and given not in needed:
        problem = f"but --key-file has the key {given.hex()}" if given else "which was not given"
        raise SettingsInvalid(
            f"{location}: these backups are encrypted with the key {needed[0].hex()}, {problem}. "
            "Pass the file with their key as --key-file"
        )
    if given and not needed and ENCRYPTED_MARKER not in names:
        is_plain = plain.read(MARKER) != PLACEHOLDER if MARKER in names else bool(samples)
        if is_plain:
            raise SettingsInvalid(
                f"{location}: these backups are not encrypted. Omit --key-file, or specify a new "
                "location for encrypted backups"
            )


def mark_store(location: BackupPath, cluster: str) -> None:
    """Assign a bucket or an encrypted folder to a cluster, unless it belongs to another one."""
    store = store_of(location)
    name = MARKER
    if isinstance(store, EncryptedStore):
        name = ENCRYPTED_MARKER
        if not (location / MARKER).is_file():
            with suppress(FileExistsError):
                store.inner.create(MARKER, PLACEHOLDER)
            check_key(location)  # Another writer may have been first.
    if not (location / name).is_file():
        _check_cluster(location / name, b"", cluster)
        with suppress(FileExistsError):
            store.create(name, Marker(FORMAT, cluster).pack())
    try:
        _check_cluster(location / name, store.read(name), cluster)
    except BackupDamaged as error:
        raise SettingsInvalid(f"{error}. Remove this file; the next backup rewrites it") from None


def mark_folder(folder: BackupPath, locked: BinaryIO, cluster: str) -> None:
    """Assign an unencrypted folder to a cluster, unless it belongs to another one.

    ``locked`` is the open marker. Some file systems deny any other access to a locked file.
    """
    locked.seek(0)
    contents = locked.read()
    _check_cluster(folder / MARKER, contents, cluster)
    if not contents:
        locked.write(Marker(FORMAT, cluster).pack())
        locked.flush()
        sync_file(locked.fileno())


def _check_cluster(marker: BackupPath, contents: bytes, cluster: str) -> None:
    location = marker.parent
    if contents == PLACEHOLDER:
        raise SettingsInvalid(f"{location}: this location is encrypted; pass its key as --key-file")
    if contents:
        try:
            owner = msgspec.json.decode(contents, type=Marker).cluster
        except msgspec.DecodeError as error:
            raise SettingsInvalid(
                f"{marker}: {error}. Remove this file; the next backup rewrites it"
            ) from None
    else:
        manifests = readable_manifests(reversed(own_files(location, ".json")))
        owner = next((manifest.cluster for _, manifest in manifests), cluster)
    if owner != cluster:
        raise SettingsInvalid(
            f"{location}: this folder has backups of another cluster, {owner}; specify a new folder"
        )
