"""A cache backend for Django: ``"BACKEND": "kvorum.django_cache.KvorumCache"``.

Entries are stored in an atomic table, so that ``add`` and ``incr`` are atomic for all web servers.

Values are pickled, except for integers, which the nodes must be able to add to. ``table.add``
treats a missing key as 0, whereas ``incr`` must fail on it. Integers are therefore stored with a
large offset, and ``incr`` requires the sum to be near that offset. It then needs only one request,
and cannot recreate a key that has just expired.
"""

import hashlib
import logging
import pickle
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

import kvorum
from kvorum.base.terminal_text import escaped_line
from kvorum.client.arguments import FOREVER
from kvorum.client.inspection_results import TableDescription
from kvorum.client.listing import Listing
from kvorum.client.own_table import recreating_table
from kvorum.client.sync_client import Client, Table
from kvorum.errors import BadRequest, Conflict, TooLarge, error_of_batch
from kvorum.model.table_options import LONGEST_TTL_SECONDS

DEFAULT_TABLE: Final = "django_cache"
CONNECT_OPTIONS: Final = ("timeout_seconds", "secure", "zone", "region", "tracing")
# Longer keys are hashed, because nodes limit the length of keys, and Django only warns about it.
KEY_BYTES_MAX: Final = 250
INTEGER_OFFSET: Final = 10**40
INTEGER_MAX: Final = 10**30  # Larger integers are pickled.
# The time to live of an entry that expires while ``incr`` rewrites it.
SHORTEST_TTL_SECONDS: Final = 0.001
PROBE_TTL_SECONDS: Final = 60

logger: Final = logging.getLogger("kvorum.cache")


class _Connection(NamedTuple):
    client: Client
    table: Table
    # Whether the table had a default time to live when this process connected.
    has_default_ttl: bool


# Django creates a backend for each thread and asyncio task, so they share their connections here.
_connections: Final[dict[tuple[object, ...], _Connection]] = {}


def _encode(value: Any) -> bytes:
    if _is_small_integer(value):
        return b"%d" % (INTEGER_OFFSET + value)
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _decode(data: bytes) -> Any:
    return int(data) - INTEGER_OFFSET if data.isdigit() else pickle.loads(data)


def _is_small_integer(value: Any) -> bool:
    # Subclasses, such as bool and IntEnum, are pickled so that they keep their type.
    return type(value) is int and abs(value) <= INTEGER_MAX


class KvorumCache(BaseCache):
    """Django's cache API. If the cluster is unavailable, methods raise a ``KvorumError``."""

    def __init__(self, location: str | list[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        self._name = options.pop("table", DEFAULT_TABLE)
        if unknown := [name for name in options if name not in CONNECT_OPTIONS]:
            raise ImproperlyConfigured(
                f"the kvorum cache has no option {unknown[0]!r}; its OPTIONS are table, "
                f"{', '.join(CONNECT_OPTIONS)}"
            )
        self._location = location if isinstance(location, str) else ",".join(location)
        self._options = options

    @property
    def _connection(self) -> _Connection:
        """Connect on first use, so that Django can start while the cluster is unavailable."""
        test_cluster = kvorum.made_by.get(Client)  # Each one needs a new client.
        key = (test_cluster, self._location, self._name, *self._options.items())
        connection = _connections.get(key)
        if connection is None:
            for other in [*_connections]:
                if other[0] not in (None, test_cluster) and (old := _connections.pop(other, None)):
                    old.client.close()  # It belongs to an earlier test.
            opened = self._connect()
            connection = _connections.setdefault(key, opened)
            if connection is not opened:  # Another thread was faster.
                opened.client.close()
        return connection

    def _connect(self) -> _Connection:
        client = kvorum.connect(self._location or None, **self._options)
        try:
            description = self._create_table(client)
        except BaseException:
            client.close()
            raise
        return _Connection(client, client.table(self._name), bool(description.ttl_seconds))

    def _create_table(self, client: Client | None = None) -> TableDescription:
        client = client or self._connection.client
        try:
            return client.create_table(self._name, resolution="atomic")
        except BadRequest as error:
            raise ImproperlyConfigured(
                "the kvorum cache needs its own atomic table, "
                f"so name another one in OPTIONS['table']: {error}"
            ) from error

    @property
    def _table(self) -> Table:
        return self._connection.table

    def _key(self, key: Any, version: int | None) -> bytes:
        encoded: bytes = self.make_and_validate_key(key, version).encode("utf-8", "surrogatepass")
        if len(encoded) > KEY_BYTES_MAX:
            # The result is longer than any key that is not hashed, so it cannot collide with one.
            return encoded[:KEY_BYTES_MAX] + hashlib.sha256(encoded).hexdigest().encode()
        return encoded

    def _ttl_seconds(self, timeout: Any) -> float:
        """Return the time to live: FOREVER for no expiry, and 0 if the entry must not be stored."""
        if timeout is DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        return FOREVER if timeout is None else float(max(0, min(timeout, LONGEST_TTL_SECONDS)))

    @recreating_table
    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        data = self._table.get(self._key(key, version)).value
        return default if data is None else _decode(data)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return self._get_many(list(keys), version)

    @recreating_table
    def _get_many(self, keys: list[Any], version: int | None) -> dict[Any, Any]:
        results = self._table.get_many([self._key(key, version) for key in keys])
        pairs = zip(keys, results, strict=True)
        return {key: _decode(found.value) for key, found in pairs if found.value is not None}

    @recreating_table
    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._key(key, version) in self._table

    def set(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        self.set_many({key: value}, timeout, version)

    @recreating_table
    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """Store the entries, and return the keys of those that are too large to be stored."""
        ttl_seconds = self._ttl_seconds(timeout)
        if ttl_seconds == 0:
            self.delete_many(data, version)
            return []
        items = [(self._key(key, version), _encode(value)) for key, value in data.items()]
        results = self._table.set_many(items, ttl_seconds=ttl_seconds, return_exceptions=True)
        too_large = []
        for index, (key, result) in enumerate(zip(data, results, strict=True)):
            if isinstance(result, TooLarge):
                logger.warning("a value was not cached: %s", result)
                too_large.append((index, key))
        if too_large:
            # Their previous values are stale now, so deleting those takes the place of the writes.
            stale = [items[index][0] for index, _ in too_large]
            deletes = self._table.delete_many(stale, return_exceptions=True)
            for (index, _), result in zip(too_large, deletes, strict=True):
                results[index] = result
        if error := error_of_batch(results):
            raise error
        return [key for _, key in too_large]

    @recreating_table
    def add(
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        ttl_seconds = self._ttl_seconds(timeout)
        if ttl_seconds == 0:
            return not self.has_key(key, version)
        try:
            self._table.put(
                self._key(key, version), _encode(value), if_absent=True, ttl_seconds=ttl_seconds
            )
        except Conflict:
            return False
        except TooLarge as error:
            logger.warning("a value was not cached: %s", error)
            return False
        return True

    @recreating_table
    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        ttl_seconds = self._ttl_seconds(timeout)
        if ttl_seconds == 0:
            return self.delete(key, version)
        return self._table.touch(self._key(key, version), ttl_seconds) is not None

    @recreating_table
    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """Atomically add to a value and return the sum. The entry keeps its expiry time."""
        stored_key = self._key(key, version)
        # ``add`` would replace the entry's expiry with the table's default, if there is one.
        if _is_small_integer(delta) and not self._connection.has_default_ttl:
            try:
                total = self._table.add(stored_key, delta, at_least=INTEGER_OFFSET // 2).value
                assert total is not None
                return _decode(total)
            except Conflict as conflict:  # The key is missing, or its value is pickled.
                found = conflict.found
        else:
            found = self._table.get(stored_key)
        # Only Python can add other numbers, such as a Decimal, so use compare-and-set.
        while found.value is not None:
            value = _decode(found.value) + delta
            ttl_seconds = self._seconds_until(found.expires_at, stored_key)
            try:
                self._table.put(
                    stored_key, _encode(value), context=found.context, ttl_seconds=ttl_seconds
                )
                return value
            except Conflict as conflict:
                found = conflict.found
        raise ValueError(escaped_line(f"Key '{key}' not found"))

    def _seconds_until(self, expiry: datetime | None, stored_key: bytes) -> float:
        """Return the time until an expiry, on the clock of the key's leader.

        With this machine's clock, each ``incr`` would move the expiry by the difference between the
        clocks. The expiry of a new record under the same key reveals the leader's time.
        """
        if expiry is None:
            return FOREVER
        self._table.set(stored_key, b"", sort_key="clock", ttl_seconds=PROBE_TTL_SECONDS)
        probe_expiry = self._table.get(stored_key, sort_key="clock").expires_at
        if probe_expiry is None:  # The cache is being cleared.
            return SHORTEST_TTL_SECONDS
        seconds = (expiry - probe_expiry).total_seconds() + PROBE_TTL_SECONDS
        return min(max(SHORTEST_TTL_SECONDS, seconds), LONGEST_TTL_SECONDS)

    @recreating_table
    def delete(self, key: Any, version: int | None = None) -> bool:
        """Delete an entry. Of several concurrent calls, only one returns True."""
        stored_key = self._key(key, version)
        found = self._table.get(stored_key)
        while found:
            try:
                self._table.delete(stored_key, found.context)
                return True
            except Conflict as conflict:
                found = conflict.found
        return False

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._delete_many([self._key(key, version) for key in keys])

    @recreating_table
    def _delete_many(self, stored_keys: list[bytes]) -> None:
        self._table.delete_many(stored_keys)

    @recreating_table
    def clear(self) -> None:
        """Delete all entries of the table, whatever their prefix and version."""
        client, table, _ = self._connection
        listing = Listing(self._name, b"")
        while not listing.done:
            table.delete_many(listing.read_page(client.runtime.run_page(listing.next_page())))

    # Django implements these with one call for each key, and ``aincr`` with a get and a set, which
    # is not atomic. Its other async methods call the methods above.

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        return await sync_to_async(self.incr)(key, delta, version)
