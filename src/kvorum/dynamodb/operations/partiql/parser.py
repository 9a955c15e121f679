"""A recursive descent parser for PartiQL statements."""

import re
from collections.abc import Callable
from typing import Final, NoReturn, TypeVar

from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.expressions.conditions import (
    OPERANDS_OF_IN_MAX,
    Condition,
    check_order,
)
from kvorum.dynamodb.operations.expressions.parser import (
    ExpressionInvalid,
    Operand,
    OperatorCall,
    Path,
)
from kvorum.dynamodb.operations.expressions.updates import UpdateAction
from kvorum.dynamodb.operations.partiql.translate import Statement
from kvorum.dynamodb.operations.schema import numbers
from kvorum.dynamodb.operations.schema.attribute_values import SETS, Value, checked, type_of

_TOKEN: Final = re.compile(
    r"""(?:\s|--[^\n]*|/\*(?s:.*?)(?:\*/|\Z))*+(?:
    (?P<text>'(?:[^']|'')*')
    |(?P<quoted>"(?:[^"]|"")*")
    |(?P<number>[0-9]+(?:\.[0-9]*)?(?:[eE][+-]?[0-9]+)?|\.[0-9]+(?:[eE][+-]?[0-9]+)?)
    |(?P<word>[A-Za-z_$][A-Za-z0-9_$]*)
    |(?P<sign><<|>>|<>|!=|<=|>=|[^\s])
    |(?P<end>\Z)
    )""",
    re.VERBOSE,
)
_KEYWORDS: Final = frozenset(
    (
        "SELECT", "FROM", "WHERE", "ORDER", "BY", "ASC", "DESC", "INSERT", "INTO", "VALUE",
        "UPDATE", "SET", "REMOVE", "DELETE", "RETURNING", "AND", "OR", "NOT", "IN", "BETWEEN",
        "IS", "TRUE", "FALSE", "NULL", "MISSING", "CREATE", "DROP",
    )
)  # fmt: skip
_COMPARISONS: Final = {"=": "=", "<>": "<>", "!=": "<>", "<": "<", "<=": "<=", ">": ">", ">=": ">="}
_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
# The functions allowed in conditions, with their number of operands.
_TESTS: Final = {
    "begins_with": 2, "contains": 2, "attribute_type": 2, "attribute_exists": 1,
    "attribute_not_exists": 1,
}  # fmt: skip
# The type names that may follow IS, other than MISSING, with their DynamoDB types.
_KINDS: Final = {
    "NULL": "NULL", "BOOLEAN": "BOOL", "BOOL": "BOOL", "BLOB": "B", "STRING": "S", "NUMERIC": "N",
    "LIST": "L", "STRUCT": "M", "TUPLE": "M",
}  # fmt: skip
# The functions allowed in SET, with the UpdateExpression clause that each translates to.
_CHANGES: Final = {
    "list_append": "SET",
    "if_not_exists": "SET",
    "set_add": "ADD",
    "set_delete": "DELETE",
}
_DEPTH_MAX: Final = 100
# DynamoDB's error messages for malformed statements.
NO_ACTION: Final = "Expected data manipulation"
NO_NAME: Final = "Expected identifier for simple path"
TRAILING_TOKEN: Final = "Unexpected token after expression"
Part = TypeVar("Part")


def _malformed(why: str) -> NoReturn:
    raise invalid(f"Statement wasn't well formed, can't be processed: {why}")


class _StatementParser:
    """Parses one statement. Each token is a pair of its kind and its text."""

    def __init__(self, text: str, parameters: list[Value]) -> None:
        self.text = text
        self.tokens: list[tuple[str, str]] = []
        self.starts: list[int] = []  # The offset of each token in the text.
        for match in _TOKEN.finditer(text.rstrip().removesuffix(";")):
            kind = str(match.lastgroup)
            self.starts.append(match.start(kind))
            word = match[kind]
            if kind == "word" and word.upper() in _KEYWORDS:
                kind, word = "keyword", word.upper()
            elif kind in ("text", "quoted"):
                word = word[1:-1].replace(word[0] * 2, word[0])
            self.tokens.append((kind, word))
        self.marks = [word if kind in ("keyword", "sign") else "" for kind, word in self.tokens]
        self.at = 0
        self.depth = 0
        self.parameters = parameters
        self.parameters_used = 0
        self.calls: list[OperatorCall] = []

    def accept(self, word: str) -> bool:
        """Consume the next token if it is this keyword or symbol. Return True if it
        was consumed.
        """
        if self.marks[self.at] != word:
            return False
        self.at += 1
        return True

    def expect_word(self, word: str, fault: str = "") -> None:
        """Consume a keyword or symbol. Raises ``Failure`` if the next token is different."""
        if self.marks[self.at] != word:
            self.unexpected(fault)
        self.at += 1

    def unexpected(self, fault: str = "") -> NoReturn:
        """Raise a syntax error for the next token."""
        kind = "keyword" if self.tokens[self.at][0] == "keyword" else "term"
        _malformed(fault or f"Unexpected {kind}")

    def position_of(self, number: int) -> str:
        """Return the position of a token as "line:column:length"."""
        start = self.starts[number]
        line_start = self.text.rfind("\n", 0, start) + 1
        line = self.text.count("\n", 0, start) + 1
        return f"{line}:{start - line_start + 1}:{len(self.tokens[number][1])}"

    def name(self, fault: str = "") -> str:
        kind, word = self.tokens[self.at]
        if kind not in ("word", "quoted"):
            self.unexpected(fault)
        self.at += 1
        return word

    def path(self, fault: str = "") -> Path:
        parts: list[str | int] = [self.name(fault)]
        while True:
            if self.accept("."):
                parts.append(self.name("Invalid path dot component"))
            elif self.accept("["):
                kind, word = self.tokens[self.at]
                if kind == "number" and word.isdecimal():
                    parts.append(int(word))
                elif kind == "text":
                    parts.append(word)
                else:
                    self.unexpected()
                self.at += 1
                self.expect_word("]")
            else:
                return tuple(parts)

    def call(self, name: str, *operands: Operand) -> OperatorCall:
        call = OperatorCall(name, operands)
        self.calls.append(call)
        return call

    def deeper(self, read: Callable[[], Part]) -> Part:
        """Call ``read`` one nesting level deeper, and enforce the depth limit."""
        if self.depth == _DEPTH_MAX:
            _malformed("The statement is nested too deeply")
        self.depth += 1
        part = read()
        self.depth -= 1
        return part

    def separated(self, end: str, read: Callable[[], Part]) -> list[Part]:
        """Parse a comma-separated list, and consume the closing symbol ``end``."""
        parts: list[Part] = []
        while not self.accept(end):
            if parts:
                self.expect_word(",")
            parts.append(self.deeper(read))
        return parts

    # Values

    def value(self) -> Value:
        """Parse a literal, or a "?" that stands for the next parameter."""
        kind, word = self.tokens[self.at]
        self.at += 1
        if kind == "text":
            return {"S": word}
        if kind == "number":
            return {"N": numbers.normal(word)}
        if kind == "sign" and word == "-" and self.tokens[self.at][0] == "number":
            self.at += 1
            return {"N": numbers.normal(f"-{self.tokens[self.at - 1][1]}")}
        if kind == "sign" and word == "?":
            self.parameters_used += 1
            if self.parameters_used > len(self.parameters):
                raise invalid("Number of parameters in request and statement don't match.")
            return self.parameters[self.parameters_used - 1]
        if kind == "sign" and word == "[":
            return {"L": self.separated("]", self.value)}
        if kind == "sign" and word == "{":
            return {"M": dict(self.separated("}", self._member))}
        if kind == "sign" and word == "<<":
            return self._set(self.separated(">>", self.value))
        if kind == "keyword" and word in ("TRUE", "FALSE"):
            return {"BOOL": word == "TRUE"}
        if kind == "keyword" and word == "NULL":
            return {"NULL": True}
        self.at -= 1
        self.unexpected()

    def _member(self) -> tuple[str, Value]:
        kind, name = self.tokens[self.at]
        if kind not in ("text", "quoted", "word"):
            self.unexpected()
        self.at += 1
        self.expect_word(":")
        return name, self.value()

    def _set(self, members: list[Value]) -> Value:
        kinds = {type_of(member) for member in members} or {"S"}
        if len(kinds) > 1 or not kinds <= {"S", "N", "B"}:
            _malformed("The members of a set must be strings, numbers or binaries of one type")
        (kind,) = kinds
        return checked({f"{kind}S": [member[kind] for member in members]})

    def operand(self) -> Operand:
        """Parse a path, a value or ``size(path)``."""
        kind, word = self.tokens[self.at]
        if kind not in ("word", "quoted"):
            return self.value()
        if kind == "word" and word.lower() == "size" and self.tokens[self.at + 1] == ("sign", "("):
            self.at += 2
            call = self.call("size", self.path())
            self.expect_word(")")
            return call
        return self.path()

    # Conditions

    def condition(self, operator: str = "OR") -> OperatorCall:
        """Parse conditions joined by ``operator`` or by operators of higher precedence."""
        tests = [self._negated() if operator == "AND" else self.condition("AND")]
        while self.accept(operator):
            tests.append(self._negated() if operator == "AND" else self.condition("AND"))
        return tests[0] if len(tests) == 1 else self.call(operator, *tests)

    def _negated(self) -> OperatorCall:
        if self.accept("NOT"):
            return self.call("NOT", self.deeper(self._negated))
        if self.accept("("):
            inner = self.deeper(self.condition)
            self.expect_word(")")
            return inner
        return self._test()

    def _test(self) -> OperatorCall:
        kind, word = self.tokens[self.at]
        if kind == "word" and self.tokens[self.at + 1] == ("sign", "(") and word.lower() != "size":
            if word.lower() not in _TESTS:
                _malformed(f"Unsupported function: {word}")
            self.at += 2
            operands = self.separated(")", self.operand)
            if len(operands) != _TESTS[word.lower()]:
                _malformed(f"Wrong number of arguments for {word}")
            return self._truth_of(self.call(word.lower(), *operands))
        left = self.operand()
        kind, word = self.tokens[self.at]
        if kind == "sign" and word in _COMPARISONS:
            self.at += 1
            if self.tokens[self.at][0] == "end":
                _malformed("Missing right-hand side expression of infix operator")
            right = self.operand()
            if isinstance(left, dict) and not isinstance(right, dict):
                left, right, word = right, left, _MIRRORED.get(word, word)
            return self.call(_COMPARISONS[word], left, right)
        if self.accept("IS"):
            return self._kind_test(left)
        negated = self.accept("NOT")
        if self.accept("BETWEEN"):
            low = self.operand()
            self.expect_word("AND")
            test = self.call("BETWEEN", left, low, self.operand())
        else:
            self.expect_word("IN")
            end = "]" if self.accept("[") else ")"
            if end == ")":
                self.expect_word("(")
            values = self.separated(end, self.operand)
            if len(values) > OPERANDS_OF_IN_MAX:
                raise invalid(f"IN takes at most {OPERANDS_OF_IN_MAX} values")
            test = self.call("IN", left, *values)
        return self.call("NOT", test) if negated else test

    def _truth_of(self, test: OperatorCall) -> OperatorCall:
        """Parse an optional comparison of ``test`` with TRUE or FALSE, and return the result."""
        operator = _COMPARISONS.get(self.marks[self.at])
        if operator not in ("=", "<>"):
            return test
        self.at += 1
        kind, word = self.tokens[self.at]
        if kind != "keyword" or word not in ("TRUE", "FALSE"):
            self.unexpected()
        self.at += 1
        return test if (word == "TRUE") == (operator == "=") else self.call("NOT", test)

    def _kind_test(self, left: Operand) -> OperatorCall:
        negated = self.accept("NOT")
        if self.accept("MISSING"):
            return self.call("attribute_exists" if negated else "attribute_not_exists", left)
        word = self.tokens[self.at][1].upper()
        if word not in _KINDS:
            self.unexpected()
        self.at += 1
        test = self.call("attribute_type", left, {"S": _KINDS[word]})
        return self.call("NOT", test) if negated else test

    def where(self) -> Condition | None:
        """Parse an optional WHERE clause."""
        if not self.accept("WHERE"):
            return None
        self.calls = []
        root = self.condition()
        try:
            for call in self.calls:
                check_order(call)
        except ExpressionInvalid as error:
            raise invalid(str(error)) from error
        return Condition(root, self.calls)

    # Statements

    def statement(self) -> Statement:
        """Parse the whole statement."""
        kind, word = self.tokens[self.at]
        readers = {
            "SELECT": self._select,
            "INSERT": self._insert,
            "UPDATE": self._update,
            "DELETE": self._delete,
        }
        exists = kind == "word" and word.upper() == "EXISTS"
        if exists:
            self.at += 1
            self.expect_word("(")
            kind, word = self.tokens[self.at]
        if kind != "keyword" or word not in (["SELECT"] if exists else readers):
            is_two_words = {kind, *[kind for kind, _ in self.tokens[1:2]]} <= {"word", "quoted"}
            _malformed(TRAILING_TOKEN if is_two_words else NO_ACTION)
        self.at += 1
        statement = readers[word]()
        if exists:
            self.expect_word(")")
            statement = statement._replace(kind="EXISTS")
        if self.tokens[self.at][0] != "end":
            _malformed(TRAILING_TOKEN)
        if self.parameters_used != len(self.parameters):
            raise invalid("Number of parameters in request and statement don't match.")
        return statement

    def _select(self) -> Statement:
        columns = []
        if not self.accept("*"):
            columns.append(self._column())
            while self.accept(","):
                columns.append(self._column())
        self.expect_word("FROM", "Expected FROM after SELECT list")
        table = self.name()
        index = self.name() if self.accept(".") else ""
        where = self.where()
        order = []
        if self.accept("ORDER"):
            self.expect_word("BY")
            if where is None:
                raise invalid("Must have WHERE clause in the statement when using ORDER BY clause.")
            order.append(self._direction())
            while self.accept(","):
                order.append(self._direction())
        if self.tokens[self.at][1].upper() == "LIMIT":
            raise invalid(f"Unsupported clause: LIMIT at {self.position_of(self.at + 1)}")
        return Statement("SELECT", table, index, tuple(columns), where, tuple(order))

    def _column(self) -> Path:
        path = self.path()
        if self.marks[self.at] == "(":
            raise invalid(f"Unexpected path component at {self.position_of(self.at - 1)}")
        return path

    def _direction(self) -> tuple[str, bool]:
        name = self.name()
        descending = self.accept("DESC")
        if not descending:
            self.accept("ASC")
        return name, descending

    def _insert(self) -> Statement:
        self.expect_word("INTO")
        table = self.name(NO_NAME)
        self.expect_word("VALUE")
        item = self.value()
        if "M" not in item:
            _malformed("Expected one item behind VALUE")
        return Statement("INSERT", table, item=item["M"])

    def _delete(self) -> Statement:
        self.expect_word("FROM", "Expected FROM after DELETE")
        table, where, returning = self.name(NO_NAME), self.where(), self._returning()
        if returning not in ("NONE", "ALL_OLD"):
            shown = returning.replace("UPDATED", "MODIFIED").replace("_", " ")
            raise invalid(
                f"Invalid returning clause: RETURNING {shown} *. Only RETURNING ALL OLD * is"
                " allowed in DELETE statements."
            )
        return Statement("DELETE", table, where=where, returning=returning)

    def _returning(self) -> str:
        if not self.accept("RETURNING"):
            return "NONE"
        words = [word.upper() for _, word in self.tokens[self.at : self.at + 2]]
        if words[0] not in ("ALL", "MODIFIED") or words[1] not in ("OLD", "NEW"):
            _malformed("Expected ( MODIFIED | ALL ) ( NEW | OLD ) in each returning element.")
        self.at += 2
        self.expect_word("*")
        return f"{'ALL' if words[0] == 'ALL' else 'UPDATED'}_{words[1]}"

    def _update(self) -> Statement:
        table = self.name(NO_NAME)
        changes: list[UpdateAction] = []
        while clause := next(
            (keyword for keyword in ("SET", "REMOVE") if self.accept(keyword)), ""
        ):
            changes.append(self._change(clause))
            while self.accept(","):
                changes.append(self._change(clause))
        if not changes:
            _malformed(NO_ACTION)
        where, returning = self.where(), self._returning()
        return Statement("UPDATE", table, where=where, changes=tuple(changes), returning=returning)

    def _change(self, clause: str) -> UpdateAction:
        path = self.path(NO_NAME)
        if clause == "REMOVE":
            return UpdateAction(clause, path, None)
        self.expect_word("=", "Expected '='")
        kind, word = self.tokens[self.at]
        function = word.lower()
        if kind == "word" and function in _CHANGES and self.tokens[self.at + 1] == ("sign", "("):
            self.at += 2
            operands = self.separated(")", self.operand)
            if len(operands) != 2:
                _malformed(f"Wrong number of arguments for {word}")
            if _CHANGES[function] == clause:
                return UpdateAction(clause, path, self.call(function, *operands))
            members = operands[1]
            if operands[0] != path or not isinstance(members, dict) or type_of(members) not in SETS:
                _malformed(f"{word} takes the attribute that is set, and a set")
            return UpdateAction(_CHANGES[function], path, members)
        left = self.operand()
        for operator in ("+", "-"):
            if self.accept(operator):
                return UpdateAction(clause, path, self.call(operator, left, self.operand()))
        return UpdateAction(clause, path, left)


def parse_statement(text: str, parameters: list[Value] | None = None) -> Statement:
    """Parse a statement, substituting ``parameters`` for its question marks.

    Raises ``Failure`` if the statement is invalid.
    """
    return _StatementParser(text, [checked(value) for value in parameters or []]).statement()
