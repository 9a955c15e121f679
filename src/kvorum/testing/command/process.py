"""Runs a test command in an environment that points its AWS SDKs to the gateway."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import Final, NamedTuple

from kvorum.base.operating_system import is_in_foreground
from kvorum.errors import SettingsInvalid
from kvorum.testing.dynamodb import UNSET_VARIABLES, variables_for

PRELOAD: Final = Path(__file__).with_name("preload.cjs")
SETTINGS_VARIABLE: Final = "KVORUM_TEST_COMMAND"


class Settings(NamedTuple):
    """The settings of ``preload.cjs``."""

    endpoint: str
    folder: str  # A temporary folder, which all processes of the command share.
    isolates_workers: bool
    is_check: bool


def run_command(words: Sequence[str], settings: Settings, is_stdout_reserved: bool) -> int:
    """Return the command's exit code. Raises ``SettingsInvalid`` if it cannot start."""
    try:
        process = subprocess.Popen(
            words, env=_environment(settings), stdout=sys.stderr if is_stdout_reserved else None
        )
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
    return {
        **variables,
        **variables_for(settings.endpoint),
        "NODE_OPTIONS": f"{preload} {variables.get('NODE_OPTIONS', '')}".strip(),
        SETTINGS_VARIABLE: json.dumps(settings._asdict()),
    }
