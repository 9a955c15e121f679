"""The key that encrypts backups. Its file contains 64 hexadecimal digits."""

import os
import re
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Final

from kvorum.backup.stores.files import open_private, sync_folder
from kvorum.base.operating_system import sync_file
from kvorum.errors import SettingsInvalid

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES: Final = 32
KEY_ID_BYTES: Final = 8
KEY_TEXT: Final = re.compile(rb"[0-9a-fA-F]{64}")
FILE_BYTES_MAX: Final = 1_024


class BackupKey:
    """Derives the key of each file. ``cryptography`` is imported late, because it is optional."""

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        try:
            # Identifies the key in files and messages without revealing it.
            self.id = self._derive(b"kvorum backup key id", None, KEY_ID_BYTES)
        except ImportError:
            raise SettingsInvalid(
                "encrypted backups need the package cryptography. Install kvorum with the extra "
                "[secure], or run: pip install cryptography"
            ) from None

    def cipher(self, salt: bytes) -> "AESGCM":
        """Return the cipher for the file that has this salt."""
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        return AESGCM(self._derive(b"kvorum backup file", salt, KEY_BYTES))

    def _derive(self, purpose: bytes, salt: bytes | None, length: int) -> bytes:
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        return HKDF(SHA256(), length, salt, purpose).derive(self._secret)


def read_key(path: Path) -> BackupKey:
    """Read a key file. Raises ``SettingsInvalid``."""
    try:
        with path.open("rb") as file:
            text = file.read(FILE_BYTES_MAX).strip()
    except OSError as error:
        if KEY_TEXT.search(os.fsencode(path.name)):
            raise SettingsInvalid("--key-file takes the name of a file, not the key") from None
        raise SettingsInvalid(f"--key-file {path}: {error.strerror}") from None
    if not KEY_TEXT.fullmatch(text):
        raise SettingsInvalid(
            f"--key-file {path}: this is not a backup key, which consists of 64 hexadecimal "
            "digits. `kvorum backup keygen FILE` creates one"
        )
    return BackupKey(bytes.fromhex(text.decode()))


def create_key(path: Path) -> BackupKey:
    """Write a random key to a new file that only its owner may read. Raises ``OSError``."""
    text = token_hex(KEY_BYTES)
    key = BackupKey(bytes.fromhex(text))
    with open_private(path, "xb") as file:
        file.write(f"{text}\n".encode())
        file.flush()
        sync_file(file.fileno())
    sync_folder(path.parent)
    return key
