"""The locks of a bucket, which are leases: they expire unless their holder renews them.

A lease is an empty object named ``PURPOSE_HOLDER_NUMBER``. A process takes an exclusive lease by
writing its own object and then listing the others. Of two processes, at least one sees the other
and steps back. Ages are differences between the server's timestamps, so the clocks of the
processes need not agree.

A holder renews its lease by writing the next number and then checking that the previous object
still exists. A process that takes over deletes the expired object and then lists again. So either
the old holder notices its loss, or the new one sees the renewal.
"""

import errno
import threading
from contextlib import suppress
from random import uniform
from secrets import token_hex
from time import monotonic, sleep, time
from typing import Final

from kvorum.backup.stores.bucket_client import BucketClient
from kvorum.backup.stores.files import LEASES, UnlessFull
from kvorum.backup.stores.store import Lock, Locks
from kvorum.base.overrides import override
from kvorum.errors import InUse

RENEW_SECONDS: Final = 8.0
EXPIRY_SECONDS: Final = 30.0
# A reader's lease only delays pruning, so it can afford to outlast a long outage.
READER_EXPIRY_SECONDS: Final = 3_600.0
READER: Final = "reader-"


class Lease(Lock):
    """One lease, which a thread renews until it is closed."""

    def __init__(self, client: BucketClient, purpose: str) -> None:
        self._client = client
        self.holder = f"{purpose}_{token_hex(8)}"
        self._number = 0
        self._is_lost = False
        # This is wall time, because the monotonic clock stops while a machine is suspended.
        self._renewed_at = time()
        self._mutex = threading.RLock()
        self.closed = threading.Event()
        client.replace(self._name(0), b"")
        self._renewer = threading.Thread(target=self._keep_renewing, daemon=True)
        self._renewer.start()

    def _name(self, number: int) -> str:
        return f"{LEASES}/{self.holder}_{number}"

    def exists(self) -> bool:
        """Return False if another process has deleted this lease to take it over."""
        with self._mutex:
            try:
                self._client.size(self._name(self._number))
            except FileNotFoundError:
                return False
            return True

    def _keep_renewing(self) -> None:
        while not self.closed.wait(RENEW_SECONDS):
            # If renewals keep failing, ``is_held`` raises the error before the next write.
            with suppress(OSError):
                self._renew()

    def _renew(self) -> None:
        with self._mutex:
            if self._is_lost or self.closed.is_set():
                return
            began, previous = time(), self._name(self._number)
            self._client.replace(self._name(self._number + 1), b"")
            if not self.exists():
                self._is_lost = True
                self._client.delete(self._name(self._number + 1))
                return
            self._number += 1
            self._renewed_at = began
            self._client.delete(previous)

    @override
    def is_held(self) -> bool:
        if self._is_stale():
            with self._mutex:
                if self._is_stale():  # Another thread may have renewed the lease meanwhile.
                    self._renew()
        return not self._is_lost

    def _is_stale(self) -> bool:
        return abs(time() - self._renewed_at) > EXPIRY_SECONDS / 2

    @override
    def close(self) -> None:
        self.closed.set()
        self._renewer.join()
        with suppress(OSError):  # A lease that cannot be deleted expires.
            self._client.delete(self._name(self._number))


class NoLease(Lock):
    """Stands in for the lease of a reader that cannot write to the bucket."""

    @override
    def is_held(self) -> bool:
        return False

    @override
    def close(self) -> None:
        """There is nothing to release."""


class BucketLocks(Locks):
    """The leases that this process has on one backup location."""

    def __init__(self, client: BucketClient) -> None:
        self._client = client
        self._exclusive: dict[str, Lease] = {}  # By purpose.

    def require_held(self) -> None:
        """Raise ``InUse`` if this process has lost an exclusive lease that it still relies on."""
        for lease in [*self._exclusive.values()]:
            if not lease.closed.is_set() and not lease.is_held():
                raise self._takeover()

    def require_held_for_deletion(self) -> None:
        """Like ``require_held``, but accept leases that a full bucket does not let anyone renew."""
        with UnlessFull():
            self.require_held()
            return
        if not all(each.closed.is_set() or each.exists() for each in [*self._exclusive.values()]):
            raise self._takeover()

    def _takeover(self) -> InUse:
        return InUse(
            f"{self._client.url.of()}: another backup took over while this one was paused or "
            "could not reach the bucket"
        )

    @override
    def for_writer(self) -> Lease:
        return self._take("writer", "another backup is being written there")

    @override
    def for_service(self) -> Lease:
        return self._take("service", "another service is already writing backups there")

    def _take(self, purpose: str, conflict: str) -> Lease:
        """If another process has the lease, wait to see whether it renews the lease or is dead."""
        seen: dict[str, int] = {}
        deadline = monotonic() + 2 * EXPIRY_SECONDS
        while True:
            lease = Lease(self._client, purpose)
            try:
                others = self._holders(purpose, EXPIRY_SECONDS)
                if others.pop(lease.holder, None) is None:
                    problem = "the server's listing lacks a new file, so locking would be unsafe"
                    raise OSError(errno.EIO, problem, self._client.url.of(LEASES))
            except BaseException:
                lease.close()
                raise
            if not others:
                self._exclusive[purpose] = lease
                return lease
            lease.close()
            is_renewed = any(number > seen.get(holder, number) for holder, number in others.items())
            if is_renewed or monotonic() > deadline:
                raise InUse(f"{self._client.url.of()}: {conflict}")
            seen = others
            sleep(uniform(0.05, 0.2) * RENEW_SECONDS)

    def _holders(self, purpose: str, expiry_seconds: float) -> dict[str, int]:
        """Delete the expired leases for a purpose, and return the other holders' newest numbers."""
        while True:
            objects = self._client.objects(LEASES)
            holders: dict[str, int] = {}
            expired = []
            for each in objects:
                holder, _, number = each.name.rpartition("_")
                if holder.startswith(purpose) and number.isdecimal():
                    holders[holder] = max(int(number), holders.get(holder, 0))
                    # The caller has a recent lease, so the newest timestamp is about the present.
                    age = max(other.modified for other in objects) - each.modified
                    if age.total_seconds() > expiry_seconds:
                        expired.append(each.name)
            if not expired:
                return holders
            for name in expired:
                self._client.delete(f"{LEASES}/{name}")

    @override
    def for_reader(self, name: str) -> Lock:
        try:
            return Lease(self._client, READER + name)
        except OSError:
            # A restore must work with read-only credentials, and from a full or degraded bucket.
            # If pruning then removes the backup, the reader reports the missing files.
            return NoLease()

    @override
    def delete_unless_read(self, name: str) -> bool:
        if self._holders(READER + name, READER_EXPIRY_SECONDS):
            return False
        contents = self._client.read(name)
        self.require_held_for_deletion()
        self._client.delete(name)
        if self._holders(READER + name, READER_EXPIRY_SECONDS):
            # A reader arrived between the first check and the deletion.
            self._client.replace(name, contents)
            return False
        return True
