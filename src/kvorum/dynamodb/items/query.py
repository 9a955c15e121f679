"""Query and Scan, which return pages of items in sort key order or in ring order."""

from collections.abc import Iterable
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.dynamodb.api_call import ApiCall, NodeRequest, Steps
from kvorum.dynamodb.errors import Failure, invalid, invalid_parameter, malformed, with_error_count
from kvorum.dynamodb.expressions import legacy_parameters
from kvorum.dynamodb.expressions.conditions import Condition, parse_condition
from kvorum.dynamodb.expressions.document_paths import Projection
from kvorum.dynamodb.expressions.key_conditions import (
    KeyCondition,
    key_condition,
    parse_key_condition,
)
from kvorum.dynamodb.expressions.placeholders import Placeholders
from kvorum.dynamodb.items.operations import check_kinds, placeholders_of, projection_of
from kvorum.dynamodb.items.pagination import (
    START_INVALID,
    check_start,
    checked_start,
    storage_key_of_start,
)
from kvorum.dynamodb.leader_functions import (
    RELEASE_ENTRY,
    decode_entry,
    decode_item,
    encode,
    json_of,
)
from kvorum.dynamodb.schema import request_types
from kvorum.dynamodb.schema.attribute_values import Item, size_of
from kvorum.dynamodb.schema.key_encoding import HASH_BYTES_MAX, KeySchema, too_long
from kvorum.dynamodb.schema.request_types import Page, Query, Scan
from kvorum.dynamodb.schema.request_validation import decode
from kvorum.dynamodb.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.store.commit_records import resolve_locks
from kvorum.dynamodb.store.consumed_capacity import READ_BYTES, consumed_capacity_of, read_units
from kvorum.dynamodb.store.index_maintenance import (
    CLAIM_ABANDONED_AFTER_US,
    SORT_KEY_PREFIX_BYTES,
    digest_of,
    index_entry_key,
)
from kvorum.dynamodb.store.table_scan import ring_segment_start, walk_ring
from kvorum.dynamodb.tables.backfill import index_of
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.users import AccessLevel
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.wire.scan_result import LeaderScanResult, decode_scan_result

PAGE_BYTES_MAX: Final = 1 << 20
# Evaluating this many operators or functions takes about as long as decoding an item.
CALLS_AT_ONCE: Final = 2
# The number of items that are fetched together when reading through an index.
ITEMS_AT_ONCE: Final = 16


class _PageBuilder:
    """Builds one page of a Query or Scan from the items that are evaluated."""

    __slots__ = (
        "count",
        "fetched",
        "fetches",
        "filter",
        "index",
        "is_full",
        "items",
        "keys",
        "last",
        "limit",
        "projection",
        "read",
        "request",
        "scanned_count",
        "size",
        "table",
    )  # fmt: skip

    def __init__(
        self,
        request: Page,
        table: DynamoTable,
        index: SecondaryIndex | None,
        condition: Condition | None,
        projection: Projection | None,
    ) -> None:
        self.request = request
        self.table = table
        self.index = index
        self.filter = condition
        # The key condition to check on each item. It is set only if the scanned range can contain
        # items that do not match.
        self.keys: KeyCondition | None = None
        self.projection = projection
        # The maximum number of items in the page. If it is 0, the page is limited only by its size
        # in bytes.
        self.limit = request.limit or 0
        # The items to return. They are already encoded, so that a large response is quick to build.
        self.items: list[msgspec.Raw] = []
        self.count = 0
        self.scanned_count = 0
        # Total size of the evaluated items, counting only the attributes that the table or index
        # holds.
        self.size = 0
        # The bytes that count toward the page's size limit. When an index is read, this includes
        # the items that were fetched from the base table.
        self.read = 0
        # The capacity units consumed by fetching items from the base table while reading an index.
        self.fetched = 0.0
        self.fetches = _fetches(request, index, condition, projection)
        self.last: Item | None = None  # The last evaluated item.
        self.is_full = False

    @property
    def room(self) -> int:
        """The number of items that may be fetched in the next batch when reading an index."""
        return min(ITEMS_AT_ONCE, self.limit - self.scanned_count) if self.limit else ITEMS_AT_ONCE

    def read_items(self, values: Iterable[bytes]) -> bool:
        """Evaluate items until the page is full, and return whether it is full."""
        projected = None if self.index is None else self.index.attributes
        for value in values:
            item = decode_item(value)
            if self.keys is not None and not self.keys.holds(item, self.keys.tests):
                continue
            self.last = item
            self.scanned_count += 1
            entry = item
            if projected is not None:
                entry = {name: attribute for name, attribute in item.items() if name in projected}
            size = size_of(entry)
            self.size += size
            self.read += size
            if self.fetches:
                size = size_of(item)
                self.fetched += read_units(size, self.request.consistent_read)
                # DynamoDB rounds fetched items up to whole read units.
                self.read += -(-size // READ_BYTES) * READ_BYTES
            if self.filter is None or self.filter.holds(item):
                self.count += 1
                if self.request.select != "COUNT":
                    self.items.append(self._returned_json(value, item, entry))
            if self.scanned_count == self.limit or self.read >= PAGE_BYTES_MAX:
                self.is_full = True
                break
        return self.is_full

    def _returned_json(self, value: bytes, item: Item, entry: Item) -> msgspec.Raw:
        """Return an item's JSON for the response. ``entry`` has the attributes in the index."""
        if self.projection is not None:
            return msgspec.Raw(encode(self.projection.of(item)))
        if entry is item or self.request.select == "ALL_ATTRIBUTES":
            return msgspec.Raw(json_of(value))
        return msgspec.Raw(encode(entry))

    def answer(self) -> bytes:
        """Return the response, with LastEvaluatedKey if more items may follow."""
        table, index = self.table, self.index
        answer: dict[str, Any] = {"Count": self.count, "ScannedCount": self.scanned_count}
        if self.request.select != "COUNT":
            answer["Items"] = self.items
        if self.is_full and self.last is not None:
            key = table.schema.only(self.last)
            answer["LastEvaluatedKey"] = key | (index.schema.only(self.last) if index else {})
        units = read_units(self.size, self.request.consistent_read)
        capacity_mode = self.request.return_consumed_capacity
        if index is None:
            capacity = consumed_capacity_of(capacity_mode, self.request.table_name, units)
        else:
            index_units = {index.name: (index.is_global, units)}
            capacity = consumed_capacity_of(
                capacity_mode, self.request.table_name, self.fetched, index_units
            )
        if capacity is not None:
            answer["ConsumedCapacity"] = capacity
        return encode(answer)


def _fetches(
    request: Page,
    index: SecondaryIndex | None,
    condition: Condition | None,
    projection: Projection | None,
) -> bool:
    """Return whether a request needs attributes that the local index does not include."""
    if index is None or index.attributes is None or index.is_global:
        return False
    names = [name for part in (condition, projection) if part for name in part.attributes]
    return request.select == "ALL_ATTRIBUTES" or any(
        attribute not in index.attributes for attribute in names
    )


def _check_select(request: Page, projection: Projection | None) -> None:
    """Reject a Select value that conflicts with the other parameters."""
    select = request.select
    if select == "ALL_PROJECTED_ATTRIBUTES" and request.index_name is None:
        raise malformed(
            "ALL_PROJECTED_ATTRIBUTES can be used only when Querying using an IndexName"
        )
    if projection is None:
        if select == "SPECIFIC_ATTRIBUTES":
            raise malformed(
                "Must specify the AttributesToGet or ProjectionExpression when choosing to get"
                " SPECIFIC_ATTRIBUTES"
            )
        return
    kind = "AttributesToGet" if request.projection_expression is None else "ProjectionExpression"
    if select not in (None, "SPECIFIC_ATTRIBUTES"):
        wanted = "only the Count" if select == "COUNT" else select
        raise malformed(f"Cannot specify the {kind} when choosing to get {wanted}")


def _filter_of(
    request: Page,
    placeholders: Placeholders,
    legacy_filter: dict[str, request_types.Condition] | None,
) -> Condition | None:
    if request.filter_expression is not None:
        return parse_condition(request.filter_expression, placeholders, "FilterExpression")
    if legacy_filter is not None or request.conditional_operator is not None:
        return legacy_parameters.filter_condition(
            msgspec.to_builtins(legacy_filter or {}), request.conditional_operator
        )
    return None


def _index_of(call: ApiCall, request: Page, table: DynamoTable) -> Steps[SecondaryIndex | None]:
    """Return the index that a request names, if any. Raises ``Failure`` if it cannot be read."""
    if request.index_name is None:
        return None
    index = yield from index_of(call, table, request.index_name)
    if index.is_global and request.consistent_read:
        raise invalid("Consistent reads are not supported on global secondary indexes")
    return index


def _check_projected(
    request: Page,
    index: SecondaryIndex | None,
    filter_condition: Condition | None,
    projection: Projection | None,
) -> None:
    """Reject a request that asks a global index for attributes that the index does not include."""
    if index is None or not index.is_global or index.attributes is None:
        return
    if request.select == "ALL_ATTRIBUTES":
        raise invalid_parameter(
            f"Select type ALL_ATTRIBUTES is not supported for global secondary index {index.name}"
            " because its projection type is not ALL"
        )
    for attributes, text in (
        (projection.attributes if projection is not None else [], ""),
        (
            filter_condition.attributes if filter_condition is not None else [],
            "one or more filter attributes: ",
        ),
    ):
        missing = [str(name) for name in attributes if name not in index.attributes]
        if missing:
            raise invalid_parameter(
                f"Global secondary index {index.name} does not project {text}[{', '.join(missing)}]"
            )


def _add_to_page(
    call: ApiCall, page: _PageBuilder, read: LeaderScanResult, partition_key: bytes = b""
) -> Steps[bool]:
    """Add the items of a scan result to a page, and return whether the page is full.

    For an index, the result holds index entries, and their items are fetched from the table. If
    ``partition_key`` is given, stale entries that an interrupted write left in the index are also
    cleaned up.
    """
    table, index = page.table, page.index
    if index is None:
        values = yield from resolve_locks(call, [value for _, value in read.rows])
        return (yield from _evaluate_items(call, page, values))
    wall = call.env.wall
    locator = call.node.requests.locator
    rows, releases = read.rows, list[NodeRequest]()
    while rows and not page.is_full:
        chunk, rows = rows[: page.room], rows[page.room :]
        entries = [decode_entry(value) for _, value in chunk]
        storage_keys = [table.schema.key_of(entry.key) for entry in entries]
        values = yield from call.send_all(
            [call.get_request(table.id, storage_key) for storage_key in storage_keys]
        )
        values = yield from resolve_locks(call, values)
        keys = yield from _keys_of(call, index, values)
        current_items: list[bytes | None] = []
        for (key, _), entry, storage_key, value, item in zip(
            chunk, entries, storage_keys, values, keys, strict=True
        ):
            entry_key = index_entry_key(index.schema, item, digest_of(storage_key))
            if entry_key is not None and locator.engine_key(index.id, *entry_key) == key:
                current_items.append(value)
            elif partition_key and all(
                at < wall - CLAIM_ABANDONED_AFTER_US for at in entry.claims.values()
            ):
                position = partition_key, key[SORT_KEY_OFFSET:]
                tokens = encode(list(entry.claims))
                releases.append(call.change_request(index.id, position, RELEASE_ENTRY, tokens))
        yield from _evaluate_items(call, page, current_items)
    yield from call.try_send_all(releases)
    return page.is_full


def _keys_of(call: ApiCall, index: SecondaryIndex, values: list[bytes | None]) -> Steps[list[Item]]:
    """Return the index key attributes of each stored item."""
    names = index.schema.names

    def decoded() -> list[Item]:
        items = [decode_item(value) if value else {} for value in values]
        return [{name: item[name] for name in names if name in item} for item in items]

    return (yield from call.compute(b"".join([value or b"" for value in values]), decoded))


def _evaluate_items(call: ApiCall, page: _PageBuilder, values: list[bytes | None]) -> Steps[bool]:
    items = [value for value in values if value is not None]
    times = 1 if page.filter is None else 1 + len(page.filter.calls) // CALLS_AT_ONCE
    return (yield from call.compute(b"".join(items), partial(page.read_items, items), times))


# Query.


class _Checked(NamedTuple):
    """The parts of a Query or Scan that can be validated without its table."""

    start: Item | None
    placeholders: Placeholders
    keys: KeyCondition | None
    filter: Condition | None
    projection: Projection | None


def query(call: ApiCall) -> Steps[bytes]:
    """Handle Query."""
    request, checked = yield from call.compute(call.body, lambda: _checked_query(call.body))
    start, placeholders, condition, filter_condition, projection = checked
    assert condition is not None
    table = yield from call.api.catalog.find(
        call, request.table_name, AccessLevel.READ, request.index_name
    )
    index = yield from _index_of(call, request, table)
    schema = table.schema if index is None else index.schema
    storage_key = None if start is None else storage_key_of_start(table, index, start)
    key_range = condition.range(schema)
    if start is not None:
        check_start(start, schema, condition)
    _check_filter(request, filter_condition, schema)
    _check_projected(request, index, filter_condition, projection)
    table.check_scalars(placeholders.nested)
    partition_key = schema.partition_key(key_range.partition)
    if len(partition_key) > HASH_BYTES_MAX:
        raise too_long(is_range=False)
    source = table.id if index is None else index.id
    prefix = call.node.requests.locator.engine_key(source, partition_key, b"")
    first, end = key_range.sort_keys(schema) if index is None else key_range.entries(schema)
    low, high = prefix + first, end_of_key(prefix) if end is None else prefix + end
    reverse = request.scan_index_forward is False
    if storage_key is not None:
        key = prefix + storage_key[1]
        low, high = (low, key) if reverse else (key + b"\0", high)
    page = _PageBuilder(request, table, index, filter_condition, projection)
    if max(len(first), len(end or b"")) >= SORT_KEY_PREFIX_BYTES:
        page.keys = condition
    while low < high and not page.is_full:
        (payload,) = yield from call.send_all([call.scan_request(source, low, high, reverse)])
        assert payload is not None
        read = decode_scan_result(payload)
        low, high = (low, read.start) if reverse else (read.end, high)
        yield from _add_to_page(call, page, read, partition_key)
        if low < high and not page.is_full:
            yield from call.pause(0)  # Let other requests run.
    return page.answer()


def _checked_query(body: bytes) -> tuple[Query, _Checked]:
    request = decode(Query, body)
    check_kinds(
        request,
        ("ProjectionExpression", "FilterExpression", "KeyConditionExpression"),
        ("AttributesToGet", "QueryFilter", "ConditionalOperator", "KeyConditions"),
    )
    start, placeholders = _start_and_placeholders(request)
    keys = request.key_condition_expression
    if keys is None and request.key_conditions is None:
        raise invalid(
            "Either the KeyConditions or KeyConditionExpression parameter must be specified in the"
            " request."
        )
    root = None if keys is None else parse_key_condition(keys, placeholders)
    filter_condition = _filter_of(request, placeholders, request.query_filter)
    projection = projection_of(request, placeholders)
    placeholders.check_all_used()
    if root is not None:
        condition = key_condition(root)
    else:
        condition = legacy_parameters.key_condition(msgspec.to_builtins(request.key_conditions))
    try:
        _check_select(request, projection)
    except Failure as failure:
        raise with_error_count(failure) from None
    return request, _Checked(start, placeholders, condition, filter_condition, projection)


def _start_and_placeholders(request: Page) -> tuple[Item | None, Placeholders]:
    start = None
    if request.exclusive_start_key is not None:
        start = checked_start(request.exclusive_start_key)
    names, values = request.expression_attribute_names, request.expression_attribute_values
    return start, placeholders_of(names, values)


def _check_filter(request: Query, condition: Condition | None, schema: KeySchema) -> None:
    """Reject a filter on a key attribute, which belongs in the key condition."""
    filtered = () if condition is None else condition.attributes
    for name in schema.names:
        if name in filtered:
            kind = "Filter Expression" if request.filter_expression is not None else "QueryFilter"
            raise invalid(
                f"{kind} can only contain non-primary key attributes: Primary key attribute: {name}"
            )


# Scan.


def scan(call: ApiCall) -> Steps[bytes]:
    """Handle Scan."""
    request, checked = yield from call.compute(call.body, lambda: _checked_scan(call.body))
    start, placeholders, _, filter_condition, projection = checked
    low, high = _segment(request)
    table = yield from call.api.catalog.find(
        call, request.table_name, AccessLevel.READ, request.index_name
    )
    index = yield from _index_of(call, request, table)
    _check_projected(request, index, filter_condition, projection)
    table.check_scalars(placeholders.nested)
    if start is not None:
        low = _scan_after(call, table, index, request, start, low, high)
    page = _PageBuilder(request, table, index, filter_condition, projection)
    yield from _read_ring(call, page, low, high)
    return page.answer()


def _checked_scan(body: bytes) -> tuple[Scan, _Checked]:
    request = decode(Scan, body)
    check_kinds(
        request,
        ("ProjectionExpression", "FilterExpression"),
        ("AttributesToGet", "ScanFilter", "ConditionalOperator"),
    )
    start, placeholders = _start_and_placeholders(request)
    filter_condition = _filter_of(request, placeholders, request.scan_filter)
    projection = projection_of(request, placeholders)
    placeholders.check_all_used()
    _check_select(request, projection)
    return request, _Checked(start, placeholders, None, filter_condition, projection)


def _segment(request: Scan) -> tuple[bytes, bytes]:
    """Return the range of storage keys that the requested segment of a parallel Scan covers."""
    total, segment = request.total_segments, request.segment
    if total is None and segment is None:
        total, segment = 1, 0
    if segment is None:
        raise invalid(
            "The Segment parameter is required but was not present in the request when parameter"
            " TotalSegments is present"
        )
    if total is None:
        raise invalid(
            "The TotalSegments parameter is required but was not present in the request when"
            " Segment parameter is present"
        )
    if segment >= total:
        raise invalid(
            "The Segment parameter is zero-based and must be less than parameter TotalSegments:"
            f" Segment: {segment} is not less than TotalSegments: {total}"
        )
    return ring_segment_start(segment, total), ring_segment_start(segment + 1, total)


def _scan_after(
    call: ApiCall,
    table: DynamoTable,
    index: SecondaryIndex | None,
    request: Scan,
    start: Item,
    low: bytes,
    high: bytes,
) -> bytes:
    """Return the storage key at which a Scan continues after its ExclusiveStartKey."""
    source = table.id if index is None else index.id
    storage_key = storage_key_of_start(table, index, start, is_scan=True)
    key = call.node.requests.locator.engine_key(source, *storage_key)
    if not low <= key < high:
        raise invalid(
            f"{START_INVALID}: Invalid ExclusiveStartKey. Please use ExclusiveStartKey with correct"
            f" Segment. TotalSegments: {request.total_segments} Segment: {request.segment}"
        )
    return key + b"\0"


def _read_ring(call: ApiCall, page: _PageBuilder, low: bytes, high: bytes) -> Steps[None]:
    """Fill a page with the items between two storage keys, in the order of the hash ring."""

    def take(read: LeaderScanResult) -> Steps[bool]:
        return (yield from _add_to_page(call, page, read))

    source = page.table.id if page.index is None else page.index.id
    yield from walk_ring(call, source, low, high, take, wants_all=not page.limit)
