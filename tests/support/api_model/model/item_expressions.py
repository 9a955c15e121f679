"""The meaning of DynamoDB's conditions and updates, whichever syntax a request uses for them."""

import operator
from copy import deepcopy
from typing import Any, NamedTuple

from tests.support.api_model.model.items import MISSING, ORDERED, are_equal, type_of, value_at

ORDERINGS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


class Invalid(Exception):
    """An update cannot be applied to the item, for example because an operand is missing."""


class Comparison(NamedTuple):
    path: tuple
    operator: str
    operands: tuple = ()

    def holds(self, item):
        value = value_at(item, self.path)
        operand = self.operands[0] if self.operands else None
        match self.operator:
            case "attribute_exists":
                return value is not MISSING
            case "attribute_not_exists":
                return value is MISSING
            case "attribute_type":
                return type_of(value) == operand
            case "=" | "IN":
                return any(are_equal(value, one) for one in self.operands)
            case "<>":
                return not are_equal(value, operand)
            case "BETWEEN":
                return _ordered(value, ">=", operand) and _ordered(value, "<=", self.operands[1])
            case "begins_with":
                return type(value) is type(operand) and value.startswith(operand)
            case "contains":
                return _contains(value, operand)
            case "not_contains":
                return value is not MISSING and not _contains(value, operand)
            case "size":
                return hasattr(value, "__len__") and len(value) == operand
        return _ordered(value, self.operator, operand)


def _ordered(value, sign, operand):
    # Python orders strings by code point, which is also the order of their UTF-8 bytes.
    is_comparable = type_of(value) == type_of(operand) and type_of(value) in ORDERED
    return is_comparable and ORDERINGS[sign](value, operand)


def _contains(value, operand):
    if isinstance(value, str | bytes):
        return type(value) is type(operand) and operand in value
    return isinstance(value, frozenset | list) and any(are_equal(one, operand) for one in value)


class Combination(NamedTuple):
    operator: str  # AND, OR or NOT
    conditions: tuple

    def holds(self, item):
        results = [condition.holds(item) for condition in self.conditions]
        return {"AND": all(results), "OR": any(results), "NOT": not any(results)}[self.operator]


class Action(NamedTuple):
    """One action of an update. The operand of ``copy`` is a path."""

    path: tuple
    operator: str
    operand: Any = None

    def result(self, item):
        """Return the new value of the path. Raises ``Invalid``."""
        value, operand = value_at(item, self.path), self.operand
        match self.operator:
            case "SET":
                return operand
            case "REMOVE":
                return MISSING
            case "if_not_exists":
                return operand if value is MISSING else value
            case "copy":
                if (source := value_at(item, operand)) is MISSING:
                    raise Invalid
                return source
            case "ADD" if value is MISSING:
                return operand
            case "DELETE" if value is MISSING:
                return MISSING
        if type_of(value) != type_of(operand):
            raise Invalid
        if self.operator in ("-", "DELETE"):
            difference = value - operand
            return MISSING if difference == frozenset() else difference
        return value | operand if isinstance(value, frozenset) else value + operand


def updated(item, actions):
    """Apply actions on different attributes, all of which read the item as it was before."""
    new = deepcopy(item)
    for action in actions:
        parent, last = value_at(new, action.path[:-1]), action.path[-1]
        if not isinstance(parent, dict if isinstance(last, str) else list):
            raise Invalid
        result, exists = action.result(item), value_at(item, action.path) is not MISSING
        if result is MISSING:
            if exists:
                del parent[last]
        elif exists or isinstance(parent, dict):
            parent[last] = result
        else:
            parent.append(result)
    return new
