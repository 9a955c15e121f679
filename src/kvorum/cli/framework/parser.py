"""How a command declares what may be typed behind its name, and how that is parsed.

A command is a function, and its parameters say what they take:

    count: Annotated[int, "--count, -c N", "How many there are.", {"min": 1}] = 10

After the type stands what is typed, then what it means, and perhaps further rules: the other fields
of a ``Parameter``. ``usage`` and the reference manual describe them. What several commands take
alike is a group: a ``NamedTuple`` whose fields are declared in the same way, and which is itself
the type of one parameter. So may a ``TypedDict`` of settings be.

Keys and values are data: ``-5`` is a number, a single dash is an argument, and what follows ``--``
is never an option. Options may stand before, between and behind the data. A refusal says what was
typed, what is wrong with it, and what was probably meant.
"""

import os
import re
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Sequence
from types import NoneType, UnionType
from typing import Any, Final, Literal, NamedTuple, Union, get_args, get_origin, get_type_hints

from kvorum.errors import SettingsInvalid


class Verbatim(str):
    """A word that stood behind ``--``, where a dash is nothing but a dash."""


REQUIRED: Final = object()


class Parameter(NamedTuple):
    """One parameter of a command.

    It is an option if what is typed begins with a dash, and else data, known by its place. An
    option may be repeated if its type is a list; else the last one counts.
    """

    name: str
    type: Any  # of one value: without the None of an optional one, and the list of a repeatable one
    default: Any  # ``REQUIRED`` if there is none
    typed: str  # as the help shows it: "KEY", "--table, -t NAME", "--yes/--no"
    help: str
    is_list: bool = False
    min: float | None = None
    max: float | None = None
    variable: str = ""  # the environment variable that stands in for an option
    hidden: bool = False
    check: Callable[[str], None] | None = None  # raises ValueError if a text cannot be taken

    @property
    def options(self) -> dict[str, bool]:
        """Return the names of an option, and whether each switches it on; none of an argument."""
        names: dict[str, bool] = {}
        for word in self.typed.split():
            if word.startswith("-"):
                yes, _, no = word.rstrip(",").partition("/")
                names |= {yes: True, no: False} if no else {yes: True}
        return names

    @property
    def choices(self) -> tuple[str, ...]:
        """Return the words that may stand for a value, if there are only some."""
        return get_args(self.type) if get_origin(self.type) is Literal else ()

    @property
    def placeholder(self) -> str:
        """Return what stands for the value in a description; empty for a flag."""
        last = self.typed.rpartition(" ")[2]
        return "|".join(self.choices) if last.startswith("-") else last

    @property
    def default_text(self) -> str:
        """Return the default as it would be typed; empty if there is none worth a word."""
        if self.default is REQUIRED or self.default in (None, False, ""):
            return ""
        if isinstance(self.default, float):
            return f"{self.default:g}"
        return str(self.default)


JSON: Final = Parameter("json", bool, False, "--json", "Print JSON.")


def parameters_of(command: Callable[..., object]) -> list[Parameter]:
    """Return what may be typed behind the name of a command: ``--json`` behind each."""
    hints: dict[str, Any] = command.__annotations__
    defaults = command.__defaults__ or ()
    names = command.__code__.co_varnames[: command.__code__.co_argcount]
    groups = groups_of(command)
    found: list[Parameter] = []
    for place, name in enumerate(names, len(defaults) - len(names)):
        if name in groups:
            found += _fields_of(groups[name])
        else:
            default = REQUIRED if place < 0 else defaults[place]
            found.append(_parameter(name, hints[name], default))
    return found if any("--json" in one.options for one in found) else [*found, JSON]


def groups_of(command: Callable[..., object]) -> dict[str, Any]:
    """Return the groups that a command takes, by the name of their parameter."""
    hints = command.__annotations__.items()
    return {name: hint for name, hint in hints if isinstance(hint, type) and name != "return"}


def _fields_of(group: Any) -> Iterator[Parameter]:
    usual = getattr(group, "_field_defaults", None)
    if usual is None:
        yield from _settings_of(group)
    else:
        for name, hint in group.__annotations__.items():
            yield _parameter(name, hint, usual.get(name, REQUIRED))


def _parameter(name: str, annotation: Any, default: object) -> Parameter:
    hint, typed, meaning, *rules = get_args(annotation)
    if get_origin(hint) in (Union, UnionType):
        [hint] = [each for each in get_args(hint) if each is not NoneType]
    is_list = get_origin(hint) is list
    if is_list:
        [hint] = get_args(hint)
    return Parameter(name, hint, default, typed, meaning, is_list, **dict(*rules))


# Names of options that differ from those of their fields.
_NAMES: Final = {"sloppy": "--sloppy/--strict", "ttl_seconds": "--ttl"}


def _settings_of(fields: type) -> Iterator[Parameter]:
    """Return an option for each field of a ``TypedDict``, whose types say what it is for."""
    for name, hint in get_type_hints(fields, include_extras=True).items():
        kind, details = get_args(get_args(hint)[0])
        unit = name.rpartition("_")[2].upper()
        value = unit if unit in ("BYTES", "SECONDS") else "N" if kind is int else ""
        typed = f"{_NAMES.get(name) or '--' + name.replace('_', '-')} {value}".strip()
        yield Parameter(
            name, kind, None, typed, details.description, min=details.ge, max=details.le
        )


# No option begins with a digit, so these are numbers, or dates and the like.
_NUMBER: Final = re.compile(r"-\.?[0-9]")
_BEHIND: Final = "; what begins with a dash and is not an option goes behind --"
_ALIKE: Final = 0.7  # how alike two words are, from 0 to 1, of which one is meant for the other
HELP: Final = Parameter("help", bool, False, "--help, -h", "Show this message and exit.")


class UsageError(SettingsInvalid):
    """A command line that no command takes. The kinds below tell programs what is wrong."""


class NoSuchOption(UsageError):
    """An option that the command does not have."""


class MissingParameter(UsageError):
    """Something that the command needs was not given."""


class BadParameter(UsageError):
    """A value that an argument or option cannot have."""


def parse(command: Callable[..., object], words: Sequence[str]) -> dict[str, Any] | None:
    """Return the arguments to call a command with; None if its help is wanted.

    ``words`` are those behind the command's name. Raises ``UsageError``.
    """
    parameters = parameters_of(command)
    options = {name: (one, on) for one in [*parameters, HELP] for name, on in one.options.items()}
    given: dict[str, Any] = {}
    data: list[str] = []
    rest = iter(words)
    for word in rest:
        if word == "--":
            data += map(Verbatim, rest)
        elif word == "-" or not word.startswith("-") or _NUMBER.match(word):
            data.append(word)
        else:
            name, text = _divide(word, options)
            if name not in options:
                raise _no_such_option(name, parameters, options)
            one, on = options[name]
            if one.type is bool:
                if text is not None:
                    raise BadParameter(f"{name} takes no value")
                given[one.name] = on
                continue
            text = next(rest, None) if text is None else text
            if text is None:
                raise BadParameter(f"{name} needs a value behind it")
            value = _value(one, name, text)
            given[one.name] = [*given.get(one.name, ()), value] if one.is_list else value
    if HELP.name in given:
        return None
    behind = _BEHIND if given else ""
    for one in parameters:
        if data and not one.options and one.is_list:
            given[one.name] = [_value(one, one.placeholder, word) for word in data]
            data = []
        elif data and not one.options:
            given[one.name] = _value(one, one.placeholder, data.pop(0))
        elif one.name not in given:
            given[one.name] = _default(one, behind)
    if data:
        text = f"{data[0]!r} is one word too many; a text with spaces needs quotes"
        if any("--table" in one.options for one in parameters):
            text += ", and a table stands behind --table"
        raise UsageError(text)
    for name, group in groups_of(command).items():
        given[name] = group(**{field: given.pop(field) for field in group.__annotations__})
    return given


def _divide(word: str, options: Container[str]) -> tuple[str, str | None]:
    """Return the name of an option, and the value that stands in the same word, if one does."""
    name, equals, text = word.partition("=")
    if name.startswith("--") or f"-{name}" in options:  # -table is not -t with the value "able".
        return name, text if equals else None
    return word[:2], word[2:].removeprefix("=") or None


def _no_such_option(
    name: str, parameters: Iterable[Parameter], options: Collection[str]
) -> NoSuchOption:
    behind = "" if all(one.options for one in parameters) else _BEHIND
    return NoSuchOption(f"there is no option {name}{nearest(name, options) or behind}")


def nearest(word: str, known: Collection[str]) -> str:
    """Return ``; did you mean ...?`` for a mistyped word, or nothing if it is like none."""
    from difflib import get_close_matches  # Here, as who types well needs none of it.

    within = [name for name in known if name.endswith(f" {word}")]  # as "table drop", for "drop"
    close = within or get_close_matches(word, known, 2, _ALIKE)
    return f"; did you mean {' or '.join(close)}?" if close else ""


def _default(one: Parameter, behind: str) -> Any:
    variable = one.variable
    if variable and (text := os.environ.get(variable)):
        return _value(one, variable, text)
    if one.default is not REQUIRED:
        return one.default
    if one.options:
        raise MissingParameter(f"{next(iter(one.options))} {one.placeholder} must be given")
    raise MissingParameter(f"{one.placeholder} is missing{behind}")


def _value(one: Parameter, name: str, text: str) -> Any:
    """Return what a text stands for; ``name`` is where it stands, for the refusal."""
    try:
        if one.check is not None:
            one.check(text)
        if one.choices and text not in one.choices:
            raise ValueError(f"must be {' or '.join(one.choices)}")
        if one.choices or one.type is str:
            return text
        return _number(one, text) if one.type in (int, float) else one.type(text)
    except ValueError as error:
        raise BadParameter(f"{name} {text!r}: {error}") from None


def _number(one: Parameter, text: str) -> float:
    try:
        number: float = one.type(text)
        if number - number:  # infinite, or none
            raise ValueError
    except ValueError:
        raise ValueError(f"must be a {'whole ' if one.type is int else ''}number") from None
    if one.min is not None and number < one.min:
        raise ValueError(f"must be at least {one.min}")
    if one.max is not None and number > one.max:
        raise ValueError(f"must be at most {one.max}")
    return number
