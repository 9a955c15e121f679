"""Decides which line of a stack is responsible for a call, and whether a test made the call."""

import os
import sysconfig
from collections.abc import Iterable
from enum import Enum, auto
from pathlib import Path
from types import FrameType
from typing import Final, NamedTuple

from kvorum.dynamodb.check.strict.call_stacks import Frame, Stack

# The modules that send requests. Any code that they call, such as a tracer or a test's spy, only
# passes a call on.
SDKS: Final = ("boto3", "botocore", "aioboto3", "aiobotocore", "pynamodb.connection")
# The packages that make calls on behalf of their caller.
LIBRARIES: Final = (
    "pynamodb", "aiopynamodb", "anyio", "wrapt", "_pytest", "pytest_mock", "kvorum",
)  # fmt: skip
TEST_FOLDERS: Final = frozenset(("test", "tests"))
TEST_FILES: Final = ("conftest.py", "test_*.py", "*_test.py")
PACKAGE_FOLDERS: Final = ("site-packages", "dist-packages")
STANDARD_LIBRARY: Final = Path(sysconfig.get_path("stdlib")).resolve()


class _Role(Enum):
    SDK = auto()
    LIBRARY = auto()
    # An installed package that is not known as a library. It may be the program, as under tox.
    INSTALLED = auto()
    PROGRAM = auto()
    TEST = auto()


class Line(NamedTuple):
    """A line of source code."""

    file: str  # Relative to the project's root or to site-packages, if it is in one of them.
    number: int
    function: str
    path: str  # Where the file can be read.

    @property
    def caller(self) -> str:
        return f"{self.file}:{self.number}"


class CallSite(NamedTuple):
    """The code that made a call."""

    line: Line | None  # The responsible line.
    is_test: bool  # Whether a test or fixture made the call without going through the program.
    callers: list[Line]  # All lines that led to the call, from the innermost to that of the test.
    # Those of the lines that belong to the program, from the responsible one outwards, each with
    # the activation of its function (see ``Frame``).
    frames: list[tuple[Line, FrameType | None]]


class CallSites:
    """Tells the files of tests, programs and libraries apart."""

    def __init__(self, root: Path, libraries: Iterable[str]) -> None:
        """``libraries`` names further packages or modules that act on behalf of their caller."""
        self._root = root.resolve()
        self._libraries = (*LIBRARIES, *libraries)
        self._test_files: set[Path] = set()
        self._known: dict[tuple[str, str], tuple[_Role, str]] = {}  # By module and path.

    def add_test_file(self, path: Path) -> None:
        """Count a file as a test, whatever its name and folder."""
        if (path := path.resolve()) not in self._test_files:
            self._test_files.add(path)
            self._known.clear()

    def find(self, stack: Stack) -> CallSite:
        """Return the site of the call that has this stack."""
        lines: list[tuple[_Role, Line, FrameType | None]] = []
        for frame, outer in zip(stack, (*stack[1:], None), strict=True):
            if frame.module == "pluggy._callers":
                break  # The remaining frames only run pytest.
            role, file = self._role_and_file(frame)
            if role is _Role.SDK:
                lines.clear()
            elif role is not _Role.LIBRARY:
                is_fixture = outer is not None and outer.module == "_pytest.fixtures"
                function = frame.function.partition(".<locals>")[0]
                line = Line(file, frame.line, function, frame.path)
                lines.append((_Role.TEST if is_fixture else role, line, frame.activation))
        roles = [role for role, _, _ in lines]
        if _Role.TEST in roles:
            del lines[roles.index(_Role.TEST) + 1 :]
        for wanted in (_Role.PROGRAM, _Role.INSTALLED, _Role.TEST):
            if frames := [(line, frame) for role, line, frame in lines if role is wanted]:
                is_test, callers = wanted is _Role.TEST, [line for _, line, _ in lines]
                return CallSite(frames[0][0], is_test, callers, [] if is_test else frames)
        return CallSite(None, False, [], [])

    def _role_and_file(self, frame: Frame) -> tuple[_Role, str]:
        key = frame.module, frame.path
        known = self._known.get(key)
        if known is None:
            known = self._known[key] = self._classify(*key)
        return known

    def _classify(self, module: str, name: str) -> tuple[_Role, str]:
        if _is_in(module, SDKS):
            return _Role.SDK, name
        if name.startswith("<"):  # Frozen or generated code has no file.
            return _Role.LIBRARY, name
        path = Path(os.path.realpath(name))
        packages = next((one for one in path.parents if one.name in PACKAGE_FOLDERS), None)
        base = packages or self._root
        file = path.relative_to(base) if path.is_relative_to(base) else path
        is_in_test_folder = not file.is_absolute() and not TEST_FOLDERS.isdisjoint(file.parts[:-1])
        if path in self._test_files:
            role = _Role.TEST
        elif _is_in(module, self._libraries):
            role = _Role.LIBRARY
        elif packages is not None:
            role = _Role.INSTALLED
        elif path.is_relative_to(STANDARD_LIBRARY):
            role = _Role.LIBRARY
        elif is_in_test_folder or any(map(path.match, TEST_FILES)):
            role = _Role.TEST
        else:
            role = _Role.PROGRAM
        return role, file.as_posix()


def _is_in(module: str, packages: Iterable[str]) -> bool:
    return any(module == package or module.startswith(f"{package}.") for package in packages)
