"""Parses expressions into trees of operators, document paths and placeholders.

Each operator or function becomes a ``OperatorCall``. An operand is another call, a document path (a
tuple of names and indexes), or a value placeholder such as ``":v"``. A name placeholder starts with
"#" and is an element of a path. ``Placeholders`` later substitutes the actual names and values.

As in DynamoDB, a syntax error quotes the unexpected token, and the text from the previous token to
the next one.
"""

import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import lru_cache
from itertools import islice
from string import ascii_letters, digits
from typing import Final, NamedTuple, TypeAlias, TypeVar

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.expressions.reserved_words import RESERVED
from kvorum.dynamodb.operations.schema.attribute_values import Value

SIZE_MAX: Final = 4096
OPERATORS_MAX: Final = 300
INDEX_MAX: Final = 2**32 - 2
PATH_MAX: Final = 32
# The maximum nesting depth. It is half of ``OPERATORS_MAX``, because each useful level of nesting
# needs two operators.
DEPTH_MAX: Final = 150
CACHED_EXPRESSIONS: Final = 400  # The number of parsed expressions of each kind that are cached.
# Longer expressions, such as those of object mappers, have a smaller cache of their own.
CACHED_SIZE_MAX: Final = 500
CACHED_LONG_EXPRESSIONS: Final = 50

Syntax = TypeVar("Syntax")
Path: TypeAlias = tuple[str | int, ...]


class ExpressionInvalid(Exception):
    """An invalid expression. The message uses DynamoDB's wording."""


class OperatorCall:
    """An operator or function with its operands."""

    __slots__ = ("name", "operands")

    def __init__(self, name: str, operands: "tuple[Operand, ...]") -> None:
        self.name = name
        self.operands = operands


Operand: TypeAlias = OperatorCall | Path | str | Value


class Action(NamedTuple):
    """One action of an update expression. ``clause`` is its keyword. REMOVE has no value."""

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
_OR, _AND, _NOT, _COMPARISON = range(1, 5)  # Precedence levels. A higher level binds more tightly.
_PRECEDENCE: Final = {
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
    """The base class of the recursive descent parsers for expressions.

    Syntax errors are raised immediately. Other errors are collected in ``faults``, and ``finish``
    raises the one whose kind comes first in ``order``.
    """

    order: tuple[str, ...] = ("path", "index", "parentheses", "unknown", "misused", "reserved")

    def __init__(self, text: str) -> None:
        self.text = text
        # Keywords are converted to upper case.
        self.tokens: list[str] = [
            _KEYWORDS.get(word.upper(), word) for word in _TOKEN.findall(text)
        ]
        if not self.tokens:
            raise ExpressionInvalid("The expression can not be empty;")
        self.tokens.append(_END)
        self.at = 0
        self.operators = 0
        self.depth = 0
        self.closed = (-1, -1)  # Token positions of the most recently closed pair of parentheses.
        self.faults: dict[str, str] = {}

    def accept(self, expected: str) -> bool:
        """Consume the next token if it equals ``expected``. Return whether a token was consumed."""
        if self.tokens[self.at] != expected:
            return False
        self.at += 1
        return True

    def expect_token(self, expected: str) -> None:
        """Consume the next token. Raises ``ExpressionInvalid`` if it is not ``expected``."""
        if self.tokens[self.at] != expected:
            raise self.unexpected()
        self.at += 1

    def unexpected(self) -> ExpressionInvalid:
        """Return a syntax error for the next token."""
        tokens = islice(_TOKEN.finditer(self.text), max(self.at - 1, 0), self.at + 2)
        around = [match.span() for match in tokens]
        near = self.text[around[0][0] : around[-1][1]]
        position = min(self.at, 1)
        token = _END
        if self.tokens[self.at] != _END:
            # Quote the token in its original case.
            token = self.text[around[position][0] : around[position][1]]
        return ExpressionInvalid(f'Syntax error; token: "{token}", near: "{near}"')

    def finish(self) -> None:
        """Raise ``ExpressionInvalid`` if tokens remain or an error was recorded."""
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
        """Parse a document path."""
        parts: list[str | int] = [self._name()]
        while True:
            if self.accept("."):
                parts.append(self._name())
            elif self.accept("["):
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
    """A parser for expressions that contain values, functions and parentheses."""

    functions: tuple[str, ...]
    # Functions that are valid only in the other kind of expression (condition or update).
    elsewhere: tuple[str, ...]
    kind: str

    @abstractmethod
    def expression(self) -> Operand:
        """Parse a complete expression, such as the content of parentheses."""

    def placeholder(self) -> str:
        """Parse a value placeholder."""
        token = self.tokens[self.at]
        if token[0] != ":" or token == ":":
            raise self.unexpected()
        self.at += 1
        return token

    def operand(self) -> Operand:
        """Parse a path, a placeholder, a function call or a parenthesized expression."""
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
        inner = self.expression()
        if self.closed == (start + 1, self.at - 1):
            self.faults["parentheses"] = "The expression has redundant parentheses;"
        self.closed = (start, self.at)
        self.expect_token(")")
        self.depth -= 1
        return inner

    def enter(self) -> None:
        """Consume a token that opens a nesting level, and enforce the depth limit."""
        if self.depth == DEPTH_MAX:
            raise self.unexpected()
        self.depth += 1
        self.at += 1

    def _function(self) -> OperatorCall:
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
        if name == "list_append" and any(
            type(e) is OperatorCall and e.name == name for e in operands
        ):
            self.misused(name)
        return self.call(name, operands)

    def operands(self) -> tuple[Operand, ...]:
        """Parse a parenthesized list of operands."""
        self.expect_token("(")
        operands = [self.value_of(self.operand())]
        while self.accept(","):
            operands.append(self.value_of(self.operand()))
        self.expect_token(")")
        return tuple(operands)

    def call(self, name: str, operands: tuple[Operand, ...]) -> OperatorCall:
        """Create a ``OperatorCall``, and count it toward the limit on operators."""
        self.operators += 1
        return OperatorCall(name, operands)

    def value_of(self, operand: Operand) -> Operand:
        """Return a parsed operand, after checking that it is a value and not a condition."""
        if type(operand) is OperatorCall:
            if operand.name in _PRECEDENCE or operand.name == "NOT":
                raise self.unexpected()
            if operand.name in _TESTS:
                self.misused(operand.name)
        return operand

    def misused(self, function: str) -> None:
        """Record an error: a function is used as a value but is a condition, or vice versa."""
        text = "The function is not allowed to be used this way in an expression; function: "
        self.faults.setdefault("misused", text + function)


class _ConditionReader(_OperandReader):
    functions = _IN_CONDITIONS
    elsewhere = _IN_UPDATES
    kind = "a condition"

    def read(self) -> Operand:
        condition = self.condition_of(self.expression())
        self.finish()
        return condition

    @override
    def expression(self, binding: int = _OR) -> Operand:
        """Parse an expression whose operators have at least the precedence ``binding``."""
        if self.tokens[self.at] == "NOT":
            self.enter()
            left: Operand = self.call("NOT", (self.condition_of(self.expression(_NOT)),))
            self.depth -= 1
        else:
            left = self.operand()
        while (precedence := _PRECEDENCE.get(self.tokens[self.at], 0)) >= binding:
            operator = self.tokens[self.at]
            if precedence == _COMPARISON:
                left = self.call(operator, self._compared(self.value_of(left), operator))
                continue
            self.condition_of(left)
            self.at += 1
            right = self.condition_of(self.expression(precedence + 1))
            if type(left) is OperatorCall and left.name == operator:
                # Flatten chains of the same operator, so that they do not become deep trees.
                left = self.call(operator, (*left.operands, right))
            else:
                left = self.call(operator, (left, right))
        return left

    def _compared(self, left: Operand, operator: str) -> tuple[Operand, ...]:
        """Consume a comparison operator, parse its right side, and return all its operands."""
        self.at += 1
        if operator == "IN":
            return (left, *self.operands())
        if operator != "BETWEEN":
            return (left, self.value_of(self.operand()))
        low = self.value_of(self.operand())
        self.expect_token("AND")
        return (left, low, self.value_of(self.operand()))

    def condition_of(self, operand: Operand) -> Operand:
        """Return a parsed operand, after checking that it is a condition and not a value."""
        if type(operand) is not OperatorCall:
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
            while self.accept(","):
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
        return Action(clause, path, self.expression())

    @override
    def expression(self) -> Operand:
        """Parse the value of a SET action: one operand, or the sum or difference of two."""
        left = self.value_of(self.operand())
        operator = self.tokens[self.at]
        if operator not in ("+", "-"):
            return left
        self.at += 1
        return self.call(operator, (left, self.value_of(self.operand())))


class _ProjectionReader(_Reader):
    def read(self) -> tuple[Path, ...]:
        paths = [self.path()]
        while self.accept(","):
            paths.append(self.path())
        self.finish()
        return tuple(paths)


def _with_cache(read: Callable[[str], Syntax]) -> Callable[[str], Syntax]:
    """Add a size check and a cache to a parser.

    Caching helps because applications send the same few expressions again and again.
    """
    cached_read = lru_cache(CACHED_EXPRESSIONS)(read)
    cached_long_read = lru_cache(CACHED_LONG_EXPRESSIONS)(read)

    def remembering(text: str) -> Syntax:
        size = len(text) if text.isascii() else len(text.encode("utf-8", "surrogatepass"))
        if size > SIZE_MAX:
            raise ExpressionInvalid(
                f"Expression size has exceeded the maximum allowed size; expression size: {size}"
            )
        return cached_read(text) if size <= CACHED_SIZE_MAX else cached_long_read(text)

    return remembering


read_condition: Final = _with_cache(lambda text: _ConditionReader(text).read())
read_update: Final = _with_cache(lambda text: _UpdateReader(text).read())
read_projection: Final = _with_cache(lambda text: _ProjectionReader(text).read())
