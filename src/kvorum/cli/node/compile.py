"""``kvorum compile``: turn this installation into the compiled build."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated

from kvorum.base import libraries
from kvorum.cli.framework.output import out
from kvorum.compiler.installing import compile_installation
from kvorum.errors import CommandFailed

Jobs = Annotated[
    int | None,
    "--jobs N",
    "Run this many C compilers at once. Defaults to one per core. Each compiler needs about 500 "
    "MB of memory.",
    {"min": 1},
]


def compile(jobs: Jobs = None) -> None:
    """Compile this installation, so that nodes and clients need much less CPU time.

    This takes a few minutes. It needs the extra [compile], a C compiler (the variable CC selects
    one) and Python's headers. The result is checked before it is installed. If the command fails or
    is interrupted, kvorum still works as pure Python.

    Running nodes are not affected, and use the compiled build after their next restart. Run the
    command again after each upgrade.
    """
    package = Path(libraries.PACKAGE)
    started = time.monotonic()

    def show(step: str) -> None:
        line = f"[{time.monotonic() - started:3.0f} s] {step}"
        if out.as_json:
            # Progress is shown only on a terminal, so that a program that reads standard error
            # receives nothing but the JSON error.
            out.progress(line)
        else:
            out.note(line)

    is_needed = not libraries.ACTIVE.is_compiled
    if is_needed:
        try:
            with _signals_interrupt():
                compile_installation(package, show, jobs)
        except CommandFailed as error:
            error.add_note("kvorum still works as pure Python.")
            raise
        except KeyboardInterrupt:
            out.note("Interrupted. kvorum still works; run `kvorum compile` to compile it again.")
            raise
        out.line("kvorum is now compiled. Restart running nodes to use the compiled build.")
    else:
        out.line("kvorum is already compiled.")
    out.json(
        {
            "build": "compiled",
            "changed": is_needed,
            "package": str(package),
            "seconds": round(time.monotonic() - started, 1),
        }
    )


@contextmanager
def _signals_interrupt() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that no compiler or temporary file remains."""
    before = {
        number: signal.signal(number, signal.default_int_handler)
        for number in (signal.SIGTERM, signal.SIGHUP)
        # Leave a signal alone if it is being ignored, as SIGHUP is under nohup.
        if signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
