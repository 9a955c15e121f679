"""Compiles and tests the extension modules in a temporary directory.

The installed package is not changed.
"""

import os
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import metadata
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvorum.base.libraries import DIRECTORY
from kvorum.base.operating_system import INSTALL_COMPILER, require_posix, usable_cores
from kvorum.base.terminal_text import joined_lines
from kvorum.compiler.modules import MYPY_VERSION
from kvorum.errors import CommandFailed

ERROR_LINES_MAX: Final = 60

Progress = Callable[[str], None]


def missing_tools() -> list[str]:
    """Return a sentence for each tool that compilation needs and this machine lacks."""
    missing = []
    if _version_of("mypy") != MYPY_VERSION or not _version_of("setuptools"):
        missing.append(
            f"Compilation needs mypy {MYPY_VERSION} and setuptools. Install kvorum with the "
            f"extra [compile], or run: {shlex.quote(sys.executable)} -m pip install "
            f"mypy=={MYPY_VERSION} setuptools"
        )
    compiler = [*os.environ.get("CC", sysconfig.get_config_var("CC") or "cc").split(), '""'][0]
    if shutil.which(compiler) is None:
        missing.append(
            f"There is no C compiler called {compiler}. Install one ({INSTALL_COMPILER}), or set "
            "the environment variable CC to another compiler."
        )
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        missing.append("Python's C headers are missing. On Debian, install python3-dev.")
    return missing


def _version_of(distribution: str) -> str:
    try:
        return metadata.version(distribution)
    except metadata.PackageNotFoundError:
        return ""


@contextmanager
def built_libraries(package: Path, progress: Progress, jobs: int | None = None) -> Iterator[Path]:
    """Compile a copy of a package, and test the resulting extension modules.

    Yields a temporary directory that contains them. Raises ``CommandFailed``, with the compiler's
    messages if there are any.
    """
    require_posix("Compiling kvorum")
    if missing := missing_tools():
        raise CommandFailed(joined_lines(["kvorum cannot be compiled here.", *missing]))
    with TemporaryDirectory(prefix="kvorum-compile-") as temporary:
        workspace = Path(temporary)
        ignored = shutil.ignore_patterns(DIRECTORY, "__pycache__", "*.so")
        shutil.copytree(package, workspace / "kvorum", ignore=ignored)
        translation = ["-m", "kvorum.compiler.translation", str(jobs or usable_cores())]
        _run(translation, workspace, progress, "the compilation failed")
        progress("Checking the result")
        check = ["-m", "kvorum.compiler.check"]
        _run(check, workspace, progress, "the compiled code failed its check")
        yield workspace / "kvorum" / DIRECTORY


def _run(arguments: list[str], workspace: Path, progress: Progress, failure: str) -> None:
    """Run Python on the copy of the package, and pass each line of its output to ``progress``."""
    # A compiler that is killed leaves temporary files behind. Put them in the workspace, so that
    # they are removed with it.
    environment = os.environ | {"TMPDIR": str(workspace)}
    # Either variable could keep Python or mypy from finding the copy of the package.
    for name in ("PYTHONSAFEPATH", "MYPYPATH"):
        environment.pop(name, None)
    log = workspace / "errors.log"
    with (
        log.open("wb") as errors,
        subprocess.Popen(
            [sys.executable, *arguments],
            cwd=workspace,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            process_group=0,
        ) as process,
    ):
        assert process.stdout is not None
        try:
            for line in process.stdout:
                progress(line.decode(errors="replace").rstrip())
            code = process.wait()
        except BaseException:
            # These errors mean that the process group has already exited.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signal.SIGKILL)
            raise
    if code != 0:
        lines = log.read_text(errors="replace").splitlines()[-ERROR_LINES_MAX:]
        if code < 0:
            lines.append(f"The process was ended by signal {-code}.")
        if code == -signal.SIGKILL:
            lines.append("The machine may have run out of memory.")
        raise CommandFailed(joined_lines([f"{failure}:", *lines]))
