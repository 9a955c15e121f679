"""Computes the capacity units that AWS would charge, for applications that monitor them."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec.json import decode

from kvorum.dynamodb.operations.schema.request_validation import table_named

READ_BYTES: Final = 4096
WRITE_BYTES: Final = 1024
VECTOR_BYTES_MIN: Final = 1024
_GLOBAL: Final = "GlobalSecondaryIndexes"
_LOCAL: Final = "LocalSecondaryIndexes"
_VECTOR: Final = "VectorIndexes"
_VECTOR_WRITE: Final = "VectorWriteRequestBytes"


def read_units(size: int, consistent: bool | None) -> float:
    """Return the capacity units for reading ``size`` bytes. An empty read counts as 4 KB."""
    steps = max(1, -(-size // READ_BYTES))
    return float(steps) if consistent else steps / 2


def write_units(size: int) -> float:
    """Return the capacity units of a write, given the larger of the old and new item sizes."""
    return float(max(1, -(-size // WRITE_BYTES)))


def vector_bytes(size: int) -> float:
    """Return the bytes that are charged for a search or a write of a vector index."""
    return float(max(VECTOR_BYTES_MIN, size))


def consumed_capacity_of(
    wanted: str | None,
    table: str,
    units: float,
    indexes: Mapping[str, tuple[bool, float]] = {},
    kind: str = "",
    vectors: Mapping[str, float] = {},
) -> dict[str, Any] | None:
    """Build the ConsumedCapacity of a response, or return None if the request did not ask for it.

    ``indexes`` maps each index name to whether the index is global and to its units. For
    transactions, ``kind`` is "Read" or "Write". ``vectors`` has the bytes that were written to each
    vector index, which do not count as capacity units.
    """
    if wanted in (None, "NONE"):
        return None

    def unit_members(units: float) -> dict[str, Any]:
        return {f"{prefix}CapacityUnits": units for prefix in dict.fromkeys(("", kind))}

    capacity = {"TableName": table} | unit_members(
        units + sum([index_units for _, index_units in indexes.values()])
    )
    if wanted == "INDEXES":
        capacity["Table"] = unit_members(units)
        for name, (is_global, index_units) in indexes.items():
            capacity.setdefault(_GLOBAL if is_global else _LOCAL, {})[name] = unit_members(
                index_units
            )
        if vectors:
            capacity[_VECTOR] = {name: {_VECTOR_WRITE: size} for name, size in vectors.items()}
    return capacity


class CapacityTotals:
    """Sums the consumed capacity of several writes by table, and collects their collection metrics.

    Each write must be sent with ``options``, so that its response includes these figures.
    """

    __slots__ = (
        "_collections", "_indexes", "_requested_names", "_tables", "_vectors", "_wanted", "options",
    )  # fmt: skip

    def __init__(self, tables: Iterable[str], wanted: str | None, metrics: str | None) -> None:
        self._wanted = wanted
        # The tables as the request named them, which may be by ARN.
        self._requested_names = {table_named(table): table for table in tables}
        self._tables = dict.fromkeys(self._requested_names, 0.0)
        self._indexes: dict[str, dict[str, tuple[bool, float]]] = {
            name: {} for name in self._tables
        }
        self._vectors: dict[str, dict[str, float]] = {}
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
        document = decode(answer) if isinstance(answer, bytes) else answer
        capacity = document.get("ConsumedCapacity", {})
        self._tables[table] += capacity.get("Table", {}).get("CapacityUnits", 0.0)
        indexes = self._indexes[table]
        for kind in (_GLOBAL, _LOCAL):
            for name, index_capacity in capacity.get(kind, {}).items():
                units = index_capacity["CapacityUnits"] + indexes.get(name, (False, 0.0))[1]
                indexes[name] = (kind == _GLOBAL, units)
        for name, usage in capacity.get(_VECTOR, {}).items():
            vectors = self._vectors.setdefault(table, {})
            vectors[name] = vectors.get(name, 0.0) + usage[_VECTOR_WRITE]
        collection = document.get("ItemCollectionMetrics")
        if collection is not None and collection not in self._collections.get(table, ()):
            self._collections.setdefault(table, []).append(collection)

    def response_members(self, kind: str = "", factor: int = 1) -> dict[str, Any]:
        """Return the ConsumedCapacity and ItemCollectionMetrics members of the response.

        The units of tables and local indexes are multiplied by ``factor``. The units of global
        indexes are not, because AWS updates those indexes outside the transaction.
        """
        members: dict[str, Any] = {}
        if self._collections:
            members["ItemCollectionMetrics"] = {
                self._requested_names[name]: collections
                for name, collections in self._collections.items()
            }
        capacity = []
        for name, units in self._tables.items():
            indexes = {
                index: (is_global, index_units if is_global else factor * index_units)
                for index, (is_global, index_units) in self._indexes[name].items()
            }
            if units:
                requested_name, vectors = self._requested_names[name], self._vectors.get(name, {})
                capacity.append(
                    consumed_capacity_of(
                        self._wanted, requested_name, factor * units, indexes, kind, vectors
                    )
                )
        if capacity:
            members["ConsumedCapacity"] = capacity
        return members
