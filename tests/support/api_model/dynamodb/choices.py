"""Draws keys, items, conditions, updates and projections.

All values come from small pools, so an operand is often exactly an item's value, or next to it.
"""

from decimal import Decimal

from tests.support.api_model.model.item_expressions import Action, Combination, Comparison
from tests.support.api_model.model.item_table import READ_UNIT_BYTES, WRITE_UNIT_BYTES, Write
from tests.support.api_model.model.items import MISSING, ORDERED, size_of_item, type_of, value_at

# In ascending order. Some values are prefixes of others, and the numbers sort differently as text.
SCALARS = {
    "S": ("a", "ab", "b", "é", "\U0001f600"),
    "N": (-10, -1, 0, Decimal("0.5"), 2, 10),
    "B": (b"\0", b"a", b"a\xff", b"b", b"\xff"),
}
PARTITIONS = ("a", "ab")
POOLS = {
    "number": SCALARS["N"],
    "text": ("", *SCALARS["S"]),
    "binary": (b"", *SCALARS["B"]),
    "mixed": (True, False, None, 0, 1, "1", frozenset([b"a"])),
    "names": (frozenset("a"), frozenset("b"), frozenset("ab"), frozenset(["ab", "é"])),
    "numbers": (frozenset([2]), frozenset([2, 10]), frozenset([-1, 0])),
    "list": ([], [2], ["a", 0], [0, "a", [2]]),
    "map": ({}, {"x": 2}, {"x": "a", "y.z": 0}),
    # The keys of the indexes.
    "group": PARTITIONS,
    "rank": SCALARS["N"],
}
INDEX_KEYS = ("group", "rank")
NESTED = {"list": (0, 1, 2), "map": ("x", "y.z")}
ELEMENTS = (0, 2, "a")
KEY_OPERATORS = ("=", "<", "<=", ">", ">=", "BETWEEN", "begins_with")
OPERATORS = (*KEY_OPERATORS, "<>", "IN", "contains", "attribute_exists", "attribute_not_exists")
# Sizes of items at which another capacity unit begins.
SIZES = (WRITE_UNIT_BYTES, WRITE_UNIT_BYTES + 1, READ_UNIT_BYTES, READ_UNIT_BYTES + 1)
# The operators of updates in each syntax, and the attributes that suit them.
ACTIONS = {"SET": tuple(POOLS), "REMOVE": tuple(POOLS), "DELETE": ("names", "numbers")}
LEGACY_ACTIONS = ACTIONS | {"ADD": ("number", "names", "numbers", "rank")}
EXPRESSION_ACTIONS = LEGACY_ACTIONS | {
    "+": ("number", "rank"),
    "-": ("number", "rank"),
    "list_append": ("list",),
    "if_not_exists": ("number", "text", "mixed"),
    "copy": ("mixed",),
}
STATEMENT_ACTIONS = EXPRESSION_ACTIONS | {"ADD": ("names", "numbers")}


class Dealer:
    """Deals options like cards: each comes once before any is repeated, whatever the seed."""

    def __init__(self, random):
        self.random = random
        self._decks = {}

    def deal(self, deck, options):
        cards = self._decks.setdefault((deck, repr(options)), [])
        if not cards:
            cards += self.random.sample(options, len(options))
        return cards.pop()


def all_keys(table):
    partition, *sort = table.keys
    if not sort:
        return [{partition: value} for value in SCALARS[table.types[partition]]]
    sorts = SCALARS[table.types[sort[0]]]
    return [{partition: one, sort[0]: other} for one in PARTITIONS for other in sorts]


def draw_key(s, table):
    return s.random.choice(all_keys(table))


def draw_item(s, key):
    share = s.random.choice((0, 0.6, 0.9, 0.9, 1))
    item = key | {
        name: s.random.choice(pool) for name, pool in POOLS.items() if s.random.random() < share
    }
    return padded(item, s.deal("size", *SIZES)) if s.random.random() < 0.4 else item


def padded(item, size):
    return item | {"padding": "x" * (size - size_of_item(item | {"padding": ""}))}


def _draw_path(s, name, may_be_nested):
    if may_be_nested and name in NESTED and s.random.random() < 0.6:
        return name, s.random.choice(NESTED[name])
    return (name,)


def draw_projection(s, names, may_be_nested):
    chosen = s.random.sample(names, s.random.randint(1, min(4, len(names))))
    paths = [_draw_path(s, name, may_be_nested) for name in chosen]
    # Two elements of a list are returned in the list's order, and not in that of their paths.
    return [("list", 2), *paths] if ("list", 0) in paths else paths


def draw_comparison(s, path, operator, value, pool):
    """Compare with the path's current value, or with other values of its pool."""
    values = [value] * len(pool) * (value is not MISSING) + list(pool)
    if operator in ("attribute_exists", "attribute_not_exists"):
        return Comparison(path, operator)
    if operator == "attribute_type":
        return Comparison(path, operator, (type_of(s.random.choice(values)),))
    if operator == "size":
        # The manual of AWS does not say in which unit the size of a string is measured.
        if any(isinstance(one, str) for one in values):
            return Comparison(path, "attribute_exists")
        return Comparison(path, operator, (s.random.randrange(3),))
    if operator.endswith("contains"):
        members = [member for one in values if isinstance(one, frozenset | list) for member in one]
        values = [one for one in members or values if one not in ("", b"")]
    if operator not in ("=", "<>"):
        types = ("S", "B") if operator == "begins_with" else ORDERED
        values = [one for one in values if type_of(one) in types] or ["a"]
    first = s.random.choice(values)
    if operator not in ("BETWEEN", "IN"):
        return Comparison(path, operator, (first,))
    second = s.random.choice([one for one in values if type_of(one) == type_of(first)])
    return Comparison(path, operator, tuple(sorted((first, second))))


def draw_condition(s, item, is_legacy, names=tuple(POOLS)):
    operators = (*OPERATORS, *(["not_contains"] if is_legacy else ["attribute_type", "size"]))
    comparisons = []
    for name in s.random.sample(names, min(len(names), s.random.choice((1, 1, 2, 2, 3)))):
        path = _draw_path(s, name, not is_legacy)
        pool = POOLS[name] if len(path) == 1 else ELEMENTS
        operator = s.deal("operator", *operators)
        comparisons.append(draw_comparison(s, path, operator, value_at(item, path), pool))
    if not is_legacy and s.random.random() < 0.2:
        comparisons[0] = Combination("NOT", (comparisons[0],))
    if not is_legacy and len(comparisons) == 3:
        comparisons[1:] = [Combination(s.deal("inner", "AND", "OR"), tuple(comparisons[1:]))]
    if len(comparisons) == 1:
        return comparisons[0]
    return Combination(s.deal("outer", "AND", "OR"), tuple(comparisons))


def condition_that(s, holds, item, is_legacy=False):
    """Draw a condition that holds for an item, or one that fails. ``item`` may be None."""
    while (condition := draw_condition(s, item or {}, is_legacy)).holds(item or {}) != holds:
        pass
    return condition


def draw_actions(s, item, operators):
    actions = {}
    for _ in range(s.random.randint(1, 3)):
        operator = s.deal("action", *operators)
        name = s.random.choice(operators[operator])
        is_plain = operator in ("SET", "REMOVE") and operators is not LEGACY_ACTIONS
        path = _draw_path(s, name, is_plain and item is not None)
        if operator == "SET" and path[0] == "list" and len(path) > 1:
            # The largest index is the end of the list, at which the value is appended.
            path = name, min(path[1], len(item.get(name, ())))
        operand = s.random.choice(POOLS[name] if len(path) == 1 else ELEMENTS)
        actions[name] = Action(path, operator, ("number",) if operator == "copy" else operand)
    return list(actions.values())


def draw_write(s, table, kind, key, operators=EXPRESSION_ACTIONS, must_be_valid=False):
    """Draw a write without a condition."""
    if kind != "Update":
        return Write(kind, key, draw_item(s, key) if kind == "Put" else None)
    while True:
        write = Write(kind, key, draw_actions(s, table.get(key), operators))
        if not (must_be_valid and table.effect(write).failure):
            return write
