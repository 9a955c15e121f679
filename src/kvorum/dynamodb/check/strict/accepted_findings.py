"""The behaviors that a team has accepted for some lines, in comments or in its configuration."""

import ast
import io
import linecache
import re
import shlex
import tokenize
from collections import defaultdict
from collections.abc import Iterable
from itertools import takewhile
from pathlib import PurePath
from typing import Final

from kvorum.dynamodb.check.strict.call_sites import Line
from kvorum.dynamodb.emulator.behaviors import Behavior, behaviors_named

# The names of behaviors follow, and then optionally a reason.
COMMENT: Final = re.compile(r"#\s*kvorum:\s*accept\b")
SCRIPT_COMMENT: Final = re.compile(r"(//|/\*)\s*kvorum:\s*accept\b")
SCRIPT_FILE: Final = re.compile(r"\.[cm]?[jt]sx?$")  # JavaScript and TypeScript.
Behaviors = frozenset[Behavior]


class AcceptedFindings:
    """The accepted behaviors of each line."""

    def __init__(self, entries: Iterable[str]) -> None:
        """Raises ``ValueError`` unless each entry is ``PATH[:LINE or FUNCTION] BEHAVIOR...``."""
        # By the path, and the line number or function, which is empty for a whole file or folder.
        self._configured = defaultdict[tuple[str, str], Behaviors](frozenset)
        self._commented: dict[str, dict[int, Behaviors]] = {}  # By path and line number.
        self.invalid_comments: list[str] = []  # The messages that have yet to be shown.
        for entry in entries:
            words = shlex.split(entry, comments=True)
            if len(words) == 1:
                example = f"{words[0]} {Behavior.STALE_READS}"
                raise ValueError(f"{entry!r} names no behavior; write, for example, {example!r}")
            if words:
                file, _, place = words[0].partition(":")
                self._configured[PurePath(file).as_posix(), place] |= behaviors_named(words[1:])

    def behaviors(self, lines: Iterable[Line]) -> Behaviors:
        """Return the behaviors that are accepted for any of these lines."""
        accepted = Behaviors()
        for line in lines:
            if line.path not in self._commented:
                is_script = SCRIPT_FILE.search(line.path)
                read = self._read_script_comments if is_script else self._read_comments
                self._commented[line.path] = read(line)
            accepted |= self._commented[line.path].get(line.number, Behaviors())
            places = [(line.file, place) for place in ("", str(line.number), line.function)]
            places += [(folder.as_posix(), "") for folder in PurePath(line.file).parents]
            accepted = accepted.union(*(self._configured.get(place, ()) for place in places))
        return accepted

    def _read_comments(self, line: Line) -> dict[int, Behaviors]:
        """Read a line's file. A comment applies to the statement that it is in, or else the next.

        A formatter may move a comment to any line of its statement.
        """
        source = "".join(linecache.getlines(line.path))
        if not COMMENT.search(source):
            return {}
        statements = sorted(
            (
                _own_lines(node)
                for node in ast.walk(ast.parse(source))
                if isinstance(node, ast.stmt)
            ),
            key=lambda lines: lines.stop,
        )
        accepted = defaultdict[int, Behaviors](frozenset)
        for token in tokenize.generate_tokens(io.StringIO(source).readline):
            match = COMMENT.search(token.string) if token.type == tokenize.COMMENT else None
            if match is None:
                continue
            behaviors = self._named_in(token.string[match.end() :], line.file, token.start[0])
            for number in next((one for one in statements if token.start[0] < one.stop), ()):
                accepted[number] |= behaviors
        return accepted

    def _read_script_comments(self, line: Line) -> dict[int, Behaviors]:
        """Read a line's file. A comment applies to its own line, or else to the next line of code.

        It also applies to the lines that continue a chain of method calls.
        """
        accepted: dict[int, Behaviors] = {}
        above = previous = Behaviors()
        for number, text in enumerate(map(str.strip, linecache.getlines(line.path)), 1):
            if match := SCRIPT_COMMENT.search(text):
                above |= self._named_in(text[match.end() :], line.file, number)
            if text and not text.startswith(("//", "/*", "*")):
                previous = accepted[number] = above | previous if text.startswith(".") else above
                above = Behaviors()
        return accepted

    def _named_in(self, text: str, file: str, number: int) -> Behaviors:
        """Return the behaviors with which the rest of a comment begins."""
        words = re.findall(r"[\w-]+", text)
        behaviors = behaviors_named(takewhile(frozenset(Behavior).__contains__, words))
        if not behaviors:
            self.invalid_comments.append(
                f"the comment at {file}:{number} has no effect, because it does not begin with a "
                f"behavior of strict mode; name one of {', '.join(Behavior)}"
            )
        return behaviors


def _own_lines(statement: ast.stmt) -> range:
    """Return the line numbers of a statement, without those of the statements in its body."""
    last = statement.end_lineno or statement.lineno
    if any(isinstance(node, ast.stmt) for node in ast.walk(statement) if node is not statement):
        header = [
            node.end_lineno or node.lineno
            for child in ast.iter_child_nodes(statement)
            if isinstance(child, ast.expr | ast.withitem)
            for node in ast.walk(child)
            if isinstance(node, ast.expr)
        ]
        last = max([statement.lineno, *header])
    return range(statement.lineno, last + 1)
