"""GetItem, PutItem, UpdateItem and DeleteItem."""

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.session import REFUSED
from tests.support.api_model.dynamodb.syntax import Expressions, projection_members, write_members
from tests.support.api_model.model.item_table import CONDITION_FAILED
from tests.support.api_model.model.items import project, typed_item

COUNTED = ("TOTAL", "INDEXES")
RETURN_VALUES = (None, "NONE", "ALL_OLD", "ALL_NEW", "UPDATED_OLD", "UPDATED_NEW")


def draw_read(s, is_legacy):
    """Return the paths that a read selects, or None for all, and the members that say so."""
    paths, expressions = None, Expressions()
    if s.deal(("projects", is_legacy), False, True, True):
        paths = choices.draw_projection(s, ["id", *choices.POOLS], not is_legacy)
    return paths, projection_members(paths, is_legacy, expressions) | expressions.placeholders()


def shown(item, paths=None):
    return None if item is None else typed_item(project(item, paths))


def returned(mode, write, effect):
    """Return the attributes that ReturnValues asks for, or None if there are none."""
    if mode in (None, "NONE"):
        return None
    item, paths = effect.old if mode.endswith("OLD") else effect.new, None
    if mode.startswith("UPDATED"):
        paths = [one.path for one in write.content if one.operator != "REMOVE" or "OLD" in mode]
    return shown(item, paths) or None


def draw_on_failure(s, write, effect):
    """Choose ReturnValuesOnConditionCheckFailure. Return it, and the item that it asks for."""
    matters = effect.failure == CONDITION_FAILED and effect.old is not None
    is_wanted = s.deal(("on failure", write.kind, matters), False, True)
    mode = "ALL_OLD" if is_wanted else s.deal("nothing on failure", None, "NONE")
    item = shown(effect.old) if is_wanted and matters else None
    return {"ReturnValuesOnConditionCheckFailure": mode}, item


@exercise(rounds=12)
def get_item(s):
    table = s.table()
    key = choices.draw_key(s, table)
    paths, request = draw_read(s, s.deal("legacy", False, True))
    mode, is_consistent = s.capacity_mode(), s.deal("consistent", None, False, True, True)
    request |= {
        "TableName": table.name,
        "Key": typed_item(key),
        "ConsistentRead": is_consistent,
        "ReturnConsumedCapacity": mode,
    }
    expected = {"Item": shown(table.get(key), paths)}
    if mode in COUNTED:
        expected["ConsumedCapacity"] = table.capacity(mode, table.read_usage(key, is_consistent))
    s.expect("GetItem", request, expected)


def _write(s, kind):
    """Send a write with a condition that fails, and then with one that holds, or with none."""
    table, syntax = s.table(), s.deal("syntax", "expressions", "expressions", "legacy", "oldest")
    key, is_legacy = choices.draw_key(s, table), syntax != "expressions"
    operators = choices.LEGACY_ACTIONS if is_legacy else choices.EXPRESSION_ACTIONS
    write = choices.draw_write(s, table, kind, key, operators)
    for holds in (False, s.deal("conditional", True, True, None)):
        condition = None
        if holds is not None:
            condition = choices.condition_that(s, holds, table.get(key), is_legacy)
        while syntax == "oldest" and condition and not _has_oldest_form(condition):
            condition = choices.condition_that(s, holds, table.get(key), is_legacy)
        _send(s, table, write._replace(condition=condition), syntax)
        s.check_item(table, key)


def _has_oldest_form(condition):
    comparisons = getattr(condition, "conditions", [condition])
    return any(one.operator in ("=", "attribute_not_exists") for one in comparisons)


def _send(s, table, write, syntax):
    effect = table.effect(write)
    modes = RETURN_VALUES if write.kind == "Update" else (*RETURN_VALUES[:3], "ALL_OLD")
    mode = s.deal(("return", effect.failure), *modes)
    capacity, metrics = s.capacity_mode(), s.deal("metrics", None, "NONE", "SIZE", "SIZE")
    request, old_item = draw_on_failure(s, write, effect)
    request |= write_members(table, write, syntax) | {
        "ReturnValues": mode,
        "ReturnConsumedCapacity": capacity,
        "ReturnItemCollectionMetrics": metrics,
    }
    if effect.failure == CONDITION_FAILED:
        expected = {"Error": "ConditionalCheckFailedException", "Item": old_item}
    elif effect.failure:
        expected = REFUSED
    else:
        expected = {"Attributes": returned(mode, write, effect)}
        if capacity in COUNTED:
            expected["ConsumedCapacity"] = table.capacity(capacity, table.write_usage(effect))
        if metrics == "SIZE":
            expected["ItemCollectionMetrics"] = table.collection_metrics(write.key)
    s.expect(f"{write.kind}Item", request, expected)
    table.apply(effect)


@exercise(rounds=12)
def put_item(s):
    _write(s, "Put")


@exercise(rounds=24)
def update_item(s):
    _write(s, "Update")


@exercise(rounds=12)
def delete_item(s):
    _write(s, "Delete")
    # Without new items, a series of deletions would leave nothing to delete.
    table = s.table()
    s.put_all(table, [choices.draw_item(s, choices.draw_key(s, table))])
