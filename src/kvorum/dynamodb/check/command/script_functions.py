"""Reads the JavaScript or TypeScript function around a line.

Under pytest, the check sees a function's constants and the value that it returns. Node.js shows
neither, so this module looks at the source. It goes by indentation, which works for every dialect.
"""

import linecache
import re
from functools import cache
from typing import Final, NamedTuple

from kvorum.dynamodb.check.strict.call_sites import Line

COMMENT: Final = re.compile(r"(?:^|(?<=\s))(?://[^\n]*|/\*.*?\*/)", re.DOTALL)
CONTROL_FLOW: Final = re.compile(r"[\s}]*(if|else|for|while|do|try|catch|finally|switch|case)\b")
LOOP: Final = re.compile(r"\s*(for|while|do)\b")
FUNCTION_HEADER: Final = re.compile(r"\bfunction\b|=>|\)\s*(:.*)?\{\s*$")
CONTINUATION: Final = (".", "?.", ")", "}", "]")
ASSIGNMENT: Final = re.compile(
    r"\s*(?:(?:const|let|var)\s+)?([\w$]+)(?:\.push\(|\s*(?::[^=]+)?=(?![=>]))"
)
# The beginnings of a statement whose value leaves its function: ``return``, and an arrow function
# without braces that is not an argument of another call.
RETURN: Final = re.compile(
    r"\s*(?:return\b|(?:[^(]*[=:]\s*)?(?:async\s*)?(?:\([^()]*\)[^=()]*|[\w$]+\s*)=>\s*[^\s{])"
)
TAKES_RESULT: Final = re.compile(
    r"\.(then|Items|Count|Responses|\$metadata|\$response|ConsumedCapacity)\b|\)\.length;?$"
)
REST_ELEMENT: Final = re.compile(r"\.\.\.([\w$]+),?\s*\}\s*=")
# The beginnings of a statement that gives a value to a caller, a callback or an HTTP client.
DELIVERY: Final = re.compile(r"return\b|(?:callback|cb|done|resolve)\(|(?:res|reply)\.")
# The beginning of a statement that calls a function, and the words in the names of loggers.
CALL: Final = re.compile(r"(?:await |throw (?:new )?)?([\w$.?]+)\(")
LOGGER: Final = re.compile(
    r"(?:(?<![a-z])log|Log)(?:ger|ging)?(?![a-z])|\b(?i:log|logger|console|debug|info|warn|trace)\b"
    r"|\b(?:debug|warn|trace|print)"
)


class Function(NamedTuple):
    """Source code without its comments."""

    lines: list[str]
    statement: str  # The statement that makes the call.
    is_in_loop: bool  # Whether that statement is in a loop of this function.

    def mentions(self, pattern: str) -> bool:
        return any(re.search(rf"\b(?:{pattern})\b", line) for line in self.lines)

    @property
    def assigns_response(self) -> bool:
        return not RETURN.match(self.statement) and bool(ASSIGNMENT.match(self.statement))

    @property
    def returns_response(self) -> bool:
        """Whether the function returns the value of its call, also in a copy, list or JSON."""
        if TAKES_RESULT.search(self.statement):
            return False
        if RETURN.match(self.statement):
            return True
        if not (assignment := ASSIGNMENT.match(self.statement)):
            return False
        name = re.escape(assignment[1])
        gathered = re.findall(rf"(\w+) = await Promise\.all\({name}\)", "\n".join(self.lines))
        names = "|".join([name, *gathered])
        uses = r"return |\.\.\.|JSON\.stringify\(|Promise\.all\("
        whole = re.compile(rf"(?:{uses})(?:{names})\s*(?:[,;}}]|\)(?!\)?\.)|as\b|$)")
        return any(
            whole.search(_statement(self.lines, index))
            for index, line in enumerate(self.lines)
            if re.match(r"\s*return\b", line)
        )

    @property
    def may_deliver_copy(self) -> bool:
        """Whether a value that is made from the whole response leaves the function."""
        if DELIVERY.match(self.statement):
            return not TAKES_RESULT.search(self.statement)
        if _passes_on(self.statement) and "await " in self.statement.partition("(")[2]:
            return True
        first = ASSIGNMENT.match(self.statement) or REST_ELEMENT.search(self.statement)
        if not first:
            return False
        names = [re.escape(first[1])]
        for index in range(1, len(self.lines)):
            statement = _statement(self.lines, index)
            whole = re.compile(rf"(?<![\w$])(?:{'|'.join(names)})\s*(?:[,;)}}]|as\b|$)")
            if CONTROL_FLOW.match(statement):
                # The statements of its block are examined on their own lines.
                header = self.lines[index]
                if whole.search(header) and not LOGGER.search(header):
                    return True
            elif whole.search(statement):
                if DELIVERY.match(statement) or _passes_on(statement):
                    return True
                if assignment := ASSIGNMENT.match(statement):
                    names.append(re.escape(assignment[1]))
        return False


def _passes_on(statement: str) -> bool:
    """Return whether a statement is a call of anything but a logger."""
    call = CALL.match(statement)
    return call is not None and not LOGGER.search(call[1])


@cache
def function_at(line: Line) -> Function:
    """Return the innermost function around a line. It is empty if the file cannot be read."""
    lines, index = _code_of(line.path), line.number - 1
    if not 0 <= index < len(lines):
        return Function([], "", False)
    while index and lines[index].lstrip().startswith(CONTINUATION[:2]):
        index -= 1
        while index and _depth(lines[index]) > _depth(lines[line.number - 1]):
            index -= 1
    start, depth = index, _depth(lines[index])
    is_in_loop = bool(LOOP.match(lines[index]))
    for above in reversed(range(index)):
        text = lines[above]
        if text.strip() and _depth(text) < depth:
            depth = _depth(text)
            is_in_loop |= bool(LOOP.match(text))
            if FUNCTION_HEADER.search(text) and not _is_control_flow(lines, above):
                start = above
                break
    return Function(_block(lines, start), _statement(lines, index), is_in_loop)


@cache
def _code_of(path: str) -> list[str]:
    source = "".join(linecache.getlines(path))
    return COMMENT.sub(lambda comment: "\n" * comment[0].count("\n"), source).split("\n")


def _depth(text: str) -> int:
    return len(text) - len(text.lstrip())


def _is_control_flow(lines: list[str], index: int) -> bool:
    """Return whether a block's header, which may have several lines, begins with a keyword."""
    depth = _depth(lines[index])
    while index and (lines[index].lstrip().startswith(")") or _depth(lines[index]) > depth):
        index -= 1
    return bool(CONTROL_FLOW.match(lines[index]))


def _block(lines: list[str], start: int) -> list[str]:
    """Return a line, and the following lines that are indented further or continue it."""
    depth, end = _depth(lines[start]), start + 1
    for text in lines[end:]:
        is_continuation = _depth(text) == depth and text.lstrip().startswith(CONTINUATION)
        if text.strip() and _depth(text) <= depth and not is_continuation:
            break
        end += 1
    return lines[start:end]


def _statement(lines: list[str], start: int) -> str:
    return " ".join(text.strip() for text in _block(lines, start)).strip()
