"""The syntax of expressions: from a text to a tree of operators, document paths and placeholders.

Operators and functions become a ``Call``. Its operands are calls, document paths, which are tuples
of names and indexes, and placeholders of values such as ``":v"``. A placeholder of a name is a part
of a path and begins with "#". ``Places`` puts names and values in their place.

A syntax error names the token that doesn't fit, and the text from the token before it to the one
after it.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import lru_cache
from itertools import islice
from string import ascii_letters, digits
from typing import Final, NamedTuple, TypeAlias, TypeVar

from kvorum.dynamodb.expressions.reserved_words import RESERVED
from kvorum.dynamodb.schema.attribute_values import Value
from kvorum.overrides import override

SIZE_MAX: Final = 4096
OPERATORS_MAX: Final = 300
INDEX_MAX: Final = 2**32 - 2
PATH_MAX: Final = 32
DEPTH_MAX: Final = 150  # One level needs two operators, or has no use.
KEPT: Final = 400  # expressions of each kind
KEPT_SIZE_MAX: Final = 500

Syntax = TypeVar("Syntax")
Path: TypeAlias = tuple[str | int, ...]


class ExpressionInvalid(Exception):
    """An expression that cannot be used; the text says why in the words of the service."""


class Call:
    """An operator or function with its operands."""

    __slots__ = ("name", "operands")

    def __init__(self, name: str, operands: "tuple[Operand, ...]") -> None:
        self.name = name
        self.operands = operands


Operand: TypeAlias = Call | Path | str | Value


class Action(NamedTuple):
    """One change of an update. ``clause`` is its keyword; REMOVE has no value."""

    clause: str
    path: Path
    value: Operand | None


_TOKEN: Final = re.compile(
    r"[A-Za-z][A-Za-z0-9_]*|[#:][A-Za-z0-9_]+|0|[1-9][0-9]*|<>|<=|>=|[^ \t\r\n]"
)
_END: Final = "<EOF>"
_NAME_STARTS: Final = f"#{ascii_letters}"
_CLAUSES: Final = ("SET", "REMOVE", "ADD", "DELETE")
_KEYWORDS: Final = {word: word for word in (*_CLAUSES, "AND", "OR", "NOT", "IN", "BETWEEN")}
_OR, _AND, _NOT, _COMPARISON = range(1, 5)  # The higher, the tighter an operator binds.
_BINDING: Final = {
    "OR": _OR, "AND": _AND, "IN": _COMPARISON, "BETWEEN": _COMPARISON,
    "=": _COMPARISON, "<>": _COMPARISON, "<": _COMPARISON, "<=": _COMPARISON,
    ">": _COMPARISON, ">=": _COMPARISON,
}  # fmt: skip
_TESTS: Final = (
    "attribute_exists", "attribute_not_exists", "attribute_type", "begins_with", "contains",
)  # fmt: skip
_IN_CONDITIONS: Final = (*_TESTS, "size")
_IN_UPDATES: Final = ("if_not_exists", "list_append")


class _Reader:
    """Reads one expression, a token at a time.

    Faults other than syntax errors are told at the end, the one that is first in ``order``.
    """

    order: tuple[str, ...] = ("path", "index", "parentheses", "unknown", "misused", "reserved")

    def __init__(self, text: str) -> None:
        self.text = text
        # Keywords are in capitals.
        self.tokens: list[str] = [
            _KEYWORDS.get(word.upper(), word) for word in _TOKEN.findall(text)
        ]
        if not self.tokens:
            raise ExpressionInvalid("The expression can not be empty;")
        self.tokens.append(_END)
        self.at = 0
        self.operators = 0
        self.depth = 0
        self.closed = (-1, -1)  # the places of the parentheses that were closed last
        self.faults: dict[str, str] = {}

    def took(self, wanted: str) -> bool:
        """Go past a token if it is the next one, and return whether it was."""
        if self.tokens[self.at] != wanted:
            return False
        self.at += 1
        return True

    def expect_token(self, expected: str) -> None:
        """Go past a token. Raises ``ExpressionInvalid`` if another one is there."""
        if self.tokens[self.at] != expected:
            raise self.unexpected()
        self.at += 1

    def unexpected(self) -> ExpressionInvalid:
        """Return the error that the next token doesn't fit."""
        tokens = islice(_TOKEN.finditer(self.text), max(self.at - 1, 0), self.at + 2)
        around = [match.span() for match in tokens]
        near = self.text[around[0][0] : around[-1][1]]
        place = min(self.at, 1)
        token = _END
        if self.tokens[self.at] != _END:
            token = self.text[around[place][0] : around[place][1]]  # as it was written
        return ExpressionInvalid(f'Syntax error; token: "{token}", near: "{near}"')

    def finish(self) -> None:
        """Check that the text ends here and has no other fault. Raises ``ExpressionInvalid``."""
        if self.tokens[self.at] != _END:
            raise self.unexpected()
        if self.operators > OPERATORS_MAX:
            raise ExpressionInvalid(
                f"The expression contains too many operators; operator count: {self.operators}"
            )
        for fault in self.order:
            if fault in self.faults:
                raise ExpressionInvalid(self.faults[fault])

    def path(self) -> Path:
        """Return the document path that begins here."""
        parts: list[str | int] = [self._name()]
        while True:
            if self.took("."):
                parts.append(self._name())
            elif self.took("["):
                if self.tokens[self.at][0] not in digits:
                    raise self.unexpected()
                parts.append(self._index(int(self.tokens[self.at])))
                self.at += 1
                self.expect_token("]")
            else:
                if len(parts) > PATH_MAX:
                    fault = (
                        "The document path has too many nesting elements; nesting levels:"
                        f" {len(parts)}"
                    )
                    self.faults.setdefault("path", fault)
                return tuple(parts)

    def _index(self, index: int) -> int:
        if index > INDEX_MAX:
            fault = f"List index is not within the allowable range; index: [{index}]"
            self.faults.setdefault("index", fault)
        return index

    def _name(self) -> str:
        name = self.tokens[self.at]
        if name in _KEYWORDS or name in (_END, "#") or name[0] not in _NAME_STARTS:
            raise self.unexpected()
        if name.upper() in RESERVED:
            fault = f"Attribute name is a reserved keyword; reserved keyword: {name}"
            self.faults.setdefault("reserved", fault)
        self.at += 1
        return name


class _OperandReader(_Reader, ABC):
    """Reads an expression that has values, functions and parentheses."""

    functions: tuple[str, ...]
    elsewhere: tuple[str, ...]  # functions of the other kind of expression
    kind: str

    @abstractmethod
    def whole(self) -> Operand:
        """Return what may stand alone, and so in parentheses."""

    def placeholder(self) -> str:
        """Return the placeholder of a value that stands here."""
        token = self.tokens[self.at]
        if token[0] != ":" or token == ":":
            raise self.unexpected()
        self.at += 1
        return token

    def operand(self) -> Operand:
        """Return the path, placeholder, function or expression in parentheses that stands here."""
        token = self.tokens[self.at]
        if token == "(":
            return self._grouped()
        if token[0] == ":":
            return self.placeholder()
        if token != _END and self.tokens[self.at + 1] == "(":
            return self._function()
        return self.path()

    def _grouped(self) -> Operand:
        start = self.at
        self.enter()
        inner = self.whole()
        if self.closed == (start + 1, self.at - 1):
            self.faults["parentheses"] = "The expression has redundant parentheses;"
        self.closed = (start, self.at)
        self.expect_token(")")
        self.depth -= 1
        return inner

    def enter(self) -> None:
        """Go past a token behind which one level of the expression begins."""
        if self.depth == DEPTH_MAX:
            raise self.unexpected()
        self.depth += 1
        self.at += 1

    def _function(self) -> Call:
        name = self.tokens[self.at]
        if name in _KEYWORDS or name[0] not in ascii_letters:
            raise self.unexpected()
        if name in self.elsewhere:
            fault = f"The function is not allowed in {self.kind} expression; function: {name}"
            self.faults.setdefault("misused", fault)
        elif name not in self.functions:
            self.faults.setdefault("unknown", f"Invalid function name; function: {name}")
        self.enter()
        operands = self.operands()
        self.depth -= 1
        if name == "list_append" and any(type(e) is Call and e.name == name for e in operands):
            self.misused(name)
        return self.call(name, operands)

    def operands(self) -> tuple[Operand, ...]:
        """Return the operands in the parentheses that begin here."""
        self.expect_token("(")
        found = [self.value_of(self.operand())]
        while self.took(","):
            found.append(self.value_of(self.operand()))
        self.expect_token(")")
        return tuple(found)

    def call(self, name: str, operands: tuple[Operand, ...]) -> Call:
        """Return an operator or function, and count it."""
        self.operators += 1
        return Call(name, operands)

    def value_of(self, operand: Operand) -> Operand:
        """Return an operand that has just been read. Refuse it if it is a condition."""
        if type(operand) is Call:
            if operand.name in _BINDING or operand.name == "NOT":
                raise self.unexpected()
            if operand.name in _TESTS:
                self.misused(operand.name)
        return operand

    def misused(self, function: str) -> None:
        """Note that a condition stands where a value is needed, or the other way round."""
        text = "The function is not allowed to be used this way in an expression; function: "
        self.faults.setdefault("misused", text + function)


class _ConditionReader(_OperandReader):
    functions = _IN_CONDITIONS
    elsewhere = _IN_UPDATES
    kind = "a condition"

    def read(self) -> Operand:
        condition = self.condition_of(self.whole())
        self.finish()
        return condition

    @override
    def whole(self, binding: int = _OR) -> Operand:
        """Return the expression that begins here; its operators bind at least as tightly."""
        if self.tokens[self.at] == "NOT":
            self.enter()
            left: Operand = self.call("NOT", (self.condition_of(self.whole(_NOT)),))
            self.depth -= 1
        else:
            left = self.operand()
        while (found := _BINDING.get(self.tokens[self.at], 0)) >= binding:
            operator = self.tokens[self.at]
            if found == _COMPARISON:
                left = self.call(operator, self._compared(self.value_of(left), operator))
                continue
            self.condition_of(left)
            self.at += 1
            right = self.condition_of(self.whole(found + 1))
            if type(left) is Call and left.name == operator:
                # Long chains don't become deep trees.
                left = self.call(operator, (*left.operands, right))
            else:
                left = self.call(operator, (left, right))
        return left

    def _compared(self, left: Operand, operator: str) -> tuple[Operand, ...]:
        """Return the operands of a comparison, whose operator stands here."""
        self.at += 1
        if operator == "IN":
            return (left, *self.operands())
        if operator != "BETWEEN":
            return (left, self.value_of(self.operand()))
        low = self.value_of(self.operand())
        self.expect_token("AND")
        return (left, low, self.value_of(self.operand()))

    def condition_of(self, operand: Operand) -> Operand:
        """Return a condition that has just been read. Refuse it if it is a value."""
        if type(operand) is not Call:
            raise self.unexpected()
        if operand.name == "size":
            self.misused("size")
        return operand


class _UpdateReader(_OperandReader):
    functions = _IN_UPDATES
    elsewhere = _IN_CONDITIONS
    kind = "an update"
    order = ("path", "index", "reserved", "unknown", "misused", "parentheses", "repeated")

    def read(self) -> tuple[Action, ...]:
        actions: list[Action] = []
        while self.tokens[self.at] != _END or not actions:
            clause = self.tokens[self.at]
            if clause not in _CLAUSES:
                raise self.unexpected()
            if any(action.clause == clause for action in actions):
                self.faults["repeated"] = (
                    f'The "{clause}" section can only be used once in an update expression;'
                )
            self.at += 1
            actions.append(self._action(clause))
            while self.took(","):
                actions.append(self._action(clause))
        self.finish()
        return tuple(actions)

    def _action(self, clause: str) -> Action:
        path = self.path()
        if clause == "REMOVE":
            return Action(clause, path, None)
        if clause != "SET":
            return Action(clause, path, self.placeholder())
        self.expect_token("=")
        return Action(clause, path, self.whole())

    @override
    def whole(self) -> Operand:
        """Return the value that stands here: one operand, or the sum or difference of two."""
        left = self.value_of(self.operand())
        operator = self.tokens[self.at]
        if operator not in ("+", "-"):
            return left
        self.at += 1
        return self.call(operator, (left, self.value_of(self.operand())))


class _ProjectionReader(_Reader):
    def read(self) -> tuple[Path, ...]:
        paths = [self.path()]
        while self.took(","):
            paths.append(self.path())
        self.finish()
        return tuple(paths)


def _kept(read: Callable[[str], Syntax]) -> Callable[[str], Syntax]:
    """Return a function that remembers what it has read: applications repeat a few short texts."""
    remembered = lru_cache(KEPT)(read)

    def remembering(text: str) -> Syntax:
        size = len(text) if text.isascii() else len(text.encode("utf-8", "surrogatepass"))
        if size > SIZE_MAX:
            raise ExpressionInvalid(
                f"Expression size has exceeded the maximum allowed size; expression size: {size}"
            )
        return remembered(text) if size <= KEPT_SIZE_MAX else read(text)

    return remembering


read_condition: Final = _kept(lambda text: _ConditionReader(text).read())
read_update: Final = _kept(lambda text: _UpdateReader(text).read())
read_projection: Final = _kept(lambda text: _ProjectionReader(text).read())
