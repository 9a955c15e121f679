"""Prints the help for ``kvorum`` itself, for a group of commands, and for one command."""

import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import click

from kvorum.cli.framework.parser import HELP, REQUIRED, Parameter, parameters_of
from kvorum.cli.framework.registry import COMMANDS, EXIT_CODES, NAMES, SUMMARY, Command
from kvorum.cli.framework.stdio import columns_of, write_rendered

DETAILS: Final = "Run `kvorum COMMAND --help` for the details of a command."
MAX_LINE_WIDTH: Final = 100  # Longer lines would be hard to read.
# click breaks lines at hyphens, also within an option's name, so texts are wrapped with this one.
_HYPHEN: Final = "\N{NON-BREAKING HYPHEN}"

Rows = list[tuple[str, str]]  # The syntax and description of each command, argument or option.


def show_overview() -> None:
    """Print the top-level help: the summary, the commands by task, options and exit codes."""
    sections = {
        title: [(name, command.summary) for name, command in commands.items()]
        for title, commands in COMMANDS.items()
    }
    sections["Options"] = [("--version", "Print the version and exit."), *_options([HELP])]
    _show("", [SUMMARY, DETAILS], sections, EXIT_CODES)


def show_help(name: str) -> None:
    """Print the help of a command or group."""
    command = NAMES[name]
    if isinstance(command, Command):
        parameters = [*parameters_of(command.load()), HELP]
        arguments = [(one.placeholder, one.help) for one in parameters if not one.options]
        sections = {"Arguments": arguments, "Options": _options(parameters)}
        _show(name, paragraphs_of(command.load()), sections)
    else:
        rows = [(word, summary_of(f"{name} {word}")) for word in command.import_paths]
        _show(name, [command.summary], {"Commands": rows})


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


def summary_of(name: str) -> str:
    """Return the first paragraph of the help of a command or group."""
    entry = NAMES[name]
    if isinstance(entry, Command) and not entry.summary:
        return paragraphs_of(entry.load())[0]
    return entry.summary


def paragraphs_of(function: Callable[..., object]) -> list[str]:
    """Return the paragraphs of a command's docstring, each joined into one line."""
    return [" ".join(part.split()) for part in (function.__doc__ or "").split("\n\n")]


def _options(parameters: Iterable[Parameter]) -> Rows:
    context = click.Context(click.Command(None))
    rows = (one.for_click().get_help_record(context) for one in parameters if one.options)
    return [row for row in rows if row is not None]  # A hidden option has no row.


def _show(name: str, paragraphs: list[str], sections: Mapping[str, Rows], footer: str = "") -> None:
    page = click.HelpFormatter(width=min(columns_of(sys.stdout), MAX_LINE_WIDTH))
    page.write(f"Usage: {usage_line(name)}\n\n")
    page.write_text("\n\n".join(paragraphs).replace("-", _HYPHEN))
    for title, rows in sections.items():
        if rows:
            with page.section(title):
                page.write_dl([(syntax, text.replace("-", _HYPHEN)) for syntax, text in rows], 26)
    page.write_paragraph()
    page.write_text(footer)
    write_rendered(sys.stdout, page.getvalue().replace(_HYPHEN, "-").rstrip())
