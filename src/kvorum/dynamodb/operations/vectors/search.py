"""SearchVectors: merges the best entries of each shard, and follows them to their items.

As with any index, an entry may be outdated (``store/index_maintenance.py``), so each item is judged
by its current attributes. If too few entries lead to results, the owners are asked for more.

The search is not a snapshot of the table. Like a Query, it sees each item as it was at some instant
during the call.
"""

import re
from bisect import bisect_right, insort
from collections.abc import Mapping
from functools import partial
from math import isfinite
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.expressions.conditions import Condition
from kvorum.dynamodb.operations.expressions.document_paths import Projection, parse_projection
from kvorum.dynamodb.operations.items.single_item import check_kinds, placeholders_of
from kvorum.dynamodb.operations.key_reports import report_page
from kvorum.dynamodb.operations.leader_functions import decode_item, encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item, Value
from kvorum.dynamodb.operations.schema.item_json import estimated_size
from kvorum.dynamodb.operations.schema.request_types import SearchVectors
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.bulk_reads import bulk_get
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.commit_records import resolve_locks
from kvorum.dynamodb.operations.store.consumed_capacity import vector_bytes
from kvorum.dynamodb.operations.store.index_maintenance import DIGEST_BYTES
from kvorum.dynamodb.operations.store.vector_entries import (
    content_of,
    packed,
    shard_key,
    unpacked,
    vector_entry_key,
)
from kvorum.dynamodb.operations.tables.backfill import index_of
from kvorum.dynamodb.operations.vectors.conditions import (
    PARAMETER,
    parse_search_condition,
    search_key,
)
from kvorum.dynamodb.operations.vectors.owner_queries import ask_owners
from kvorum.dynamodb.operations.vectors.scoring import Scorer, score_of
from kvorum.model.users import AccessLevel
from kvorum.wire.messages.vectors import Candidate, VectorQuery

TOP_K_MAX: Final = 100
RESPONSE_BYTES_MAX: Final = 16 << 20
# An owner first returns this many more entries than the caller wants, in case some are outdated.
SPARE_CANDIDATES: Final = 2
CANDIDATES_MAX: Final = 256
GROWTH_FACTOR: Final = 4
# Scoring this many bytes of cached vectors takes about as long as reading one record.
SCORED_BYTES_PER_RECORD: Final = 64 << 10
# The search pauses after it has decoded this many bytes of items, for the reason in ``owner.py``.
STEP_BYTES: Final = 48 << 10
PAUSE_SECONDS: Final = 0.001
_NUMERALS: Final = re.compile(r"[-+.0-9eE]+")


class _Request(NamedTuple):
    """A request that has been validated as far as possible without its table."""

    members: SearchVectors
    vector: bytes
    condition: Condition | None
    projection: Projection | None


class _Result(NamedTuple):
    rank: float
    digest: bytes  # Of the item's key.
    item: bytes  # The JSON of the attributes to return.


def search_vectors(call: ApiCall, old_items: Mapping[bytes, bytes | None] = {}) -> Steps[bytes]:
    """Handle SearchVectors.

    Strict mode passes ``old_items``, which replace the stored items. Each is the JSON of an item,
    or None to hide the item, by the digest of its key.
    """
    request = yield from call.compute(call.body, partial(_checked, call.body))
    members = request.members
    table = yield from call.api.catalog.find(
        call, members.table_name, AccessLevel.READ, members.index_name
    )
    index = yield from index_of(call, table, members.index_name, "SearchVectors")
    search = _Search(call, table, index, request)
    search.replace(old_items)
    yield from search.run()
    return (yield from search.respond())


def _checked(body: bytes) -> _Request:
    request = decode(SearchVectors, body)
    if request.top_k > TOP_K_MAX:
        raise invalid(
            f"Provided TopK value '{request.top_k}' is out of valid range. The value must be"
            f" between 1 and {TOP_K_MAX} inclusive"
        )
    check_kinds(request, ("ProjectionExpression", PARAMETER), ())
    placeholders = placeholders_of(
        request.expression_attribute_names, request.expression_attribute_values, len(body)
    )
    projection = condition = None
    if request.projection_expression is not None:
        projection = parse_projection(request.projection_expression, placeholders)
    if request.search_condition_expression is not None:
        condition = parse_search_condition(request.search_condition_expression, placeholders)
    placeholders.check_all_used()
    return _Request(request, _search_vector(request.search_vector), condition, projection)


def _search_vector(components: list[Value]) -> bytes:
    numbers = [one["N"] if len(one) == 1 and "N" in one else "?" for one in components]
    try:
        # Unlike DynamoDB, ``float`` accepts texts such as "nan" and "1_000".
        vector = packed(components) if _NUMERALS.fullmatch("".join(numbers)) else None
    except ValueError:
        vector = None
    if vector is None or not isfinite(sum(unpacked(vector))):
        raise invalid(
            "Search vector contains invalid values. All values in the search vector must be a"
            " 32-bit floating-point number attribute"
        )
    return vector


class _Search:
    """One search of an index. The constructor raises ``Failure`` if the request does not fit it."""

    def __init__(
        self, call: ApiCall, table: DynamoTable, index: SecondaryIndex, request: _Request
    ) -> None:
        assert index.keys.vector is not None
        self._call = call
        self._table = table
        self._index = index
        self._keys = index.keys.vector
        self._request = request
        self._top_k = request.members.top_k
        self._check_request()
        self._search_key = search_key(request.condition, index.keys)
        self._results: list[_Result] = []  # The best so far, in ascending order.
        self._examined: dict[bytes, None] = {}  # The digests of the items that have been read.
        self._scored_bytes = 0

    def _check_request(self) -> None:
        dimensions, projection = len(self._request.members.search_vector), self._request.projection
        if dimensions != self._keys.dimensions:
            raise invalid(
                f"Input search vector dimension {dimensions} does not match vector index dimension"
                f" {self._keys.dimensions}"
            )
        if projection is None or self._index.attributes is None:
            return
        if missing := [str(one) for one in projection.tree if one not in self._index.attributes]:
            raise invalid(
                f"One or more parameter values were invalid: Vector index {self._index.name} does"
                f" not project [{', '.join(missing)}]"
            )

    def replace(self, old_items: Mapping[bytes, bytes | None]) -> None:
        for digest, json in old_items.items():
            self._examined[digest] = None
            if json is not None:
                self._add(self._result_of(json, (0.0, digest, b"")))  # No entry has its rank.

    def run(self) -> Steps[None]:
        call, queries = self._call, self._first_queries()
        if call.node.key_observers:
            key = self._search_key
            report_page(call, self._table, self._index, [] if key is None else [key])
        while queries:
            responses = yield from ask_owners(call, self._table.id, queries)
            for response in responses:
                scored_bytes = response.rows_scored * len(self._request.vector)
                self._scored_bytes += scored_bytes
                call.charge(response.rows_read + scored_bytes // SCORED_BYTES_PER_RECORD)
            yield from self._examine(sorted([one for each in responses for one in each.best]))
            # A shard may have further results if even its last entry was good enough.
            queries = [
                self._next_query(query, response.best)
                for query, response in zip(queries, responses, strict=True)
                if len(response.best) == query.count and self._places_after(response.best[-1])
            ]

    def _first_queries(self) -> list[VectorQuery]:
        request, schema, key = self._request, self._index.schema, self._search_key
        query = VectorQuery(
            0, b"", 0, request.vector, self._keys.distance, self._top_k + SPARE_CANDIDATES
        )
        if request.condition is not None and request.condition.attributes != schema.names:
            query.condition = request.members.search_condition_expression or ""
            query.names = request.members.expression_attribute_names or {}
            query.values = request.members.expression_attribute_values or {}
            query.search_key = {} if key is None else {schema.names[0]: key}
        if key is None:
            partition_keys = [shard_key(number) for number in range(self._keys.shards)]
        else:
            partition_keys = [schema.partition_key([key])]
        engine_key = self._call.node.requests.locator.engine_key
        return [
            msgspec.structs.replace(query, prefix=engine_key(self._index.id, partition_key, b""))
            for partition_key in partition_keys
        ]

    def _next_query(self, query: VectorQuery, examined: list[Candidate]) -> VectorQuery:
        return msgspec.structs.replace(
            query,
            count=min(query.count * GROWTH_FACTOR, CANDIDATES_MAX),
            skipped=query.skipped + [sort_key[:DIGEST_BYTES] for _, sort_key, _ in examined],
        )

    def _places_after(self, candidate: Candidate) -> int:
        """Return how many of the results can still be this entry's item or worse ones."""
        position = candidate[0], candidate[1][:DIGEST_BYTES]
        return self._top_k - bisect_right(self._results, position, key=lambda one: one[:2])

    def _examine(self, candidates: list[Candidate]) -> Steps[None]:
        """Read the items of sorted entries, until no further entry can improve the results."""
        call, schema = self._call, self._table.schema
        while candidates and (count := self._places_after(candidates[0])):
            batch, candidates = candidates[:count], candidates[count:]
            keys = [schema.key_of(decode_item(item_key)) for _, _, item_key in batch]
            gets, unread, size = bulk_get(call, self._table.id, keys), iter(batch), 0
            while not gets.is_done:
                values = yield from resolve_locks(call, (yield from gets.next()))
                for value, candidate in zip(values, unread, strict=False):
                    digest = candidate[1][:DIGEST_BYTES]
                    if value is not None and digest not in self._examined:
                        if size > STEP_BYTES:
                            size = 0
                            yield from call.pause(PAUSE_SECONDS)
                        size += len(value)
                        result = yield from call.compute(
                            value, partial(self._result_of, value, candidate)
                        )
                        self._add(result)
                    self._examined[digest] = None

    def _add(self, result: _Result | None) -> None:
        if result is not None:
            insort(self._results, result)
            del self._results[self._top_k :]

    def _result_of(self, value: bytes, candidate: Candidate) -> _Result | None:
        """Judge an item by its current attributes, which may differ from those of the entry."""
        rank, sort_key, _ = candidate
        item, digest, request = decode_item(value), sort_key[:DIGEST_BYTES], self._request
        content = content_of(self._keys, item)
        if content is None or not (request.condition is None or request.condition.holds(item)):
            return None
        entry_key = vector_entry_key(self._index.keys, item, content, digest)
        if entry_key is None:
            return None
        if entry_key[1] != sort_key:
            scorer = Scorer(request.vector, self._keys.distance, 1)
            rank = scorer.rank(content[: len(request.vector)])
        return _Result(rank, digest, encode(self._projected(item)))

    def _projected(self, item: Item) -> Item:
        """Return the attributes to report, which include the vector only on request."""
        if self._request.projection is not None:
            return self._request.projection.of(item)
        names = self._index.attributes or item
        return {name: item[name] for name in names if name in item and name != self._keys.attribute}

    def respond(self) -> Steps[bytes]:
        call, size = self._call, 0
        parts = [b'{"SearchResults":[']
        for rank, _, item in self._results:
            size += estimated_size(item)
            result: dict[str, Any] = {
                "Item": msgspec.Raw(item),
                "Score": score_of(rank, self._keys.distance),
            }
            parts.append(b"," * (len(parts) > 1) + encode(result))
            yield from call.count_work(len(item))
        if size > RESPONSE_BYTES_MAX:
            raise invalid(
                f"The results exceed the limit of {RESPONSE_BYTES_MAX >> 20} MB. Lower TopK, or"
                " select fewer attributes with a ProjectionExpression"
            )
        parts.append(b"]")
        if self._request.members.return_consumed_capacity not in (None, "NONE"):
            consumed = {"VectorSearchRequestBytes": vector_bytes(self._scored_bytes + size)}
            parts.append(b',"ConsumedCapacity":' + encode(consumed))
        return (yield from call.client.send_parts([*parts, b"}"], call.count_work))
