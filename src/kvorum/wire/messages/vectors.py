"""Messages of vector search (``dynamodb/operations/vectors/``).

A member that announces them in ``Welcome`` also maintains vector indexes.
"""

from typing import Any, TypeAlias

from kvorum.wire.messages import Message

# An index entry: its rank (lower is better), its sort key, and the JSON of its item's key.
Candidate: TypeAlias = tuple[float, bytes, bytes]


class VectorQuery(Message, tag=640):
    """Asks an owner for the entries of a vector index that are nearest to a vector."""

    query_id: int
    prefix: bytes  # The common start of the engine keys of one search key or shard.
    log_end: int  # The owner must have applied all entries of the Raft log before this index.
    vector: bytes  # Little-endian 32-bit floats.
    distance: str  # The DistanceFunction of the index.
    count: int
    # The digests of the keys of items whose entries the owner must leave out.
    skipped: list[bytes] = []
    # The SearchConditionExpression and its placeholders, if it has a condition on an inline filter.
    condition: str = ""
    names: dict[str, str] = {}
    values: dict[str, dict[str, Any]] = {}
    # The HASH attribute with its value, which the condition needs and the entries do not contain.
    search_key: dict[str, dict[str, Any]] = {}


class VectorResponse(Message, tag=641):
    """The response to ``VectorQuery``."""

    query_id: int
    best: list[Candidate]  # In ascending order.
    rows_scored: int = 0
    rows_read: int = 0  # The number of records that were read from the store.
    # Why the owner has not searched, as the rest of a sentence about the node. Otherwise empty.
    refusal: str = ""
