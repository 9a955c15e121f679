"""The entry point of ``kvorum``, which runs one command and turns its errors into exit codes."""

import gc
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import takewhile

from kvorum.base.text_encoding import bare
from kvorum.cli.framework import error_handling
from kvorum.cli.framework.help import show_help, show_overview, summary_of, usage_line
from kvorum.cli.framework.parser import HELP, JSON, NoSuchOption, UsageError, nearest, parse
from kvorum.cli.framework.registry import NAMES, SUGGESTIONS, Command, Group, find_command
from kvorum.cli.framework.stdio import (
    OutputLost,
    close_standard_streams,
    open_standard_streams,
    write_line,
)
from kvorum.errors import KvorumError


def run(arguments: Sequence[str]) -> int:
    """Run one command line and return its exit code."""
    as_json = _wants_json(arguments)
    _unset_blank_variables()
    try:
        return _run(arguments)
    except KvorumError as error:
        return error_handling.report(error, as_json)
    except KeyboardInterrupt:
        return error_handling.INTERRUPTED


def _run(words: Sequence[str]) -> int:
    if words and words[0] == "help":
        words = [*words[1:], "--help"]
    if not words or words[0] in HELP.options:
        show_overview()
        return error_handling.OK if words else error_handling.USAGE
    if words[0] in ("--version", "version"):
        _show_version()
        return error_handling.OK
    name, entry = find_command(words)
    rest = words[len(name.split()) :]
    if isinstance(entry, Command):
        command = entry.load()
        if name == "dynamodb":
            from kvorum.cli.dynamodb.local_arguments import translate

            rest = translate(rest)
        values = _parsed(name, command, rest)
        if values is not None:
            from kvorum.cli.framework.output import (
                out,  # Imported here so that --help does not load the client.
            )

            out.as_json = bool(values.pop(JSON.name, False))
            try:
                return command(**values) or error_handling.OK
            finally:
                out.clear_progress()
    elif rest and rest[0] not in HELP.options:
        raise _no_such_command(name, rest[0])
    show_help(name)
    return error_handling.OK if rest else error_handling.USAGE


def _parsed(
    name: str, command: Callable[..., int | None], words: Sequence[str]
) -> dict[str, object] | None:
    try:
        return parse(command, words)
    except UsageError as error:
        for option in (word.partition("=")[0] for word in takewhile("--".__ne__, words)):
            if f"{name} {option}" in SUGGESTIONS:
                raise _no_such_command(name, option) from None
        error.add_note(f"Usage: {usage_line(name)}")
        error.add_note(f"Run `kvorum {name} --help` for details.")
        raise


def _no_such_command(group: str, word: str) -> UsageError:
    within = f"{group} " if group else ""
    known = [name.removeprefix(within) for name in NAMES if name.startswith(within)]
    suggested = SUGGESTIONS.get(f"{within}{word}".lower(), "")
    if word.startswith("-") and not suggested:
        return NoSuchOption(f"{word}: options must come after the command name")
    names = [f"kvorum {name}" for name in suggested.split(", ") if name]
    use = f"; use {names[0]}" if len(names) == 1 else "; use one of these:"
    hint = use if names else nearest(word, known)
    error = UsageError(f"there is no command {within}{word}{hint}")
    for name in names:
        error.add_note(f"{name}: {summary_of(find_command(name.split()[1:])[0])}")
    within = within if isinstance(NAMES.get(group), Group) else ""
    error.add_note(f"`kvorum {within}--help` lists all commands.")
    return error


def _show_version() -> None:
    from kvorum.base.build_info import SOFTWARE
    from kvorum.base.libraries import ACTIVE

    write_line(sys.stdout, SOFTWARE)
    if ACTIVE.problem:
        write_line(
            sys.stdout,
            f"The compiled extension modules are not used, because {ACTIVE.problem}. Run "
            "`kvorum compile`.",
        )


def _unset_blank_variables() -> None:
    """Unset environment variables that contain only quotes or spaces.

    An ``.env`` file can produce such values. Unsetting them lets the defaults apply.
    """
    for name, text in list(os.environ.items()):
        if name.startswith("KVORUM_") and not bare(text):
            del os.environ[name]


def _wants_json(words: Sequence[str]) -> bool:
    """Return whether errors should be printed as JSON, even if the arguments cannot be parsed."""
    return any(word in ("--json", "--log-json") for word in takewhile("--".__ne__, words))


def _exit_on_sigterm_as_pid_1() -> None:
    """Make SIGTERM end the process even if it is process 1, as in a container.

    The kernel does not deliver signals without a handler to process 1, and a command installs its
    own handlers only after slow imports.
    """
    if os.getpid() == 1:
        import signal  # Imported here because only process 1 needs it.

        signal.signal(signal.SIGTERM, lambda number, frame: os._exit(128 + number))


def _search_current_directory_last() -> None:
    """Move the current directory to the end of ``sys.path``.

    With ``python -m``, or a PYTHONPATH that contains a dot or an empty entry, a user's file such as
    ``queue.py`` would otherwise shadow the standard library.
    """
    with suppress(OSError):  # The current directory may have been deleted.
        here = ("", os.getcwd())
        sys.path.sort(key=lambda folder: folder in here)


def main() -> None:
    _exit_on_sigterm_as_pid_1()
    _search_current_directory_last()
    open_standard_streams()
    code = run(sys.argv[1:])
    try:
        close_standard_streams()
    except OutputLost as error:
        if code == error_handling.OK:
            code = error_handling.report(error, _wants_json(sys.argv[1:]))
    except KeyboardInterrupt:  # The user pressed Ctrl-C a second time.
        code = error_handling.INTERRUPTED
    # Freezing all objects makes Python skip the garbage collection at exit, which would take a
    # fifth of the run time of ``kvorum get``.
    gc.freeze()
    sys.exit(code)
