"""Every operator on every boundary, in each syntax. Other exercises meet these only by chance."""

from itertools import product

from tests.support.api_model.dynamodb import choices, exercise
from tests.support.api_model.dynamodb.session import REFUSED, check, in_any_order
from tests.support.api_model.dynamodb.single_items import shown
from tests.support.api_model.dynamodb.syntax import (
    Expressions,
    Statement,
    legacy_conditions,
    write_members,
)
from tests.support.api_model.model.item_expressions import Action, Combination, Comparison
from tests.support.api_model.model.item_table import Write

SYNTAXES = ("expressions", "legacy", "statement")
# For each operator of updates: an attribute's value, and operands for it.
UPDATES = {
    "SET": (1, [2]),
    "REMOVE": (1, [None]),
    "ADD": (frozenset("ab"), [frozenset("bc"), frozenset([1])]),
    "DELETE": (frozenset("ab"), [frozenset("bc"), frozenset("ab")]),
    "+": (1, [-3]),
    "-": (1, [3]),
    "list_append": ([1], [[2, 3], []]),
    "if_not_exists": (None, [2]),
    "copy": (1, [("other",), ("missing",)]),
}


def _comparisons(path, kind, operators):
    """Compare with values that have a smaller and a larger neighbor in their pool."""
    low, _, high = choices.SCALARS[kind][1:4]
    for operator in operators:
        if operator in ("BETWEEN", "IN"):
            yield Comparison(path, operator, (low, high))
        elif operator.endswith("exists"):
            yield Comparison(path, operator)
        elif operator in ("attribute_type", "size"):
            yield Comparison(path, operator, (2 if operator == "size" else kind,))
        elif operator != "begins_with" or kind != "N":
            yield Comparison(path, operator, (low,))


def _read(s, table, syntax, condition, is_forward=None):
    """Use a condition as the filter of a Scan or, with a direction, as that of a Query's keys."""
    if syntax == "statement":
        statement = Statement()
        text = f'SELECT * FROM "{table.name}" WHERE {statement.condition(condition)}'
        if is_forward is not None:
            text += f" ORDER BY part {'ASC' if is_forward else 'DESC'}"
        return s.call("ExecuteStatement", **statement.members(text))["Items"]
    is_query = is_forward is not None
    if syntax == "legacy":
        members = {"KeyConditions" if is_query else "ScanFilter": legacy_conditions(condition)[0]}
    else:
        expressions, name = Expressions(), "KeyCondition" if is_query else "Filter"
        members = {f"{name}Expression": expressions.condition(condition)}
        members |= expressions.placeholders()
    members |= {"TableName": table.name, "ScanIndexForward": is_forward}
    return s.call("Query" if is_query else "Scan", **members)["Items"]


@exercise(rounds=3)
def filter_with_each_operator(s):
    syntax, table = s.deal("syntax", *SYNTAXES), s.new_table("N", is_empty=True)
    values = [one for pool in choices.SCALARS.values() for one in pool]
    # AWS does not specify in which unit it measures the size of non-ASCII text.
    values = [one for one in values if not isinstance(one, str) or one.isascii()]
    values += ["cab", True, None, frozenset([-1, 2]), frozenset(["ab"]), ["ab", -1], {"ab": -1}]
    items = [{"id": "a", "part": at, "value": value} for at, value in enumerate(values)]
    s.put_all(table, [*items, {"id": "a", "part": -1}])
    extra = ["not_contains"] if syntax == "legacy" else ["attribute_type", "size"]
    for kind in choices.SCALARS:
        for condition in _comparisons(("value",), kind, (*choices.OPERATORS, *extra)):
            expected = [shown(item) for item in table.items() if condition.holds(item)]
            actual = _read(s, table, syntax, condition)
            check(f"{syntax} {condition}", in_any_order(actual), in_any_order(expected))


@exercise(rounds=3)
def query_with_each_operator(s):
    kind = s.deal("sort", *choices.SCALARS)
    table = s.new_table(kind, is_empty=True)
    s.put_all(table, keys := choices.all_keys(table))
    bounds = _comparisons(("part",), kind, choices.KEY_OPERATORS)
    for bound, syntax, is_forward in product(bounds, SYNTAXES, (True, False)):
        condition = Combination("AND", (Comparison(("id",), "=", ("a",)), bound))
        expected = [shown(key) for key in keys if condition.holds(key)][:: 1 if is_forward else -1]
        check(f"{syntax} {condition}", _read(s, table, syntax, condition, is_forward), expected)


@exercise(rounds=3)
def update_with_each_operator(s):
    """Apply each operator to an attribute that exists, and to one that does not."""
    syntax, table = s.deal("syntax", *SYNTAXES), s.plain_table()
    key = choices.draw_key(s, table)
    for operator in choices.LEGACY_ACTIONS if syntax == "legacy" else UPDATES:
        value, operands = UPDATES[operator]
        for operand, name in product(operands, ("value", "new")):
            s.put_all(table, [key | {"value": value, "other": 7}])
            write = Write("Update", key, [Action((name,), operator, operand)])
            if syntax == "statement":
                statement = Statement()
                text = f'UPDATE "{table.name}" {statement.update(write.content)}'
                request = statement.members(text + statement.where(key))
                operation, response = "ExecuteStatement", {"Items": []}
            else:
                operation, request, response = "UpdateItem", write_members(table, write, syntax), {}
            effect = table.effect(write)
            s.expect(operation, request, REFUSED if effect.failure else response)
            table.apply(effect)
            s.check_item(table, key)
