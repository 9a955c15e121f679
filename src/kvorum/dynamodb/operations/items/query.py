"""Query and Scan, which return pages of items in sort key order or in ring order."""

from typing import NamedTuple

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import (
    Failure,
    invalid,
    invalid_parameter,
    malformed,
    with_error_count,
)
from kvorum.dynamodb.operations.expressions import legacy_parameters
from kvorum.dynamodb.operations.expressions.conditions import Condition, parse_condition
from kvorum.dynamodb.operations.expressions.document_paths import Projection
from kvorum.dynamodb.operations.expressions.key_conditions import (
    KeyCondition,
    key_condition,
    parse_key_condition,
)
from kvorum.dynamodb.operations.expressions.placeholders import Placeholders
from kvorum.dynamodb.operations.items.index_reads import IndexReader
from kvorum.dynamodb.operations.items.page_builder import PageBuilder
from kvorum.dynamodb.operations.items.pagination import (
    START_INVALID,
    check_position,
    check_start,
    checked_start,
    position_in,
    storage_key_of_start,
)
from kvorum.dynamodb.operations.items.single_item import check_kinds, placeholders_of, projection_of
from kvorum.dynamodb.operations.key_reports import report_page
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.key_encoding import HASH_BYTES_MAX, KeySchema, too_long
from kvorum.dynamodb.operations.schema.request_types import Page, Query, Scan
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.commit_records import resolve_locks
from kvorum.dynamodb.operations.store.table_scan import ring_segment_start, walk_ring
from kvorum.dynamodb.operations.tables.backfill import index_of
from kvorum.features.atomic.leader_scan import WANTED_MAX
from kvorum.model.users import AccessLevel
from kvorum.protocol.replicas.scanner import ROWS_MAX
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.wire.scan_result import LeaderScanResult, decode_scan_result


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
    index = yield from index_of(call, table, request.index_name, type(request).__name__)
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
    call: ApiCall, page: PageBuilder, read: LeaderScanResult, entries: IndexReader | None
) -> Steps[None]:
    """Add the items of a scan result to a page. For an index, the result holds index entries."""
    call.charge(len(read.rows))
    if not read.rows:
        page.skipped += ROWS_MAX
    if entries is not None:
        yield from entries.add(read)
    else:
        values = yield from resolve_locks(call, [value for _, value in read.rows])
        yield from page.add(call, [value for value in values if value is not None])


def _limit_work(
    call: ApiCall, page: PageBuilder, arrived: bytes, entries: IndexReader | None
) -> None:
    """End a page that has cost too much. The read has arrived at the engine key ``arrived``."""
    if entries is None:
        page.limit_work(call, arrived)
    else:
        entries.limit_work(arrived)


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
    position = position_in(table, start)
    if position is not None:
        start = None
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
    elif position is not None:
        check_position(position, low, high)
        low, high = (low, position) if reverse else (position, high)
    if call.node.key_observers:
        report_page(call, table, index, key_range.partition)
    hooks = call.hooks
    view = None if hooks is None else hooks.page_view(request, table, index, (low, high), reverse)
    if view is not None and view.sorted_range is not None:
        low, high = view.sorted_range
    page = PageBuilder(request, table, index, filter_condition, projection, view)
    yield from _read_partition(call, page, partition_key, low, high, reverse)
    return (yield from page.response(call))


def _read_partition(
    call: ApiCall, page: PageBuilder, partition_key: bytes, low: bytes, high: bytes, reverse: bool
) -> Steps[None]:
    """Fill a page with the items of one partition key that are between two storage keys."""
    index = page.index
    source = page.table.id if index is None else index.id
    entries: IndexReader | None = None
    if index is not None:
        entries = IndexReader(call, page, index, (low, high), partition_key, reverse)
        low, high = entries.entry_range
    while low < high and not page.is_full:
        wanted = page.wanted(WANTED_MAX) if entries is None else entries.wanted(WANTED_MAX)
        chunk_request = call.scan_request(source, low, high, reverse, wanted)
        (payload,) = yield from call.send_all([chunk_request])
        assert payload is not None
        read = decode_scan_result(payload)
        low, high = (low, read.start) if reverse else (read.end, high)
        yield from _add_to_page(call, page, read, entries)
        if low < high and not page.is_full:
            _limit_work(call, page, high if reverse else low, entries)
            yield from call.pause(0)  # Let other requests run.
    if entries is not None:
        yield from entries.finish()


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
    if (position := position_in(table, start)) is not None:
        check_position(position, low, high)
        low = position
    elif start is not None:
        low = _scan_after(call, table, index, request, start, low, high)
    if call.node.key_observers:
        report_page(call, table, index, [])
    hooks = call.hooks
    view = None if hooks is None else hooks.page_view(request, table, index, (low, high), False)
    if view is not None and view.sorted_range is not None:
        low, high = view.sorted_range
    page = PageBuilder(request, table, index, filter_condition, projection, view)
    yield from _read_ring(call, page, low, high)
    return (yield from page.response(call))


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


def _read_ring(call: ApiCall, page: PageBuilder, low: bytes, high: bytes) -> Steps[None]:
    """Fill a page with the items between two storage keys, in the order of the hash ring."""
    entries = None if page.index is None else IndexReader(call, page, page.index, (low, high))
    if entries is not None:
        low, high = entries.entry_range

    def take(read: LeaderScanResult) -> Steps[bool]:
        yield from _add_to_page(call, page, read, entries)
        if read.end.ljust(len(high), b"\0") < high:
            _limit_work(call, page, read.end, entries)
        return page.is_full

    source = page.table.id if page.index is None else page.index.id
    yield from walk_ring(
        call,
        source,
        low,
        high,
        take,
        wants_all=not page.limit,
        from_leaders=False,
        limit=page.limit,
    )
    if entries is not None:
        yield from entries.finish()
