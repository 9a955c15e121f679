"""Run the commands and servers of the sweep."""

import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

HOST: Final = "127.0.0.1"
KVORUM: Final = str(Path(sys.executable).with_name("kvorum"))


@contextmanager
def running(command: Sequence[str], until: str = "") -> Iterator[subprocess.Popen[bytes]]:
    """Run a server, wait until its output contains ``until``, and stop it afterwards."""
    with tempfile.NamedTemporaryFile() as log:
        process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT)
        try:
            while until not in (output := Path(log.name).read_text(errors="replace")):
                if process.poll() is not None:
                    raise RuntimeError(f"{command[:2]} has ended: {output[-400:]}")
                time.sleep(0.05)
            yield process
        finally:
            process.terminate()
            process.wait()


def run(*command: object, cwd: Path | None = None) -> str:
    """Run a command, and return the end of its output. Raises ``RuntimeError`` if it fails."""
    done = subprocess.run([*map(str, command)], capture_output=True, cwd=cwd, check=False)
    if done.returncode:
        output = (done.stdout + done.stderr).decode(errors="replace")
        raise RuntimeError(f"exit status {done.returncode}: {output[-400:]}")
    return done.stdout[-4000:].decode(errors="replace")
