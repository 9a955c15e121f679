"""Decodes requests, and reports invalid ones with DynamoDB's error messages.

JSON types are checked first, and the first type error ends validation. Violations of lengths,
ranges and enumerations are collected and reported together. Both kinds of checks are derived from
``request_types.py``.
"""

import re
from functools import cache
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    NamedTuple,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec
from msgspec import Meta

from kvorum.base.quantities import counted
from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.schema import incremental_json
from kvorum.dynamodb.operations.schema.attribute_values import expect, too_deep, typed
from kvorum.dynamodb.operations.schema.request_types import (
    NEWER,
    AttributeValue,
    BatchWriteItem,
    Constraint,
    KeysAndAttributes,
    Name,
    PutItem,
    Shape,
    UpdateItem,
)

T = TypeVar("T", bound=Shape)
VIOLATIONS_MAX: Final = 10
SHOWN_MAX: Final = 2000  # The maximum number of characters of a value that an error message quotes.
# The maximum number of list elements that an error message quotes. Most elements have over ten
# characters, so more elements would not fit into the length limit ``SHOWN_MAX``.
ELEMENTS_SHOWN_MAX: Final = 200
# Prefix of an ARN, which a request may use instead of a table name.
ARN: Final = "arn:aws:dynamodb:"
ACCOUNT: Final = "000000000000"  # The AWS account in all ARNs that kvorum returns.
ENUM: Final = "enum value set"
RETURNED: Final = ("ALL_OLD", "UPDATED_OLD", "ALL_NEW", "UPDATED_NEW", "NONE")
_NAMES: Final[dict[type, str]] = {str: "String", int: "Integer", bool: "Boolean", float: "Double"}


class _Violation(NamedTuple):
    constraint: Constraint
    path: str
    text: str


@cache
def _decoder(kind: type[T]) -> msgspec.json.Decoder[T]:
    return msgspec.json.Decoder(kind)


@cache
def _fields_of(kind: type[Shape]) -> list[tuple[msgspec.structs.FieldInfo, Any]]:
    """Return the fields of a structure with their annotated types."""
    hints = get_type_hints(kind, include_extras=True)
    return [(field, hints[field.name]) for field in msgspec.structs.fields(kind)]


def decode(kind: type[T], body: bytes) -> T:
    """Decode and validate a request body. Raises ``Failure`` if it is invalid."""
    is_long = incremental_json.is_long(body)
    if not is_long:
        try:
            request: T = _decoder(kind).decode(body or b"{}")
            return request
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            # The request may still be valid, because DynamoDB ignores nulls that msgspec rejects.
            pass
    violations: list[_Violation] = []
    try:
        document = incremental_json.read(body) if is_long else msgspec.json.decode(body)
        request = _Validator(violations).read(kind, document, "")
    except (msgspec.DecodeError, ValueError):
        raise Failure("SerializationException", "The body is not valid JSON") from None
    except RecursionError:
        raise too_deep() from None
    if violations:
        raise validation_error(_reported_violations(kind, document, violations))
    return request


def _reported_violations(
    kind: type[Shape], document: dict[str, Any], violations: list[_Violation]
) -> list[str]:
    """Select the violations that DynamoDB would report. DynamoDB omits some in certain cases."""
    texts = [violation.text for violation in violations]
    if kind is BatchWriteItem:
        return [one.text for one in violations if one.constraint is Constraint.ENUM] or texts
    if kind not in (PutItem, UpdateItem):
        return texts
    if document.get("TableName") == "":
        fault = "failed to satisfy constraint: Member must have length greater than or equal to 1"
        if kind is PutItem or document.get("Key") is not None:
            return [f"Value at 'TableName' {fault}"]
        others = [one.text for one in violations if one.path != "tableName"]
        return [f"Value '' at 'tableName' {fault}", *others]
    if document.get("ReturnValues", "NONE") not in (None, *RETURNED):
        allowed = ", ".join(RETURNED)
        return [f"Failed to satisfy constraint: Member must satisfy {ENUM}: [{allowed}]"]
    return texts


def refuse(kind: Any, content: str, path: str) -> None:
    """Raise ``Failure`` if a string violates the constraints of the type ``kind``."""
    violations: list[_Violation] = []
    _Validator(violations).read(kind, content, path)
    if violations:
        raise validation_error([violation.text for violation in violations])


def validation_error(violations: list[str]) -> Failure:
    """Return the ValidationException that lists these constraint violations."""
    count = len(violations)
    return invalid(
        f"{counted(count, 'validation error')} detected: " + "; ".join(violations[:VIOLATIONS_MAX])
    )


class _Validator:
    """Traverses a request together with its type, and collects constraint violations."""

    def __init__(self, violations: list[_Violation]) -> None:
        self._violations = violations

    def read(self, kind: Any, content: Any, path: str) -> Any:
        """Convert JSON to the type ``kind``. Raises ``Failure`` if it has the wrong JSON type."""
        limits: Meta | None = None
        while get_origin(kind) in (Union, UnionType, Annotated):
            if get_origin(kind) is Annotated:
                kind, limits = get_args(kind)[:2]
            else:
                # The only unions are optional types, whose second alternative is None.
                kind = get_args(kind)[0]
        if kind is AttributeValue:
            return typed(content)
        # A null value can only be a list element, because null members of objects are ignored.
        if content is None:
            return self._miss(path)
        if get_origin(kind) is Literal:
            text = expect(content, str, "String")
            if text not in get_args(kind):
                self._report(
                    Constraint.ENUM, text, path, f"satisfy {ENUM}: [{', '.join(get_args(kind))}]"
                )
            return text
        result: Any
        if get_origin(kind) is dict:
            result = self._read_map(kind, expect(content, dict, "map"), path)
        elif get_origin(kind) is list:
            members = expect(content, list, "list")
            result = [
                self.read(get_args(kind)[0], element, f"{path}.{position}.member")
                for position, element in enumerate(members, 1)
            ]
        elif isinstance(kind, type) and issubclass(kind, Shape):
            name = "structure" if path.endswith(".member") else "map"
            return self._read_structure(kind, expect(content, dict, name), path)
        elif kind is int and isinstance(content, float):
            result = int(content)  # DynamoDB truncates fractions.
        else:
            content = float(content) if kind is float and type(content) is int else content
            result = expect(content, kind, _NAMES[kind])
        if limits is not None:
            result = self._check(limits, result, path)
        return result

    def _read_map(self, kind: Any, content: dict[str, Any], path: str) -> dict[str, Any]:
        names, values = get_args(kind)
        if values is AttributeValue:
            return {name: typed(value, name=name) for name, value in content.items()}
        content = {name: value for name, value in content.items() if value is not None}
        keys = map(table_named, content) if names == Name else content
        for part, limits, entries in (("keys", names, keys), ("value", values, content.values())):
            if not _is_limited(limits):
                continue
            meta = get_args(limits)[1]
            if any(_problems(meta, value) for value in entries if isinstance(value, str | list)):
                every = ", ".join([f"Member must {text}" for text in _limits(meta).values()])
                is_get = values is KeysAndAttributes
                shown = msgspec.json.encode(content).decode() if is_get else _format_value(content)
                text = (
                    f"Value '{shown[:SHOWN_MAX]}' at '{path}' failed to satisfy constraint: "
                    f"Map {part} must satisfy constraint: [{every}]"
                )
                self._violations.append(_Violation(Constraint.MAP_ENTRIES, path, text))
                return content
        return {
            name: self.read(values, value, f"{path}.{name}.member")
            for name, value in content.items()
        }

    def _read_structure(self, kind: type[Shape], content: dict[str, Any], path: str) -> Any:
        members: dict[str, Any] = {}
        is_complete = True
        for field, hint in _fields_of(kind):
            name = field.encode_name
            at = f"{path}.{_lower(name)}" if path else _lower(name)
            value = content.get(name)
            if value is not None:
                members[field.name] = self.read(hint, value, at)
            elif field.required:
                is_complete = False
                self._miss(at)
        return kind(**members) if is_complete else None

    def _check(self, limits: Meta, content: Any, path: str) -> Any:
        problems = _problems(limits, table_named(content) if limits.pattern else content)
        for constraint, problem in problems.items():
            if constraint in (limits.extra or {}).get(NEWER, ()):
                first, dot, last = path.rpartition(".")
                path = f"{first[:1].upper()}{first[1:]}{dot}{last[:1].upper()}{last[1:]}"
                self._report(constraint, None, path, problem)
            else:
                self._report(constraint, content, path, problem)
        return content

    def _miss(self, path: str) -> None:
        text = f"Value null at '{path}' failed to satisfy constraint: Member must not be null"
        self._violations.append(_Violation(Constraint.REQUIRED, path, text))

    def _report(self, constraint: Constraint, content: Any, path: str, problem: str) -> None:
        shown = "" if content is None else f" '{_format_value(content)}'"
        text = f"Value{shown} at '{path}' failed to satisfy constraint: Member must {problem}"
        self._violations.append(_Violation(constraint, path, text))


def _is_limited(kind: Any) -> bool:
    """Return whether a type is a string or list with constraints."""
    return get_origin(kind) is Annotated and (get_args(kind)[0] is str or _is_list(kind))


def _is_list(kind: Any) -> bool:
    return get_origin(get_args(kind)[0]) is list


def table_arn(region: str, name: str) -> str:
    return f"{ARN}{region}:{ACCOUNT}:table/{name}"


def table_named(name: str) -> str:
    """Return the table name from a table name or ARN."""
    return name.rpartition(":table/")[2] if name.startswith(ARN) else name


def _limits(limits: Meta) -> dict[Constraint, str]:
    """Return DynamoDB's description of each length and pattern constraint."""
    texts = {}
    if limits.max_length is not None:
        texts[Constraint.MAXIMUM] = f"have length less than or equal to {limits.max_length}"
    if limits.min_length is not None:
        texts[Constraint.MINIMUM] = f"have length greater than or equal to {limits.min_length}"
    if limits.pattern is not None:
        pattern = limits.pattern.strip("^$")
        texts[Constraint.PATTERN] = f"satisfy regular expression pattern: {pattern}"
    return texts


def _problems(limits: Meta, content: Any) -> dict[Constraint, str]:
    """Return descriptions of the constraints that a string, number, list or map violates."""
    if isinstance(content, int):
        if limits.le is not None and content > limits.le:
            return {Constraint.MAXIMUM: f"have value less than or equal to {limits.le}"}
        if limits.ge is not None and content < limits.ge:
            return {Constraint.MINIMUM: f"have value greater than or equal to {limits.ge}"}
        return {}
    violated = []
    if limits.max_length is not None and len(content) > limits.max_length:
        violated.append(Constraint.MAXIMUM)
    if limits.min_length is not None and len(content) < limits.min_length:
        violated.append(Constraint.MINIMUM)
    if limits.pattern is not None and re.search(limits.pattern, content) is None:
        violated.append(Constraint.PATTERN)
    return {constraint: _limits(limits)[constraint] for constraint in violated}


def _lower(name: str) -> str:
    return name[:1].lower() + name[1:]


def _format_value(content: Any) -> str:
    """Format a value as DynamoDB does in error messages."""
    if isinstance(content, Shape):
        members = zip(content.__struct_encode_fields__, content.__struct_fields__, strict=True)
        shown = [
            f"{_lower(name)}={_format_value(getattr(content, field))}" for name, field in members
        ]
        text = f"{type(content).__name__}({', '.join(shown)})"
    elif isinstance(content, dict):
        text = (
            "{"
            + ", ".join([f"{name}={_format_value(element)}" for name, element in content.items()])
            + "}"
        )
    elif isinstance(content, list):
        text = (
            "["
            + ", ".join([_format_value(element) for element in content[:ELEMENTS_SHOWN_MAX]])
            + "]"
        )
    elif isinstance(content, bool):
        text = "true" if content else "false"
    elif content is None:
        text = "null"
    else:
        text = str(content)
    return text[:SHOWN_MAX]
