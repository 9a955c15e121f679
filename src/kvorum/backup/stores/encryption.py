"""Encrypts the files of another store with AES-256-GCM.

    file   "KVE1" | 8 bytes key id | 32 bytes random salt | chunk ...
    chunk  up to 64 KiB of ciphertext | 16 bytes tag

Each file has its own key, which is derived from the backup key and the salt. Chunks can be
decrypted separately, so that a range can be read. Only the last chunk is shorter than 64 KiB, and
it may be empty. A chunk's nonce consists of its number and a flag for the last chunk, and its
associated data is the header and the file's name. A file that was changed, truncated or renamed
therefore fails to decrypt.

The values are defined as follows:

- Backup key: 32 bytes, which the key file holds as 64 hexadecimal digits.
- Key id: 8 bytes of HKDF-SHA256 of the backup key, with no salt and the info
  ``kvorum backup key id``.
- File key: 32 bytes of HKDF-SHA256 of the backup key, with the file's random salt and the info
  ``kvorum backup file``.
- Nonce: The chunk's number, from 0, in 11 big-endian bytes, followed by the byte 1 for the last
  chunk and 0 for the others.
- Associated data: The first 44 bytes of the file, followed by its name within the location, such as
  ``pieces/TIME-000001``.
"""

from secrets import token_bytes
from typing import Final

from kvorum.backup.stores.key import KEY_ID_BYTES, BackupKey
from kvorum.backup.stores.store import BackupDamaged, Store, StoredFile
from kvorum.base.overrides import override

MAGIC: Final = b"KVE1"
SALT_BYTES: Final = 32
HEADER_BYTES: Final = len(MAGIC) + KEY_ID_BYTES + SALT_BYTES
CHUNK_BYTES: Final = 64 << 10
TAG_BYTES: Final = 16
STORED_CHUNK_BYTES: Final = CHUNK_BYTES + TAG_BYTES


def key_id_of(store: Store, name: str) -> bytes | None:
    """Return the id of the key that encrypted a file, or None if the file is not encrypted."""
    start = store.read(name, 0, len(MAGIC) + KEY_ID_BYTES)
    return start.removeprefix(MAGIC) if start.startswith(MAGIC) else None


class EncryptedStore(Store):
    """Encrypts the contents of files. Their names and sizes stay visible."""

    def __init__(self, inner: Store, key: BackupKey) -> None:
        self.inner = inner
        self.key = key
        self.locks = inner.locks
        self.parallel_requests = inner.parallel_requests

    @override
    def prepare(self) -> None:
        self.inner.prepare()

    @override
    def create(self, name: str, data: bytes) -> None:
        try:
            self.inner.create(name, self._encrypt(name, data))
        except FileExistsError:
            # The inner store cannot recognize a repeated call, because each call has its own salt.
            if self.read(name) != data:
                raise

    @override
    def replace(self, name: str, data: bytes) -> None:
        self.inner.replace(name, self._encrypt(name, data))

    def _encrypt(self, name: str, data: bytes) -> bytes:
        salt = token_bytes(SALT_BYTES)
        header = MAGIC + self.key.id + salt
        cipher, associated = self.key.cipher(salt), header + name.encode()
        parts = [header]
        for number in range(len(data) // CHUNK_BYTES + 1):
            chunk = data[number * CHUNK_BYTES : (number + 1) * CHUNK_BYTES]
            nonce = _nonce(number, is_last=len(chunk) < CHUNK_BYTES)
            parts.append(cipher.encrypt(nonce, chunk, associated))
        return b"".join(parts)

    @override
    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        first, skipped = divmod(offset, CHUNK_BYTES)
        wanted = None
        if length is not None:
            wanted = -(-(skipped + length) // CHUNK_BYTES) * STORED_CHUNK_BYTES
        if first:
            header = self.inner.read(name, 0, HEADER_BYTES)
            body = self.inner.read(name, HEADER_BYTES + first * STORED_CHUNK_BYTES, wanted)
            if not body and (size := self.size(name)) < first * CHUNK_BYTES:
                # The range is beyond the end. Authenticate the end, to rule out a truncated file.
                return self.read(name, size)
        else:
            body = self.inner.read(name, 0, None if wanted is None else HEADER_BYTES + wanted)
            header, body = body[:HEADER_BYTES], body[HEADER_BYTES:]
        data = self._decrypt(name, header, body, first, has_end=len(body) != wanted)
        return data[skipped:][:length]

    def _decrypt(self, name: str, header: bytes, body: bytes, first: int, has_end: bool) -> bytes:
        """Decrypt consecutive chunks. With ``has_end``, they must include the file's last one."""
        from cryptography.exceptions import InvalidTag  # It belongs to an optional extra.

        cipher, associated = self.key.cipher(header[-SALT_BYTES:]), header + name.encode()
        parts = []
        for index in range(len(body) // STORED_CHUNK_BYTES + has_end):
            chunk = body[index * STORED_CHUNK_BYTES : (index + 1) * STORED_CHUNK_BYTES]
            nonce = _nonce(first + index, is_last=len(chunk) < STORED_CHUNK_BYTES)
            try:
                parts.append(cipher.decrypt(nonce, chunk, associated))
            except InvalidTag:
                raise BackupDamaged(
                    f"{self.describe(name)}: cannot be decrypted, because the file is damaged, "
                    "was renamed, or was not encrypted with this key"
                ) from None
        return b"".join(parts)

    @override
    def size(self, name: str) -> int:
        return _plaintext_size(self.inner.size(name))

    @override
    def list(self, folder: str = "", after: str = "", until: str = "") -> list[StoredFile]:
        files = self.inner.list(folder, after, until)
        return [StoredFile(name, _plaintext_size(size)) for name, size in files]

    @override
    def delete(self, name: str) -> None:
        self.inner.delete(name)

    @override
    def sync(self) -> None:
        self.inner.sync()

    @override
    def describe(self, name: str = "") -> str:
        return self.inner.describe(name)


def _nonce(number: int, is_last: bool) -> bytes:
    return number.to_bytes(11, "big") + bytes([is_last])


def _plaintext_size(stored_size: int) -> int:
    chunks, rest = divmod(max(stored_size - HEADER_BYTES, 0), STORED_CHUNK_BYTES)
    return chunks * CHUNK_BYTES + max(rest - TAG_BYTES, 0)
