"""A store in a bucket. This module needs the extra ``[bucket]``."""

from secrets import token_hex
from typing import Final

from kvorum.backup.stores.bucket_client import BucketClient
from kvorum.backup.stores.bucket_errors import BucketRefused
from kvorum.backup.stores.files import LEASES, check_contents
from kvorum.backup.stores.leases import BucketLocks
from kvorum.backup.stores.providers import BucketUrl
from kvorum.backup.stores.store import Store, StoredFile
from kvorum.base.overrides import override
from kvorum.errors import SettingsInvalid

PARALLEL_REQUESTS: Final = 64


class BucketStore(Store):
    """Raises ``InUse`` instead of changing a file if another process has taken over its lock."""

    def __init__(self, url: BucketUrl) -> None:
        """Raises ``SettingsInvalid`` if the credentials or other settings are unusable."""
        self._client = BucketClient(url)
        self.locks = self._leases = BucketLocks(self._client)
        self.parallel_requests = PARALLEL_REQUESTS
        self._is_prepared = False

    @override
    def prepare(self) -> None:
        if self._is_prepared:
            return
        check_contents(
            self.describe(), [each.name for each in self.list()] + self._client.subfolders()
        )
        if not self._has_conditional_writes():
            raise SettingsInvalid(
                f"{self.describe()}: this server does not support conditional writes "
                "(If-None-Match), so two backups could overwrite each other's files. Upgrade the "
                "server, or back up to a folder and copy the folder to the bucket"
            )
        self._is_prepared = True

    def _has_conditional_writes(self) -> bool:
        """Try a conditional write, because some servers ignore the condition or reject it."""
        name = f"{LEASES}/probe_{token_hex(8)}_0"
        self._client.replace(name, b"first")
        try:
            self._client.create(name, b"second")
        except FileExistsError:
            return True
        except BucketRefused:
            return False
        finally:
            self._client.delete(name)
        return False

    @override
    def create(self, name: str, data: bytes) -> None:
        self._leases.require_held()
        self._client.create(name, data)

    @override
    def replace(self, name: str, data: bytes) -> None:
        self._leases.require_held()
        self._client.replace(name, data)

    @override
    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        return self._client.read(name, offset, length)

    @override
    def size(self, name: str) -> int:
        return self._client.size(name)

    @override
    def list(self, folder: str = "", after: str = "", until: str = "") -> list[StoredFile]:
        objects = self._client.objects(folder, after, until)
        return [StoredFile(each.name, each.size) for each in objects]

    @override
    def delete(self, name: str) -> None:
        self._leases.require_held_for_deletion()
        self._client.delete(name)

    @override
    def sync(self) -> None:
        """Do nothing, because a deletion is durable once the server has acknowledged it."""

    @override
    def describe(self, name: str = "") -> str:
        return self._client.url.of(name)
