"""PartiQL: ExecuteStatement, BatchExecuteStatement and ExecuteTransaction."""

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.batches import Totals, draw_targets
from tests.support.api_model.dynamodb.pages import draw_key_condition, draw_source, page_usage
from tests.support.api_model.dynamodb.session import REFUSED, check, in_any_order
from tests.support.api_model.dynamodb.single_items import (
    COUNTED,
    RETURN_VALUES,
    draw_on_failure,
    returned,
    shown,
)
from tests.support.api_model.dynamodb.syntax import Statement
from tests.support.api_model.dynamodb.transactions import add_read, commit, draw_totals
from tests.support.api_model.model.item_expressions import Combination, Comparison
from tests.support.api_model.model.item_table import CONDITION_FAILED, INVALID
from tests.support.api_model.model.items import typed

KINDS = ("Put", "Update", "Delete")
EXISTS = Comparison(("id",), "attribute_exists")
ABSENT = Comparison(("id",), "attribute_not_exists")
DUPLICATE = "DuplicateItem"


# Writes.


def _draw_target(s, table, kind, holds, taken=()):
    """Prefer a key for which a statement can have the wanted outcome."""
    keys = [key for key in choices.all_keys(table) if (table, key) not in taken]
    must_exist = not (kind == "Put" and holds)
    return s.random.choice([key for key in keys if bool(table.get(key)) == must_exist] or keys)


def _draw_write(s, table, kind, key, holds, may_return=True):
    """Return the members of a statement, its effect, and the item that its response must have."""
    write = choices.draw_write(s, table, kind, key, choices.STATEMENT_ACTIONS, must_be_valid=True)
    statement, name, mode = Statement(), f'"{table.name}"', None
    if kind == "Put":
        text, condition = f"INSERT INTO {name} VALUE {statement.value(write.content)}", ABSENT
    else:
        where = choices.condition_that(s, holds, table.get(key))
        condition = Combination("AND", (EXISTS, where))
        if kind == "Update":
            text = f"UPDATE {name} {statement.update(write.content)}{statement.where(key, where)}"
        elif kind == "Delete":
            text = f"DELETE FROM {name}{statement.where(key, where)}"
            condition = Combination("OR", (ABSENT, where))
        else:
            text = f"EXISTS(SELECT * FROM {name}{statement.where(key, where)})"
        modes = RETURN_VALUES[2:] if kind == "Update" else ["ALL_OLD"]
        if may_return and (mode := s.deal(("returning", holds), None, *modes)):
            text += f" RETURNING {mode.replace('UPDATED', 'MODIFIED').replace('_', ' ')} *"
    effect = table.effect(write._replace(condition=condition))
    members, old_item = draw_on_failure(s, write, effect)
    if effect.failure and kind == "Put":
        effect = effect._replace(failure=DUPLICATE)
    item = old_item if effect.failure else returned(mode, write, effect)
    return members | statement.members(text), effect, item


@exercise(rounds=12)
def write_by_statement(s):
    table, kind = s.table(), s.deal("kind", *KINDS, "Update")
    for holds in (False, True):
        key, mode = _draw_target(s, table, kind, holds), s.capacity_mode()
        members, effect, item = _draw_write(s, table, kind, key, holds)
        expected = {"Items": [item] if item else []}
        if effect.failure in (CONDITION_FAILED, DUPLICATE):
            expected = {"Error": f"{effect.failure}Exception", "Item": item}
        elif effect.failure == INVALID:
            expected = REFUSED
        elif mode in COUNTED:
            expected["ConsumedCapacity"] = table.capacity(mode, table.write_usage(effect))
        s.expect("ExecuteStatement", members | {"ReturnConsumedCapacity": mode}, expected)
        table.apply(effect)
        s.check_item(table, key)


def _draw_writes(s, kinds, failing, may_return):
    """Draw a statement of each kind, on different items. The one of the kind ``failing`` fails."""
    targets, writes = [], []
    for table, kind in zip(sorted(s.both_tables() * 2, key=lambda t: t.name), kinds, strict=False):
        key = _draw_target(s, table, kind, kind != failing, targets)
        targets.append((table, key))
        writes.append((table, key, *_draw_write(s, table, kind, key, kind != failing, may_return)))
    return writes


@exercise(rounds=6)
def write_by_batch_of_statements(s):
    totals, responses = Totals(s.capacity_mode()), []
    writes = _draw_writes(s, s.random.sample(KINDS, 3), s.deal("failing", *KINDS), True)
    for table, key, _, effect, item in writes:
        if effect.failure:
            error = {"Code": effect.failure, "Item": item}
            responses.append({"TableName": table.name, "Error": error})
        else:
            responses.append({"TableName": table.name, "Item": item})
            totals.add(table, key, table.write_usage(effect))
            table.apply(effect)
    request = {"Statements": [members for _, _, members, _, _ in writes]} | totals.request
    s.expect("BatchExecuteStatement", request, {"Responses": responses} | totals.response())
    for table, key, *_ in writes:
        s.check_item(table, key)


@exercise(rounds=4)
def write_by_transaction_of_statements(s):
    kinds = s.random.sample((*KINDS, "ConditionCheck"), 4)
    for failing in (s.deal("failing", *KINDS, "ConditionCheck"), None):
        totals, writes = draw_totals(s, has_metrics=False), _draw_writes(s, kinds, failing, False)
        statements, effects, reasons = [], [], []
        for table, key, members, effect, item in writes:
            statements.append(members)
            effects.append((table, effect))
            reasons.append({"Code": effect.failure or "None", "Item": item})
            totals.add(table, key, table.write_usage(effect, is_transaction=True))
        request = {"TransactStatements": statements} | totals.request
        response = {"Responses": []} | totals.response()
        commit(s, "ExecuteTransaction", request, effects, reasons, response)
    for table, key, *_ in writes:
        s.check_item(table, key)


# Reads.


def _draw_columns(s, statement, names=tuple(choices.POOLS)):
    if s.deal("all columns", False, True):
        return None, "*"
    paths = [("id",), *choices.draw_projection(s, names, may_be_nested=False)]
    return paths, statement.projection(paths)


def _draw_get(s, table, key):
    """Return the members of a SELECT of one item, and the row that it must return."""
    statement, item, condition = Statement(), table.get(key), None
    paths, columns = _draw_columns(s, statement)
    if (holds := s.deal("holds", None, True, False)) is not None:
        condition = choices.condition_that(s, holds, item)
    text = f'SELECT {columns} FROM "{table.name}"{statement.where(key, condition)}'
    return statement.members(text), None if holds is False else shown(item, paths)


@exercise(rounds=6)
def read_by_batch_of_statements(s):
    totals, statements, responses = Totals(s.capacity_mode()), [], []
    for table, key in draw_targets(s):
        members, row = _draw_get(s, table, key)
        is_consistent = s.deal("consistent", None, False, True)
        statements.append(members | {"ConsistentRead": is_consistent})
        responses.append({"TableName": table.name, "Item": row})
        totals.add(table, key, table.read_usage(key, is_consistent))
    request = {"Statements": statements} | totals.request
    s.expect("BatchExecuteStatement", request, {"Responses": responses} | totals.response())


@exercise(rounds=5)
def read_by_transaction_of_statements(s):
    totals, statements, responses = Totals(s.capacity_mode(), kind="Read"), [], []
    for table, key in draw_targets(s):
        members, row = _draw_get(s, table, key)
        statements.append(members)
        responses.append({"Item": row})
        add_read(totals, table, key)
    request = {"TransactStatements": statements} | totals.request
    s.expect("ExecuteTransaction", request, {"Responses": responses} | totals.response())


@exercise(rounds=16)
def select(s):
    source, statement = draw_source(s), Statement()
    names = [name for name in choices.POOLS if name in (source.included or choices.POOLS)]
    paths, columns = _draw_columns(s, statement, names)
    keys = draw_key_condition(s, source) if s.deal("has key", False, True, True) else None
    conditions = list(getattr(keys, "conditions", [keys] if keys else []))
    names = [name for name in names if name not in source.keys]
    if names and s.deal("filters", False, True):
        item = s.random.choice(source.items(keys) or [{}])
        conditions.append(choices.draw_condition(s, item, False, names))
    where = Combination("AND", tuple(conditions))
    text = f'SELECT {columns} FROM "{source.table.name}"'
    text += f'."{source.index.name}"' if source.index else ""
    text += f" WHERE {statement.condition(where)}" if conditions else ""
    items, sort_key, order = source.items(where), source.keys[-1], None
    if keys and not paths and (order := s.deal("order", None, "ASC", "DESC", "DESC")):
        text += f' ORDER BY "{sort_key}" {order}'
    request = statement.members(text) | {
        "ConsistentRead": None if source.is_global else s.deal("consistent", None, False, True),
        "Limit": s.deal("limit", None, None, 1, 2, len(choices.PARTITIONS) * 6),
    }
    # How many items a condition on the sort key makes a SELECT read is not specified.
    is_predictable = request["Limit"] is None and not isinstance(keys, Combination)
    mode = s.deal("capacity", *COUNTED) if is_predictable else None
    rows, page = _select_pages(s, request | {"ReturnConsumedCapacity": mode}, len(source.items()))
    expected = [shown(source.entry(item), paths) for item in items]
    check(f"the result of {request}", in_any_order(rows), in_any_order(expected))
    if order:
        values = sorted((item[sort_key] for item in items), reverse=order == "DESC")
        check(f"the order of {request}", [row[sort_key] for row in rows], [*map(typed, values)])
    usage = page_usage(source, source.items(keys), request["ConsistentRead"])
    capacity = mode and source.table.capacity(mode, usage)
    check(f"the capacity of {request}", page.get("ConsumedCapacity"), capacity)


def _select_pages(s, request, item_count):
    """Return the rows of all pages, and the last page."""
    rows = []
    for _ in range(item_count + 2):
        page = s.call("ExecuteStatement", **request)
        check(f"a page of {request}", page["Items"], page["Items"][: request["Limit"]])
        rows += page["Items"]
        if "NextToken" not in page:
            break
        request = request | {"NextToken": page["NextToken"]}
    check(f"the token after more pages of {request} than items", page.get("NextToken"), None)
    return rows, page
