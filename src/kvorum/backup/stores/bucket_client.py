"""Sends requests to a bucket through obstore, and retries those that fail temporarily."""

import errno
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from itertools import chain
from typing import Final, NamedTuple, TypeVar

import obstore.store
from obstore.exceptions import BaseError

from kvorum.backup.stores.bucket_errors import BucketRefused, ChecksumRequired, convert, summary
from kvorum.backup.stores.providers import BucketUrl, Provider, find_provider
from kvorum.backup.stores.store import BucketDenied, BucketUnavailable
from kvorum.base.retry import Retry
from kvorum.errors import CommandFailed, SettingsInvalid

REQUEST_TIMEOUT_SECONDS: Final = 60.0  # This includes the upload of one piece of a data file.
# A request is repeated for this long after its first failure.
RETRY_SECONDS: Final = 20.0
RECONNECTS_MAX: Final = 2  # One request may need both new credentials and a checksum.
# obstore raises NotImplementedError for an operation that a store does not support.
OBSTORE_ERRORS: Final = (BaseError, OSError, NotImplementedError, ValueError)

T = TypeVar("T")


class BucketObject(NamedTuple):
    """One entry of a listing."""

    name: str
    size: int
    modified: datetime  # By the server's clock.


class BucketClient:
    """The objects under one prefix. The methods behave like those of ``Store``."""

    def __init__(self, url: BucketUrl) -> None:
        """Raises ``SettingsInvalid`` if the credentials or other settings are unusable."""
        self.url = url
        self._mutex = threading.Lock()
        # Checksums are sent only to a server that asks for them, because some servers reject them.
        self._sends_checksums = False
        self._provider = find_provider(url)
        self._store = self._connect(self._provider)

    def _connect(self, provider: Provider) -> obstore.store.S3Store:
        url = self.url
        options: dict[str, object] = {
            "allow_http": provider.endpoint.startswith("http://"),
            "timeout": timedelta(seconds=REQUEST_TIMEOUT_SECONDS),
        }
        if provider.authorities:
            options["root_certificate"] = provider.authorities
        try:
            store: obstore.store.S3Store = getattr(obstore.store, provider.store_class)(
                url.bucket,
                prefix=url.prefix or None,
                config={name: value for name, value in provider.config.items() if value},
                client_options=options,
                credential_provider=provider.credentials,
                # obstore retries only briefly, so that one failed page does not restart a listing.
                # It cannot be interrupted, and never repeats a conditional write that timed out.
                retry_config={"max_retries": 2, "retry_timeout": timedelta(seconds=2)},
            )
        except OBSTORE_ERRORS as error:
            raise SettingsInvalid(
                f"{url.of()}: {summary(error, provider)}. Check {provider.variables}"
            ) from None
        return store

    def _reconnect(self, used: Provider, failure: OSError) -> bool:
        """Read the settings again after a refusal, and return whether they differ from ``used``."""
        with self._mutex:
            self._sends_checksums |= isinstance(failure, ChecksumRequired)
            if self._provider is used:  # Otherwise another thread has just read them.
                try:
                    provider = find_provider(self.url)
                    if self._sends_checksums and self.url.scheme == "s3":
                        provider.config["checksum_algorithm"] = "sha256"
                    self._store, self._provider = self._connect(provider), provider
                except (SettingsInvalid, CommandFailed) as error:
                    # A file may be in the middle of being rewritten, so this is not permanent.
                    failure.strerror = f"{failure.strerror}. Reloading the settings failed: {error}"
            return self._provider != used

    def _send(self, name: str, request: Callable[[], T]) -> T:
        retry = Retry(None, RETRY_SECONDS)
        reconnects_left = RECONNECTS_MAX
        while True:
            provider = self._provider
            try:
                return request()
            except OBSTORE_ERRORS as error:
                failure = convert(error, self.url.of(name), provider)
            # The response to a HEAD request has no body, so an expired token is a bare refusal.
            is_refusal = isinstance(failure, BucketDenied) or failure.errno == errno.EINVAL
            if is_refusal and reconnects_left and self._reconnect(provider, failure):
                reconnects_left -= 1
                continue
            if not isinstance(failure, BucketUnavailable) or not retry.pause():
                raise failure

    def create(self, name: str, data: bytes) -> None:
        try:
            self._send(name, lambda: self._store.put(name, data, mode="create"))
        except FileExistsError:
            # An earlier attempt may have succeeded although its response was lost.
            try:
                stored = self.read(name, 0, len(data) + 1)
            except FileNotFoundError:
                problem = "another upload of this file was still in progress; try again"
                raise BucketUnavailable(errno.EIO, problem, self.url.of(name)) from None
            if stored != data:
                raise

    def replace(self, name: str, data: bytes) -> None:
        self._send(name, lambda: self._store.put(name, data, use_multipart=False))

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        if length is None:
            if not offset:
                return self._send(name, lambda: bytes(self._store.get(name).bytes()))
            length = self.size(name) - offset
        if length <= 0:
            return b""
        try:
            return bytes(
                self._send(name, lambda: self._store.get_range(name, start=offset, length=length))
            )
        except BucketRefused as error:
            if error.errno != errno.ERANGE:
                raise
            return b""

    def size(self, name: str) -> int:
        return self._send(name, lambda: self._store.head(name))["size"]

    def objects(self, folder: str, after: str = "", until: str = "") -> list[BucketObject]:
        """Return the objects directly in a folder, sorted by name."""

        def read_pages() -> list[BucketObject]:
            # The log can have a million files, and only the recursive listing is streamed.
            store = self._store
            pages = (
                store.list(folder, offset=f"{folder}/{after}" if after else None, chunk_size=1_000)
                if folder
                else [store.list_with_delimiter()["objects"]]
            )
            objects = []
            for each in chain.from_iterable(pages):
                parent, _, name = each["path"].rpartition("/")
                if parent == folder and name > after:
                    objects.append(BucketObject(name, each["size"], each["last_modified"]))
                    if until and name >= until:
                        break
            return objects

        return sorted(self._send(folder, read_pages))

    def subfolders(self) -> list[str]:
        return [*self._send("", lambda: self._store.list_with_delimiter())["common_prefixes"]]

    def delete(self, name: str) -> None:
        try:
            with suppress(FileNotFoundError):
                self._send(name, lambda: self._store.delete(name))
        except (BucketDenied, FileExistsError) as error:
            error.strerror = (
                f"cannot be deleted: {error.strerror}. Backups need to delete objects, so an "
                "immutable bucket must protect object versions instead of refusing deletions"
            )
            raise
