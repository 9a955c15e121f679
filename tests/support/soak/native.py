"""Workloads for every kind of native table, through the Python client and the HTTP API."""

import os
from typing import Any

import kvorum
from kvorum.base.overrides import override
from tests.support.soak.connections import Connections
from tests.support.soak.journal import Journal
from tests.support.soak.workloads import (
    CountingWorkload,
    ExpiringWorkload,
    NumbersWorkload,
    Workload,
)


def _complete(found: kvorum.Found[Any]) -> kvorum.Found[Any]:
    """Treat a read as failed if the cluster says that it may lack writes."""
    if found.may_miss_acknowledged:
        raise kvorum.IncompleteReadWarning("an owner is catching up")
    return found


class _NativeTable(Workload):
    settings: dict[str, Any]

    def table(self, api: Connections) -> kvorum.Table[Any]:
        return api.client.table(self.name, values=kvorum.JSON)

    def get(self, api: Connections, key: str) -> kvorum.Found[Any]:
        return _complete(self.table(api).get(key))

    @override
    def create(self, api: Connections) -> None:
        api.client.create_table(self.name, **self.settings)

    @override
    def dump(self, api: Connections) -> dict[str, object]:
        # A write with an unknown outcome may have reached only one of the replicas.
        quorum = {} if self.settings["resolution"] == "atomic" else {"r": 3}
        return {
            f"{record.key}/{record.sort_key}": sorted(record.found.data)
            for record in self.table(api).records(**quorum)
        }


class Siblings(_NativeTable, NumbersWorkload):
    """Blind puts create siblings, and a write with a context replaces them."""

    settings = {"resolution": "siblings", "sloppy": False}
    capacity = 3

    @override
    def read(self, api: Connections, key: str) -> list[int]:
        self._found = self.get(api, key)
        return list(self._found.values)

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> Any:
        context = self._found.context if removed or self.is_register else None
        if added is None:
            return self.table(api).delete(key, context)
        return self.table(api).put(key, added, context=context)


class LastWriteWins(Siblings):
    """Sloppy quorums cause hinted handoff. Reads name the last write, so they must still see it."""

    settings = {"resolution": "lww"}
    capacity = 1
    is_register = True
    keys = 50
    steps_per_second = 2.0

    def __init__(self, name: str, journal: Journal) -> None:
        super().__init__(name, journal)
        self._contexts: dict[str, bytes] = {}

    @override
    def get(self, api: Connections, key: str) -> kvorum.Found[Any]:
        return _complete(self.table(api).get(key, after=self._contexts.get(key)))

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> Any:
        stored = super().write(api, key, added, removed)
        self._contexts[key] = stored.context
        return stored

    @override
    def verify(self, api: Connections) -> None:
        super().verify(api)
        self._contexts.clear()  # They are not valid in the restored cluster.


class Sets(_NativeTable, NumbersWorkload):
    """Sets whose elements keep changing."""

    settings = {"resolution": "set", "sloppy": False}
    keys = 5
    capacity = 8

    @override
    def to_remove(self, found: list[int]) -> list[int]:
        return found[:2]

    @override
    def read(self, api: Connections, key: str) -> list[int]:
        return list(self.get(api, key).values)

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> object:
        return api.client.sets(self.name)[key].change([added] if added else [], removed)


class Maps(Sets):
    """Maps whose fields keep changing."""

    settings = {"resolution": "map", "sloppy": False}

    @override
    def read(self, api: Connections, key: str) -> list[int]:
        return list(self.get(api, key).fields.values())

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> object:
        fields = {str(added): added} if added else {}
        return api.client.maps(self.name)[key].change(fields, list(map(str, removed)))


class TimeSeries(_NativeTable, NumbersWorkload):
    """Each record has a new sort key, so range reads slow down unless tombstones are removed."""

    settings = {"resolution": "lww", "sloppy": False}
    keys = 4
    capacity = 8
    can_replace = False

    @override
    def to_remove(self, found: list[int]) -> list[int]:
        return found[:1]

    @override
    def read(self, api: Connections, key: str) -> list[int]:
        return [_complete(record.found).value for record in self.table(api).range(key)]

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> object:
        if added is None:
            return self.table(api).delete(key, sort_key=f"{removed[0]:09}")
        return self.table(api).put(key, added, sort_key=f"{added:09}")


class AtomicOverHttp(_NativeTable, NumbersWorkload):
    """Overwrites and deletes the keys of an atomic table through the HTTP API."""

    settings = {"resolution": "atomic"}
    is_register = True
    steps_per_second = 0.5

    @override
    def read(self, api: Connections, key: str) -> list[int]:
        body = api.http("GET", f"/tables/{self.name}/keys/{key}")
        return [] if body is None else [int(body)]

    @override
    def write(self, api: Connections, key: str, added: int | None, removed: list[int]) -> object:
        path = f"/tables/{self.name}/keys/{key}"
        return api.http("PUT", path, b"%d" % added) if added else api.http("DELETE", path)


class Counters(_NativeTable, CountingWorkload):
    """Counters, which gain an entry whenever another node or process coordinates an increment."""

    settings = {"resolution": "counter", "sloppy": False}

    @override
    def read(self, api: Connections, key: str) -> int:
        return self.get(api, key).value or 0

    @override
    def increment(self, api: Connections, key: str) -> object:
        return api.client.counters(self.name)[key].add()


class AtomicCounters(Counters):
    """Numbers in an atomic table."""

    settings = {"resolution": "atomic"}

    @override
    def increment(self, api: Connections, key: str) -> object:
        return self.table(api).add(key)


class Cache(_NativeTable, ExpiringWorkload):
    """The values are large enough to show in memory or on disk if the nodes keep them."""

    settings = {"resolution": "lww", "sloppy": False}

    @override
    def exists(self, api: Connections, key: str) -> bool:
        return bool(self.get(api, key))

    @override
    def write(self, api: Connections, key: str) -> None:
        self.table(api).put(key, os.urandom(4_000).hex(), ttl_seconds=self.ttl_seconds)
