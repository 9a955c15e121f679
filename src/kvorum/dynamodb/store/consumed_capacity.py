"""Computes the capacity units that AWS would charge, for applications that monitor them."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec.json import decode

from kvorum.dynamodb.schema.request_validation import table_named

READ_BYTES: Final = 4096
WRITE_BYTES: Final = 1024
_GLOBAL: Final = "GlobalSecondaryIndexes"
_LOCAL: Final = "LocalSecondaryIndexes"


def read_units(size: int, consistent: bool | None) -> float:
    """Return the capacity units for reading ``size`` bytes. An empty read counts as 4 KB."""
    steps = max(1, -(-size // READ_BYTES))
    return float(steps) if consistent else steps / 2


def write_units(size: int) -> float:
    """Return the capacity units of a write. ``size`` is the larger of the old and
    new item sizes.
    """
    return float(max(1, -(-size // WRITE_BYTES)))


def consumed(
    wanted: str | None,
    table: str,
    units: float,
    indexes: Mapping[str, tuple[bool, float]] = {},
    kind: str = "",
) -> dict[str, Any] | None:
    """Build the ConsumedCapacity of a response, or return None if the request did not ask for it.

    ``indexes`` maps each index name to whether the index is global and to its units. For
    transactions, ``kind`` is "Read" or "Write".
    """
    if wanted in (None, "NONE"):
        return None

    def told(units: float) -> dict[str, Any]:
        return {f"{each}CapacityUnits": units for each in dict.fromkeys(("", kind))}

    found = {"TableName": table} | told(units + sum([own for _, own in indexes.values()]))
    if wanted == "INDEXES":
        found["Table"] = told(units)
        for name, (is_global, own) in indexes.items():
            found.setdefault(_GLOBAL if is_global else _LOCAL, {})[name] = told(own)
    return found


class Totals:
    """Sums the consumed capacity of several writes by table, and collects their collection metrics.

    Each write must be sent with ``options``, so that its response includes these figures.
    """

    __slots__ = ("_collections", "_given", "_indexes", "_tables", "_wanted", "options")

    def __init__(self, tables: Iterable[str], wanted: str | None, metrics: str | None) -> None:
        self._wanted = wanted
        # The tables as the request named them, which may be by ARN.
        self._given = {table_named(each): each for each in tables}
        self._tables = dict.fromkeys(self._given, 0.0)
        self._indexes: dict[str, dict[str, tuple[bool, float]]] = {
            name: {} for name in self._tables
        }
        self._collections: dict[str, list[Any]] = {}
        self.options: dict[str, str] = {}
        if wanted not in (None, "NONE"):
            self.options["return_consumed_capacity"] = "INDEXES"
        if metrics == "SIZE":
            self.options["return_item_collection_metrics"] = metrics

    def add(self, table: str, answer: bytes | dict[str, Any]) -> None:
        """Add the figures from the response to one write."""
        if not self.options:
            return
        table = table_named(table)
        told = decode(answer) if isinstance(answer, bytes) else answer
        capacity = told.get("ConsumedCapacity", {})
        self._tables[table] += capacity.get("Table", {}).get("CapacityUnits", 0.0)
        indexes = self._indexes[table]
        for kind in (_GLOBAL, _LOCAL):
            for name, each in capacity.get(kind, {}).items():
                units = each["CapacityUnits"] + indexes.get(name, (False, 0.0))[1]
                indexes[name] = (kind == _GLOBAL, units)
        collection = told.get("ItemCollectionMetrics")
        if collection is not None and collection not in self._collections.get(table, ()):
            self._collections.setdefault(table, []).append(collection)

    def told(self, kind: str = "", factor: int = 1) -> dict[str, Any]:
        """Return the ConsumedCapacity and ItemCollectionMetrics members of the response.

        The units of tables and local indexes are multiplied by ``factor``. The units of global
        indexes are not, because AWS updates those indexes outside the transaction.
        """
        found: dict[str, Any] = {}
        if self._collections:
            found["ItemCollectionMetrics"] = {
                self._given[name]: each for name, each in self._collections.items()
            }
        capacity = []
        for name, units in self._tables.items():
            indexes = {
                index: (is_global, own if is_global else factor * own)
                for index, (is_global, own) in self._indexes[name].items()
            }
            if units:
                given = self._given[name]
                capacity.append(consumed(self._wanted, given, factor * units, indexes, kind))
        if capacity:
            found["ConsumedCapacity"] = capacity
        return found
