"""Opens the backup location that the arguments of a command name, and creates keys for it."""

import re
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Final

from kvorum.backup.formats.marker import check_key
from kvorum.backup.stores.encryption import EncryptedStore
from kvorum.backup.stores.files import BACKUP_NAME, MARKER, describe_error
from kvorum.backup.stores.key import create_key, read_key
from kvorum.backup.stores.location import BackupPath, StorePath, store_of
from kvorum.backup.stores.providers import parse_url
from kvorum.backup.stores.store import BucketDenied, BucketUnavailable
from kvorum.cli.framework.output import out
from kvorum.errors import CommandFailed, SettingsInvalid

# A scheme has at least two characters, unlike a Windows drive. One slash is enough, because
# programs that treat a URL as a path remove the second.
URL: Final = re.compile(r"\s*[A-Za-z][A-Za-z0-9+.:-]+:[/\\]")

KeyFile = Annotated[
    Path | None,
    "--key-file FILE",
    "The file with the key of encrypted backups. kvorum backup keygen creates one.",
    {"variable": "KVORUM_BACKUP_KEY_FILE"},
]


def open_location(
    text: str, key_file: Path | None = None, is_written: bool = False, is_service: bool = False
) -> BackupPath:
    """Return the location, or the single backup, that an argument names. Nothing is written.

    ``is_written`` says that the command will add backups. Raises ``SettingsInvalid`` for a wrong
    URL, key or credentials, and ``CommandFailed`` if the location is unavailable. For a service,
    denied access counts as unavailable, so that its supervisor starts it again.
    """
    key = None if key_file is None else read_key(key_file)
    try:
        location, manifest = _open_url(text) if URL.match(text) else _open_path(Path(text))
        if is_written and manifest:
            raise SettingsInvalid(f"{location / manifest}: not a folder")
        if key is not None:
            location = StorePath(EncryptedStore(store_of(location), key))
        check_key(location)
    except OSError as error:
        is_invalid = not isinstance(error, BucketUnavailable) if URL.match(text) else not is_written
        if is_service and isinstance(error, BucketDenied):
            is_invalid = False
        failure = SettingsInvalid if is_invalid else CommandFailed
        raise failure(describe_error(error, text)) from None
    return location / manifest if manifest else location


def _open_path(path: Path) -> tuple[BackupPath, str]:
    """Return the folder, and the name of the manifest if the path names a single backup."""
    if path.suffix == ".json" and path.name != MARKER and path.is_file():
        return path.parent, path.name
    return path, ""


def _open_url(text: str) -> tuple[BackupPath, str]:
    """Return the location, and the name of the manifest if the URL names a single backup."""
    url = parse_url(text)
    for package in ("obstore", "boto3") if url.scheme == "s3" else ("obstore",):
        if find_spec(package) is None:
            raise SettingsInvalid(
                f"{url.of()}: the URL of a bucket needs the package {package}. Install kvorum "
                f"with the extra [bucket], or run: pip install {package}"
            )
    from kvorum.backup.stores.bucket import BucketStore

    prefix, _, name = url.prefix.rpartition("/")
    if name.endswith(".json") and BACKUP_NAME.fullmatch(name.removesuffix(".json")):
        return StorePath(BucketStore(url._replace(prefix=prefix))), name
    return StorePath(BucketStore(url)), ""


def keygen(file: Annotated[Path, "FILE", "The file to create."]) -> None:
    """Create a key file for encrypted backups.

    Pass the file as --key-file to every command that writes or reads these backups. They cannot be
    restored without it, so keep a copy apart from both the cluster and the backups.
    """
    try:
        key = create_key(file)
    except FileExistsError:
        raise SettingsInvalid(
            f"{file}: this file exists, and backups may depend on it. Specify a new file"
        ) from None
    except OSError as error:
        raise SettingsInvalid(describe_error(error, file)) from None
    out.json({"key_file": str(file), "key_id": key.id.hex()})
    out.line(f"created the key {key.id.hex()} in {file}")
    out.note("keep a copy in a safe place: encrypted backups cannot be restored without this file")
