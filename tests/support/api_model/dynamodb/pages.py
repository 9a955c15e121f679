"""Query and Scan.

The order of a Scan is not specified, nor that of items with the same index key. A plain read of the
whole range therefore comes first. Its items are judged, and its order then predicts every page.
"""

from collections import Counter
from typing import Any, NamedTuple

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.session import REFUSED, check, in_any_order, text_of
from tests.support.api_model.dynamodb.single_items import COUNTED, shown
from tests.support.api_model.dynamodb.syntax import (
    Expressions,
    legacy_conditions,
    projection_members,
)
from tests.support.api_model.model.item_expressions import Combination, Comparison
from tests.support.api_model.model.item_table import TABLE, read_units
from tests.support.api_model.model.items import MISSING, only, size_of_item, typed_item


class Source(NamedTuple):
    """A table, or one of its indexes."""

    table: Any
    index: Any

    @property
    def keys(self):
        return (self.index or self.table).keys

    @property
    def members(self):
        return {"TableName": self.table.name, "IndexName": self.index and self.index.name}

    @property
    def is_global(self):
        return self.index is not None and self.index.is_global

    @property
    def included(self):
        return self.index and self.index.attributes

    def items(self, condition=None):
        items = self.table.items(self.index)
        return [item for item in items if condition is None or condition.holds(item)]

    def entry(self, item):
        return self.index.entry(item) if self.index else item

    def position(self, item):
        return typed_item(only(item, (*self.table.keys, *self.keys)))


def draw_source(s):
    name = s.deal("source", "plain", "indexed", "local", "global")
    table = s.plain_table() if name == "plain" else s.indexed_table()
    return Source(table, next((index for index in table.indexes if index.name == name), None))


def draw_key_condition(s, source):
    """Select a partition, and often a range whose bounds are sort keys of its items."""
    partition, *sort = source.keys
    pools = {name: choices.SCALARS[source.table.types[name]] for name in source.keys}
    values = [item[partition] for item in source.items()] or pools[partition]
    condition = Comparison((partition,), "=", (s.random.choice(values),))
    if not sort:
        return condition
    is_number = source.table.types[sort[0]] == "N"
    operators = choices.KEY_OPERATORS[:-1] if is_number else choices.KEY_OPERATORS
    if (operator := s.deal("key operator", None, None, *operators)) is None:
        return condition
    bounds = [item[sort[0]] for item in source.items(condition)] * 2 + list(pools[sort[0]])
    bound = choices.draw_comparison(s, (sort[0],), operator, MISSING, bounds)
    return Combination("AND", (condition, bound))


def _read_in_order(s, operation, source, request):
    """Return the model's items in the order of a read without limit, filter or projection."""
    page = s.call(operation, **source.members, **request)
    by_entry = {text_of(shown(source.entry(item))): item for item in source.items()}
    unknown = [entry for entry in page["Items"] if text_of(entry) not in by_entry]
    check(f"what {operation} {request} returns beyond the items", unknown, [])
    return [by_entry[text_of(entry)] for entry in page["Items"]]


def _check_same(what, items, expected):
    check(what, *(in_any_order(map(shown, some)) for some in (items, expected)))


@exercise(rounds=32)
def query(s):
    source, is_legacy = draw_source(s), s.deal("legacy", False, True)
    condition = draw_key_condition(s, source)
    request = {"ScanIndexForward": s.deal("forward", None, True, False, False)}
    expressions = Expressions()
    if is_legacy:
        request["KeyConditions"] = legacy_conditions(condition)[0]
    else:
        request["KeyConditionExpression"] = expressions.condition(condition)
    items = _read_in_order(s, "Query", source, request | expressions.placeholders())
    _check_same(f"the result of {condition}", items, source.items(condition))
    order = sorted(
        items, key=lambda item: item[source.keys[-1]], reverse=request["ScanIndexForward"] is False
    )
    check(f"the order of {request}", *([*map(source.position, one)] for one in (items, order)))
    _read_pages(s, "Query", source, items, request, is_legacy, expressions)


@exercise(rounds=16)
def scan(s):
    source, total = draw_source(s), s.deal("segments", None, None, 1, 2, 3)
    requests = [{"TotalSegments": total, "Segment": total and one} for one in range(total or 1)]
    segments = [_read_in_order(s, "Scan", source, request) for request in requests]
    everything = [item for segment in segments for item in segment]
    _check_same(f"the result of {total} segments", everything, source.items())
    request, items = max(zip(requests, segments, strict=True), key=lambda pair: len(pair[1]))
    _read_pages(s, "Scan", source, items, request, s.deal("legacy", False, True), Expressions())


def _draw_options(s, operation, source, items, is_legacy, expressions):
    """Return a filter, the paths of a projection, and the members for them and for Select."""
    # A local index can fetch the attributes that it lacks from the table, and a global one cannot.
    is_limited = source.is_global and source.included is not None
    names = [name for name in choices.POOLS if not is_limited or name in source.included]
    selects = [None, None, "SPECIFIC_ATTRIBUTES", "COUNT", "ALL_ATTRIBUTES"]
    select = s.deal("select", *selects, *["ALL_PROJECTED_ATTRIBUTES"] * bool(source.index))
    condition, paths, members = None, None, {"Select": select}
    if select == "SPECIFIC_ATTRIBUTES" or (select is None and s.deal("projects", False, True)):
        paths = choices.draw_projection(s, ["id", *names], not is_legacy)
    members |= projection_members(paths, is_legacy, expressions)
    if operation == "Query":
        names = [name for name in names if name not in source.keys]
    if names and s.deal(("filters", is_legacy), False, True, True):
        condition = choices.draw_condition(s, s.random.choice(items or [{}]), is_legacy, names)
        if is_legacy:
            entries, members["ConditionalOperator"] = legacy_conditions(condition)
            members[f"{operation}Filter"] = entries
        else:
            members["FilterExpression"] = expressions.condition(condition)
    return condition, paths, members | expressions.placeholders()


def _attributes_in(condition):
    if isinstance(condition, Combination):
        return {name for one in condition.conditions for name in _attributes_in(one)}
    return set() if condition is None else {condition.path[0]}


def _read_pages(s, operation, source, items, request, is_legacy, expressions):
    condition, paths, members = _draw_options(s, operation, source, items, is_legacy, expressions)
    select, mode = members["Select"], s.capacity_mode()
    limit = s.deal("limit", None, 1, 2, "all", "more")
    limit = {"all": len(items) or 1, "more": len(items) + 1}.get(limit, limit)
    request = request | members | source.members | {"Limit": limit, "ReturnConsumedCapacity": mode}
    is_consistent = request["ConsistentRead"] = s.deal("consistent", None, False, True)
    used = _attributes_in(condition) | {path[0] for path in paths or ()}
    fetches = source.included and (select == "ALL_ATTRIBUTES" or not used <= source.included)
    if source.is_global and (is_consistent or fetches):
        s.expect(operation, request, REFUSED)
        return
    while True:
        page, items = items[:limit], items[limit or len(items) :]
        matches = [item for item in page if condition is None or condition.holds(item)]
        expected = {"Count": len(matches), "ScannedCount": len(page)}
        if select != "COUNT":
            is_whole = paths is not None or select == "ALL_ATTRIBUTES"
            expected["Items"] = [
                shown(item if is_whole else source.entry(item), paths) for item in matches
            ]
        # A page that reaches its limit does not look ahead, so the last page can be empty.
        if len(page) == limit:
            expected["LastEvaluatedKey"] = source.position(page[-1])
        if mode in COUNTED:
            usage = page_usage(source, page, is_consistent, fetches)
            expected["ConsumedCapacity"] = source.table.capacity(mode, usage)
        s.expect(operation, request, expected)
        if len(page) != limit:
            return
        request["ExclusiveStartKey"] = expected["LastEvaluatedKey"]


def page_usage(source, items, is_consistent, fetches=False):
    size = sum(size_of_item(source.entry(item)) for item in items)
    usage = Counter({source.index.name if source.index else TABLE: read_units(size, is_consistent)})
    for item in items if fetches else ():
        usage += source.table.read_usage(item, is_consistent)
    return usage
