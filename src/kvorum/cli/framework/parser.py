"""Declares command-line arguments, and parses them with click.

A command is a function whose parameter annotations declare its arguments and options:

    count: Annotated[int, "--count, -c N", "The number of items.", {"min": 1}] = 10

The type is followed by the syntax, the help text and, optionally, a dict with further fields of
``Parameter``. The help and the reference manual are generated from these declarations. Options that
several commands share can form a group, which is a ``NamedTuple`` with fields that are declared in
the same way, or a ``TypedDict`` of table options. The group is then the type of one parameter.

Keys and values can look like options, so ``-5`` and a single dash are positional arguments, as is
everything after ``--``. Options may appear before, between and after positional arguments. An error
names the offending text, the problem and, if possible, the likely correction.
"""

import re
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from math import isfinite
from types import NoneType, UnionType
from typing import Any, Final, Literal, NamedTuple, Union, get_args, get_origin

import click
from click.core import ParameterSource

from kvorum.errors import SettingsInvalid


class Verbatim(str):
    """An argument that came after ``--``, so that a dash in it has no special meaning."""


class _Negative(str):
    """A negative number without its sign, which click would mistake for an option."""


REQUIRED: Final = object()


class Parameter(NamedTuple):
    """One positional argument or option of a command.

    The parameter is an option if its syntax begins with a dash. An option can be repeated if its
    type is a list; otherwise its last occurrence wins.
    """

    name: str
    type: Any  # The type of a single value, without the surrounding ``list`` or ``| None``.
    default: Any  # ``REQUIRED`` if the parameter has no default.
    # The syntax as shown in the help, such as "KEY", "--table, -t NAME" or "--yes/--no".
    syntax: str
    help: str
    is_list: bool = False
    min: float | None = None
    max: float | None = None
    variable: str = ""  # The environment variable that supplies the value if the option is absent.
    hidden: bool = False
    # Whether the command receives a ``Verbatim`` for an argument after ``--``. All other parameters
    # get a plain ``str``, because messages cannot contain its subclasses.
    keeps_verbatim: bool = False
    # A validator that raises ValueError for invalid text.
    check: Callable[[str], None] | None = None

    @property
    def options(self) -> list[str]:
        """All spellings of the option, or an empty list for a positional argument."""
        return re.findall(r"(?<![^ /])-[\w-]+", self.syntax)

    @property
    def choices(self) -> tuple[str, ...]:
        """The allowed values if the type is a ``Literal``, and otherwise an empty tuple."""
        return get_args(self.type) if get_origin(self.type) is Literal else ()

    @property
    def placeholder(self) -> str:
        """The placeholder for the value in the help, or an empty string for a flag."""
        last = self.syntax.rpartition(" ")[2]
        return "|".join(self.choices) if last.startswith("-") else last

    @property
    def label(self) -> str:
        """The name of the parameter in error messages."""
        return self.options[0] if self.options else self.placeholder

    def for_click(self) -> click.Parameter:
        """Return click's form of the parameter, which leaves values as they were typed."""
        settings: dict[str, Any] = {"required": self.default is REQUIRED}
        settings |= {"is_flag": True} if self.type is bool else {"type": click.UNPROCESSED}
        if not self.options:
            return click.Argument([self.name], nargs=-1 if self.is_list else 1, **settings)
        if self.default and self.default is not REQUIRED:
            shown = f"{self.default:g}" if isinstance(self.default, float) else self.default
            settings |= {"default": shown, "show_default": True}
        return click.Option(
            [self.name, *(word for word in re.split(",? ", self.syntax) if word[0] == "-")],
            metavar=self.placeholder,
            help=self.help,
            multiple=self.is_list,
            envvar=self.variable or None,
            show_envvar=True,
            hidden=self.hidden,
            **settings,
        )


JSON: Final = Parameter("json", bool, False, "--json", "Print the result as JSON.")


def parameters_of(command: Callable[..., object]) -> list[Parameter]:
    """Return the arguments and options of a command. Every command accepts ``--json``."""
    hints: dict[str, Any] = command.__annotations__
    defaults = command.__defaults__ or ()
    names = command.__code__.co_varnames[: command.__code__.co_argcount]
    groups = groups_of(command)
    parameters: list[Parameter] = []
    for index, name in enumerate(names, len(defaults) - len(names)):
        if name in groups:
            parameters += _fields_of(groups[name])
        else:
            default = REQUIRED if index < 0 else defaults[index]
            parameters.append(_parameter(name, hints[name], default))
    return (
        parameters
        if any("--json" in parameter.options for parameter in parameters)
        else [*parameters, JSON]
    )


def groups_of(command: Callable[..., object]) -> dict[str, Any]:
    """Return the option groups of a command, by parameter name."""
    hints = command.__annotations__.items()
    return {name: hint for name, hint in hints if isinstance(hint, type) and name != "return"}


def _fields_of(group: Any) -> Iterator[Parameter]:
    defaults = getattr(group, "_field_defaults", None)
    if defaults is None:
        yield from _settings_of(group)
    else:
        for name, hint in group.__annotations__.items():
            yield _parameter(name, hint, defaults.get(name, REQUIRED))


def _parameter(name: str, annotation: Any, default: object) -> Parameter:
    hint, syntax, meaning, *rules = get_args(annotation)
    if get_origin(hint) in (Union, UnionType):
        [hint] = [member for member in get_args(hint) if member is not NoneType]
    is_list = get_origin(hint) is list
    if is_list:
        [hint] = get_args(hint)
    return Parameter(name, hint, default, syntax, meaning, is_list, **dict(*rules))


def _settings_of(fields: type) -> Iterator[Parameter]:
    """Yield a command-line option for each table option in a ``TypedDict``."""
    # Imported here, so that other commands start faster.
    from kvorum.model.table_options import OPTIONS, type_of, unit_of

    for name in fields.__annotations__:
        option, kind, words = OPTIONS[name], type_of(name), name.replace("_", "-")
        syntax = option.flag or (f"--{words}/--no-{words}" if kind is bool else f"--{words}")
        if kind is int:
            syntax += f" {unit_of(name).upper() or 'N'}"
        yield Parameter(
            name, kind, None, syntax, option.description, min=option.min, max=option.max
        )


# No option begins with a digit, so a matching argument is data, such as a negative number.
_NUMBER: Final = re.compile(r"-\.?[0-9]")
_DASH_HINT: Final = "; if an argument begins with a dash, put '--' before it"
# The similarity, from 0 to 1, above which a known name is suggested for a mistyped one.
_SUGGESTION_CUTOFF: Final = 0.7
HELP: Final = Parameter("help", bool, False, "--help, -h", "Show this message and exit.")


class UsageError(SettingsInvalid):
    """An invalid command line. The subclass names appear as ``kind`` in JSON errors."""


class NoSuchOption(UsageError):
    """An option that the command does not have."""


class MissingParameter(UsageError):
    """A required argument or option is missing."""


class BadParameter(UsageError):
    """An argument or option has an invalid value."""


def parse(command: Callable[..., object], words: Sequence[str]) -> dict[str, Any] | None:
    """Return the keyword arguments for a command, or None if ``--help`` was given.

    ``words`` are the arguments after the command's name. Raises ``UsageError``.
    """
    parameters = parameters_of(command)
    declared = [parameter.for_click() for parameter in [*parameters, HELP]]
    for one in declared:
        one.required = False  # Checked below, so that --help works without the other arguments.
    parser = click.Command(None, params=declared, add_help_option=False)
    try:
        context = parser.make_context("", [*_for_click(words, parameters)], allow_extra_args=True)
    except click.NoSuchOption as error:
        raise _no_such_option(command, error.option_name) from None
    except click.UsageError as error:
        raise BadParameter(error.format_message()) from None
    if context.params[HELP.name]:
        for option in (parameter for parameter in parameters if parameter.options):
            if context.get_parameter_source(option.name) is ParameterSource.COMMANDLINE:
                _value_in(context, option)  # An invalid value is an error even with --help.
        return None
    values = {parameter.name: _value_in(context, parameter) for parameter in parameters}
    if context.args:
        text = f"unexpected argument {_as_typed(context.args[0])!r}; text with spaces needs quotes"
        if any("--table" in parameter.options for parameter in parameters):
            text += ", and a table is selected with --table"
        raise UsageError(text)
    for name, group in groups_of(command).items():
        values[name] = group(**{field: values.pop(field) for field in group.__annotations__})
    return values


def _for_click(words: Sequence[str], parameters: list[Parameter]) -> Iterator[str]:
    """Mark or rewrite the words that click would misread."""
    options = {name: parameter for parameter in [*parameters, HELP] for name in parameter.options}
    rest = iter(words)
    for word in rest:
        name, equals, text = word.partition("=")
        if word == "--":
            yield from [word, *map(Verbatim, rest)]
        elif name in options and options[name].type is not bool:
            # Use the long spelling. click would read -t=x as the value "=x", and it imports two
            # more modules for any short option. The value may look like anything.
            yield from [options[name].label, *([text] if equals else islice(rest, 1))]
        elif _NUMBER.match(word):
            yield _Negative(word[1:])
        elif name.startswith("-") and f"-{name}" in options:
            raise click.NoSuchOption(name)  # click would read -table as -t with the value "able".
        elif name not in options and name[:2] in options and options[name[:2]].type is bool:
            raise click.NoSuchOption(name)  # click would read -html as -h -t ml, and exit with 0.
        else:
            yield word


def _as_typed(word: str) -> str:
    return f"-{word}" if isinstance(word, _Negative) else word


def _no_such_option(command: Callable[..., object], name: str) -> NoSuchOption:
    parameters = parameters_of(command)
    options = [option for parameter in [*parameters, HELP] for option in parameter.options]
    if name in _permanent_options(command):
        return NoSuchOption(
            f"{name} cannot be changed, because the type of a table is permanent. Create another "
            "table with `kvorum table create`, and copy the records to it, for example with "
            "`kvorum export` and `kvorum import`"
        )
    if "complete" in name and "incomplete" not in name:
        # The similar spelling would suggest the opposite of what the user wants.
        options = [option for option in options if "incomplete" not in option]
    dash_hint = "" if all(parameter.options for parameter in parameters) else _DASH_HINT
    return NoSuchOption(f"there is no option {name}{nearest(name, options) or dash_hint}")


def _permanent_options(command: Callable[..., object]) -> list[str]:
    """Return the options that only a new table accepts, if the command changes a table."""
    # Imported here, so that other commands start faster.
    from kvorum.model.table_options import FIXED_AT_CREATION, TableChanges, TableOptions

    if TableChanges not in groups_of(command).values():
        return []
    fixed = (setting for setting in _settings_of(TableOptions) if setting.name in FIXED_AT_CREATION)
    return [name for setting in fixed for name in setting.options]


def nearest(word: str, known: Collection[str]) -> str:
    """Return ``; did you mean ...?`` for a mistyped word, or "" if no known word is similar."""
    from difflib import get_close_matches  # Imported here because only mistyped commands need it.

    # Also suggest commands that end with the word. For example, "drop" suggests "table drop".
    within = [name for name in known if name.endswith(f" {word}")]
    close = within or get_close_matches(word, known, 2, _SUGGESTION_CUTOFF)
    return f"; did you mean {' or '.join(close)}?" if close else ""


def _value_in(context: click.Context, parameter: Parameter) -> Any:
    """Return the converted value of a parameter, or its default if it was not given."""
    given, source = context.params[parameter.name], context.get_parameter_source(parameter.name)
    if source is ParameterSource.DEFAULT or given in (None, ()):
        if parameter.default is not REQUIRED:
            return parameter.default
        if parameter.options:
            raise MissingParameter(f"{parameter.label} {parameter.placeholder} is required")
        # An option that was given may have been meant as the argument.
        sources = map(context.get_parameter_source, context.params)
        hint = _DASH_HINT if ParameterSource.COMMANDLINE in sources else ""
        raise MissingParameter(f"{parameter.label} is missing{hint}")
    if parameter.type is bool:
        return given
    name = parameter.variable if source is ParameterSource.ENVIRONMENT else parameter.label
    if parameter.is_list:
        return [_value(parameter, name, _as_typed(word)) for word in given]
    return _value(parameter, name, _as_typed(given))


def _value(parameter: Parameter, name: str, text: str) -> Any:
    """Validate and convert one value. ``name`` is the argument's name for error messages."""
    try:
        if parameter.check is not None:
            parameter.check(text)
        if parameter.choices and text not in parameter.choices:
            raise ValueError(f"must be {' or '.join(parameter.choices)}")
        if parameter.choices or parameter.type is str:
            return text if parameter.keeps_verbatim else str(text)
        return _number(parameter, text) if parameter.type in (int, float) else parameter.type(text)
    except ValueError as error:
        raise BadParameter(f"{name} {text!r}: {error}") from None


def _number(parameter: Parameter, text: str) -> float:
    try:
        number: float = parameter.type(text)
        if parameter.type is float and not isfinite(number):
            raise ValueError
    except ValueError:
        raise ValueError(f"must be a {'whole ' if parameter.type is int else ''}number") from None
    if parameter.min is not None and number < parameter.min:
        raise ValueError(f"must be at least {parameter.min}")
    if parameter.max is not None and number > parameter.max:
        raise ValueError(f"must be at most {parameter.max}")
    return number
