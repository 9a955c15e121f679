"""Runs a test command in an environment that points its AWS SDKs to the gateway."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import Final, NamedTuple

from kvorum.base.operating_system import is_in_foreground
from kvorum.dynamodb.check.command.node_launcher import write_launcher
from kvorum.errors import SettingsInvalid
from kvorum.testing.dynamodb import UNSET_VARIABLES, variables_for

PRELOAD: Final = Path(__file__).with_name("preload.cjs")
SETTINGS_VARIABLE: Final = "KVORUM_TEST_COMMAND"
# The launcher's shell may drop variables with names such as INPUT_TABLE-NAME. ``preload.cjs``
# restores them from this one.
SAVED_VARIABLES: Final = "KVORUM_TEST_SAVED"
# ``preload.cjs`` creates this file in the folder if a dynalite server cannot get a node of its own.
SHARED_DYNALITE: Final = "shared-dynalite"


class Settings(NamedTuple):
    """The settings of ``preload.cjs``."""

    endpoint: str
    folder: str  # A temporary folder, which all processes of the command share.
    isolates_workers: bool
    is_check: bool


def run_command(words: Sequence[str], settings: Settings, is_stdout_reserved: bool) -> int:
    """Return the command's exit code. Raises ``SettingsInvalid`` if it cannot start."""
    variables, stdout = _environment(settings), sys.stderr if is_stdout_reserved else None
    try:
        process = subprocess.Popen(words, env=variables, stdout=stdout)
    except OSError as error:
        raise SettingsInvalid(f"cannot run {words[0]!r}: {error.strerror}") from None

    def on_signal(number: int, frame: FrameType | None) -> None:
        # The nodes must outlast the command, which may clean up its tables. A terminal sends Ctrl-C
        # to the command too, and many test runners take a second one as a demand to stop at once.
        if number != signal.SIGINT or not is_in_foreground():
            process.send_signal(number)

    before = {one: signal.signal(one, on_signal) for one in (signal.SIGINT, signal.SIGTERM)}
    try:
        code = process.wait()
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    return 128 - code if code < 0 else code  # As a shell reports the end by a signal.


def _environment(settings: Settings) -> dict[str, str]:
    variables = {name: value for name, value in os.environ.items() if name not in UNSET_VARIABLES}
    preload = f"--require {json.dumps(str(PRELOAD), ensure_ascii=False)}"
    has_launcher = os.name == "posix" and shutil.which("node") is not None
    launcher_folder = str(Path(settings.folder, "bin")) if has_launcher else ""
    shared = settings._asdict() | {"preload_option": preload, "launcher_folder": launcher_folder}
    own = variables_for(settings.endpoint) | {SETTINGS_VARIABLE: json.dumps(shared)}
    if has_launcher:
        write_launcher(Path(launcher_folder), preload, own, SETTINGS_VARIABLE)
        variables["PATH"] = os.pathsep.join([launcher_folder, *os.get_exec_path()])
        if saved := {name: value for name, value in variables.items() if not name.isidentifier()}:
            variables[SAVED_VARIABLES] = json.dumps(saved)
    variables["NODE_OPTIONS"] = f"{preload} {variables.get('NODE_OPTIONS', '')}".strip()
    return variables | own
