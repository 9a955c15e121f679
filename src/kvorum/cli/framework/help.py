"""Renders the help for ``kvorum`` itself, for a group of commands, and for one command."""

import sys
from collections.abc import Callable, Iterator, Mapping
from textwrap import wrap
from typing import Final

from kvorum.cli.framework.parser import HELP, REQUIRED, Parameter, parameters_of
from kvorum.cli.framework.registry import COMMANDS, EXIT_CODES, NAMES, SUMMARY, Command, Group
from kvorum.cli.framework.stdio import columns_of, takes_styles, write_rendered

VERSION: Final = "--version"
DETAILS: Final = "Run `kvorum COMMAND --help` for the details of a command."
MAX_LINE_WIDTH: Final = 100  # The maximum width of help text. Longer lines would be hard to read.
# The maximum width of the first column. A longer name gets a line of its own.
MAX_NAME_WIDTH: Final = 26
BOLD: Final = "\x1b[1m{}\x1b[0m"

Rows = Mapping[str, str]  # The description of each command, argument or option, by its syntax.


def show_overview() -> None:
    """Print the top-level help: the summary, the commands by task, options and exit codes."""
    panels = {
        title: {name: command.summary for name, command in commands.items()}
        for title, commands in COMMANDS.items()
    }
    options = {VERSION: "Print the version and exit.", **_described([HELP])}
    _show(usage_line(""), [SUMMARY, DETAILS], {**panels, "Options": options}, EXIT_CODES)


def show_help(name: str) -> None:
    """Print the help of a command or group."""
    command = NAMES[name]
    if isinstance(command, Group):
        subcommands = {
            subcommand: paragraphs_of(Command(target).load())[0]
            for subcommand, target in command.import_paths.items()
        }
        _show(usage_line(name), [command.summary], {"Commands": subcommands})
        return
    function = command.load()
    parameters = [parameter for parameter in parameters_of(function) if not parameter.hidden]
    arguments = [parameter for parameter in parameters if not parameter.options]
    options = [parameter for parameter in parameters if parameter.options]
    _show(
        usage_line(name),
        paragraphs_of(function),
        {"Arguments": _described(arguments), "Options": _described([*options, HELP])},
    )


def usage_line(name: str) -> str:
    """Return the syntax of a command, such as ``kvorum get [OPTIONS] KEY``."""
    command = NAMES.get(name)
    if not isinstance(command, Command):
        return " ".join(["kvorum", *name.split(), "COMMAND", "..."])
    arguments = [parameter for parameter in parameters_of(command.load()) if not parameter.options]
    return " ".join(["kvorum", name, "[OPTIONS]", *map(argument_text, arguments)])


def argument_text(parameter: Parameter) -> str:
    """Return an argument's placeholder for the usage line, in brackets if it is optional."""
    return parameter.placeholder if parameter.default is REQUIRED else f"[{parameter.placeholder}]"


def paragraphs_of(function: Callable[..., object]) -> list[str]:
    """Return the paragraphs of a command's docstring, each joined into one line."""
    return [" ".join(part.split()) for part in (function.__doc__ or "").split("\n\n")]


def meaning_of(parameter: Parameter) -> str:
    """Return the help for an argument or option, with its environment variable and default."""
    parts = [parameter.help]
    if parameter.variable:
        parts.append(f"Can also be set with {parameter.variable}.")
    if parameter.default is REQUIRED and parameter.options:
        parts.append("Required.")
    if parameter.default_text:
        parts.append(f"Default: {parameter.default_text}.")
    return " ".join(parts)


def _described(parameters: list[Parameter]) -> dict[str, str]:
    return {
        f"{', '.join(parameter.options)} {parameter.placeholder}".strip(): meaning_of(parameter)
        for parameter in parameters
    }


def _show(
    usage: str, paragraphs: list[str], sections: Mapping[str, Rows], footer: str = ""
) -> None:
    styled = takes_styles(sys.stdout)
    columns = min(columns_of(sys.stdout), MAX_LINE_WIDTH)
    lines = [
        BOLD.format(line) if styled and line.rstrip(":") in sections else line
        for line in _lines(usage, paragraphs, sections, columns)
    ]
    if footer:
        lines += ["", *_wrap(footer, columns)]
    write_rendered(sys.stdout, "\n".join(lines))


def _lines(
    usage: str, paragraphs: list[str], sections: Mapping[str, Rows], columns: int
) -> Iterator[str]:
    yield f"Usage: {usage}"
    for paragraph in paragraphs:
        yield ""
        yield from _wrap(paragraph, columns)
    width = max(
        len(name) for rows in sections.values() for name in rows if len(name) <= MAX_NAME_WIDTH
    )
    for title, rows in sections.items():
        if rows:
            yield ""
            yield f"{title}:"
        for name, text in rows.items():
            first, *others = _wrap(text, max(columns - width - 4, MAX_NAME_WIDTH))
            if len(name) <= width:
                yield f"  {name:{width}}  {first}"
            else:
                yield f"  {name}"
                others = [first, *others]
            yield from (" " * (width + 4) + line for line in others)


def _wrap(text: str, columns: int) -> list[str]:
    return wrap(text, columns, break_on_hyphens=False)
