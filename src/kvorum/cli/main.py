"""``kvorum``: runs one command line, and is the one place where errors end as exit codes."""

import gc
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import takewhile

from kvorum.cli.framework import error_handling
from kvorum.cli.framework.parser import HELP, JSON, NoSuchOption, UsageError, nearest, parse
from kvorum.cli.framework.registry import ELSEWHERE, NAMES, Command, find_command
from kvorum.cli.framework.stdio import (
    OutputLost,
    close_standard_streams,
    open_standard_streams,
    write_line,
)
from kvorum.errors import KvorumError
from kvorum.text_encoding import bare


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
        from kvorum.cli.framework.help import show_overview  # Here, as others draw nothing.

        show_overview()
        return error_handling.OK if words else error_handling.USAGE
    if words[0] in ("--version", "version"):
        _show_version()
        return error_handling.OK
    name, found = find_command(words)
    rest = words[len(name.split()) :]
    if isinstance(found, Command):
        command = found.load()
        values = _parsed(name, command, rest)
        if values is not None:
            from kvorum.cli.framework.output import (
                out,  # Here, as help needs none of what it imports.
            )

            out.as_json = bool(values.pop(JSON.name, False))
            try:
                return command(**values) or error_handling.OK
            finally:
                out.clear_progress()
    elif rest and rest[0] not in HELP.options:
        raise _no_such_command(name, rest[0])
    from kvorum.cli.framework.help import show_help

    show_help(name)
    return error_handling.OK if rest else error_handling.USAGE


def _parsed(
    name: str, command: Callable[..., int | None], words: Sequence[str]
) -> dict[str, object] | None:
    try:
        return parse(command, words)
    except UsageError as error:
        from kvorum.cli.framework.help import usage_line

        error.add_note(f"Usage: {usage_line(name)}")
        error.add_note(f"kvorum {name} --help says more.")
        raise


def _no_such_command(group: str, word: str) -> UsageError:
    if word.startswith("-"):
        return NoSuchOption(f"{word}: options stand behind the name of a command")
    within = f"{group} " if group else ""
    known = [name.removeprefix(within) for name in NAMES if name.startswith(within)]
    called = ELSEWHERE.get(f"{within}{word}".lower(), "")
    names = [f"kvorum {name}" for name in called.split(", ") if name]
    use = f"; use {names[0]}" if len(names) == 1 else "; use one of these:"
    hint = use if names else nearest(word, known)
    error = UsageError(f"there is no command {within}{word}{hint}")
    for name in names:
        error.add_note(f"{name}: {_summary_of(name)}")
    error.add_note(f"kvorum {within}--help lists all.")
    return error


def _summary_of(line: str) -> str:
    _, found = find_command(line.split()[1:])
    assert found is not None
    if isinstance(found, Command) and not found.summary:
        from kvorum.cli.framework.help import paragraphs_of

        return paragraphs_of(found.load())[0]
    return found.summary


def _show_version() -> None:
    from kvorum.build_info import SOFTWARE
    from kvorum.libraries import ACTIVE

    text = SOFTWARE
    if ACTIVE.problem:
        text += f"\nThe libraries are not used, because {ACTIVE.problem}. Run kvorum compile."
    write_line(sys.stdout, text)


def _unset_blank_variables() -> None:
    """Unset what an ``.env`` file leaves empty but for quotes or spaces, so that defaults hold."""
    for name, text in list(os.environ.items()):
        if name.startswith("KVORUM_") and not bare(text):
            del os.environ[name]


def _wants_json(words: Sequence[str]) -> bool:
    """Return whether errors are to be JSON, also if the words cannot be understood."""
    return any(word in ("--json", "--log-json") for word in takewhile("--".__ne__, words))


def _let_sigterm_end_us() -> None:
    """Let SIGTERM end this process from now on, also where it is process 1, as in a container.

    The kernel hides signals that have no handler from process 1, and imports take their time.
    """
    if os.getpid() == 1:
        import signal  # Here, as others need none of it.

        signal.signal(signal.SIGTERM, lambda number, frame: os._exit(128 + number))


def _look_here_last() -> None:
    """Find a module in the current folder only if it is nowhere else, as its ``queue.py``.

    ``python -m`` and a PYTHONPATH with a dot or an empty part would have it first.
    """
    with suppress(OSError):  # The folder may be gone.
        here = ("", os.getcwd())
        sys.path.sort(key=lambda folder: folder in here)


def main() -> None:
    _let_sigterm_end_us()
    _look_here_last()
    open_standard_streams()
    code = run(sys.argv[1:])
    try:
        close_standard_streams()
    except OutputLost as error:
        if code == error_handling.OK:
            code = error_handling.report(error, _wants_json(sys.argv[1:]))
    except KeyboardInterrupt:  # Ctrl-C once more
        code = error_handling.INTERRUPTED
    gc.freeze()  # Else the end of the process goes through all objects, a fifth of a get.
    sys.exit(code)
