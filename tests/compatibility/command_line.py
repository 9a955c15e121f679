"""Runs ``kvorum`` commands quickly, by forking a process that has already imported the package.

Each child behaves as if a shell had started it, with its own environment, standard streams and exit
code.
"""

import contextlib
import gc
import io
import json
import os
import pkgutil
import runpy
import subprocess
import sys
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from types import TracebackType
from typing import NamedTuple, Self

STREAMS = ("stdin", "stdout", "stderr")


class Done(NamedTuple):
    """The exit code and output of a command."""

    code: int
    stdout: str
    stderr: str


class CommandLine:
    """Runs commands, and records their arguments."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder  # The working directory of the commands.
        self.typed: list[tuple[str, ...]] = []

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__, str(self.folder)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._process.communicate()

    def run(self, *words: str, given: str = "", settings: dict[str, str] | None = None) -> Done:
        """Run ``kvorum`` with ``given`` on standard input and ``settings`` as environment
        variables.
        """
        assert self._process.stdin
        assert self._process.stdout
        self.typed.append(words)
        (self.folder / "stdin").write_text(given)
        self._process.stdin.write(json.dumps([words, settings or {}]) + "\n")
        self._process.stdin.flush()
        code = int(self._process.stdout.readline())
        return Done(code, *((self.folder / name).read_text() for name in STREAMS[1:]))


def serve(folder: Path) -> None:
    """Read commands from standard input, and run each in a forked child."""
    package = import_module("kvorum.cli")
    for module in pkgutil.walk_packages(package.__path__, "kvorum.cli."):
        import_module(module.name)
    with contextlib.redirect_stdout(io.StringIO()), contextlib.suppress(SystemExit):
        # Running one command triggers the remaining lazy imports.
        sys.argv = ["kvorum", "get", "--help"]
        runpy.run_module("kvorum", run_name="__main__")
    # Otherwise the first garbage collection in each child would copy all inherited memory pages.
    gc.freeze()
    os.chdir(folder)
    for line in sys.stdin:
        child = os.fork()
        if not child:
            os._exit(run(*json.loads(line)))
        _, status = os.waitpid(child, 0)
        sys.stdout.write(f"{os.waitstatus_to_exitcode(status)}\n")
        sys.stdout.flush()


def run(words: Sequence[str], settings: dict[str, str]) -> int:
    """Run ``kvorum`` in this process, and return its exit code."""
    for number, name in enumerate(STREAMS):
        flags = os.O_RDONLY if number == 0 else os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        opened = os.open(name, flags)
        os.dup2(opened, number)
        os.close(opened)
    sys.stdin = os.fdopen(0, encoding="utf-8", closefd=False)
    os.environ.update(settings)
    sys.argv = ["kvorum", *words]
    try:
        runpy.run_module("kvorum", run_name="__main__")
    except SystemExit as ended:
        return int(ended.code or 0)
    except BaseException:
        sys.excepthook(*sys.exc_info())
        return 1
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
    return 0


if __name__ == "__main__":
    serve(Path(sys.argv[1]))
