"""The application that makes the calls: its tables, its data and its client."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import kvorum
from kvorum.model.tables import LOCKS
from tests.outages.cluster import OutageCluster
from tests.outages.rule import Need
from tests.outages.situations import Shape

VALUE: Final = b"1"
TABLES: Final[dict[str, dict[str, Any]]] = {
    "siblings": {},
    "lww": {"resolution": "lww"},
    "strict": {"sloppy": False},
    "atomic": {"resolution": "atomic"},
    "set": {"resolution": "set"},
    "map": {"resolution": "map"},
    "counter": {"resolution": "counter"},
    "set-w1": {"resolution": "set", "w": 1},
    "map-w1": {"resolution": "map", "w": 1},
    "counter-w1": {"resolution": "counter", "w": 1},
    "r3-w1": {"r": 3, "w": 1},
    "followed": {"resolution": "lww"},
}


class WrongResult(Exception):
    """A call has returned, but without the data that was written before the fault."""


def expect(actual: object, expected: object) -> None:
    if actual != expected:
        raise WrongResult(f"{actual!r} instead of {expected!r}")


class Application:
    def __init__(self, cluster: OutageCluster) -> None:
        """Create the tables, and write one key to each."""
        self.cluster = cluster
        self.client = client = cluster.connect()
        self.keys: dict[str, str] = {}  # By table.
        # What the application has learned before the fault, such as the name of a stream.
        self.saved: dict[str, Any] = {}
        for name, options in TABLES.items():
            client.create_table(name, **options)
            key = self.keys[name] = cluster.find_key(client, name)
            match options.get("resolution"):
                case "set":
                    self.open(name)[key].add("book")
                case "map":
                    self.open(name)[key]["book"] = 1
                case "counter":
                    self.open(name)[key].add(1)
                case _:
                    self.open(name).put(key, VALUE)
        with client.lock("first", timeout_seconds=60):
            self.keys["locks"] = cluster.find_key(client, LOCKS)
        # The first consumer has yet to receive a write, and the second one a delete.
        followed, key = client.table("followed"), self.keys["followed"]
        list(followed.follow("search", timeout_seconds=1))
        followed.set(key, b"2")
        list(followed.follow("cleanup", timeout_seconds=1))
        list(client.table("atomic").changes("audit", timeout_seconds=1))
        client.table("atomic").set(self.keys["atomic"], VALUE)
        if cluster.shape.has_users:
            self.saved["user"] = client.change_user("shop", "add", rights={"lww": "read"}).key

    def open(self, table: str) -> Any:
        client = self.client
        kinds = {"set": client.sets, "map": client.maps, "counter": client.counters}
        return kinds.get(TABLES[table].get("resolution", ""), client.table)(table)

    def connect(self) -> kvorum.Client:
        self.client = self.cluster.connect()
        return self.client

    def use_all_tables(self) -> None:
        """Let the client learn the ids of the tables and the leader of its keys."""
        for name in TABLES:
            self.open(name).get_many([self.keys[name]])

    def dynamodb(self, operation: str, **request: Any) -> Any:
        return self.cluster.dynamodb(self.client, operation, **request)


@dataclass(frozen=True)
class Call:
    name: str
    needs: tuple[Need, ...]
    run: Callable[[Application], object]
    # Whether the manual says that the call retries during an outage, until its own timeout.
    waits: bool = False
    needs_users: bool = False
    shapes: tuple[Shape, ...] = ()  # The clusters that have this row. By default, all have it.
