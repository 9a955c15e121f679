"""Command lines of ``kvorum``, run by processes that need not import it first.

One process imports everything and forks for each command, which then is what a shell would have
started, with an environment, standard streams and an exit code of its own.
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
    """How a command ended."""

    code: int
    stdout: str
    stderr: str


class CommandLine:
    """Runs commands, and remembers what was typed."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder  # in which they run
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
        """Run ``kvorum`` with these words, ``given`` on standard input."""
        assert self._process.stdin
        assert self._process.stdout
        self.typed.append(words)
        (self.folder / "stdin").write_text(given)
        self._process.stdin.write(json.dumps([words, settings or {}]) + "\n")
        self._process.stdin.flush()
        code = int(self._process.stdout.readline())
        return Done(code, *((self.folder / name).read_text() for name in STREAMS[1:]))


def serve(folder: Path) -> None:
    """Run the command lines that come in, one after the other."""
    package = import_module("kvorum.cli")
    for module in pkgutil.walk_packages(package.__path__, "kvorum.cli."):
        import_module(module.name)
    with contextlib.redirect_stdout(io.StringIO()), contextlib.suppress(SystemExit):
        sys.argv = ["kvorum", "get", "--help"]  # It imports the rest, which is put off until then.
        runpy.run_module("kvorum", run_name="__main__")
    gc.freeze()  # Else each child copies all that is there when it first collects garbage.
    os.chdir(folder)
    for line in sys.stdin:
        child = os.fork()
        if not child:
            os._exit(run(*json.loads(line)))
        _, status = os.waitpid(child, 0)
        sys.stdout.write(f"{os.waitstatus_to_exitcode(status)}\n")
        sys.stdout.flush()


def run(words: Sequence[str], settings: dict[str, str]) -> int:
    """Be ``kvorum`` with these words, and return its exit code."""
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
