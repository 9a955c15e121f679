"""Runs a test command in an environment that points its AWS SDKs to the gateway."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import Final, NamedTuple

from kvorum.base.operating_system import is_in_foreground
from kvorum.errors import SettingsInvalid
from kvorum.testing.dynamodb import UNSET_VARIABLES, variables_for

PRELOAD: Final = Path(__file__).with_name("preload.cjs")
SETTINGS_VARIABLE: Final = "KVORUM_TEST_COMMAND"
# The launcher's shell may drop variables with names such as INPUT_TABLE-NAME. ``preload.cjs``
# restores them from this one.
SAVED_VARIABLES: Final = "KVORUM_TEST_SAVED"
# ``preload.cjs`` creates this file in the folder if a dynalite server cannot get a node of its own.
SHARED_DYNALITE: Final = "shared-dynalite"
# Unlike dash, Bash passes on variables with names such as INPUT_TABLE-NAME. With -p, it runs no
# startup file and imports no functions.
BASH: Final = Path("/bin/bash")
# The launcher removes its own folder from PATH, because a version manager's ``node`` may search
# PATH too, and the two would start each other forever. ``preload.cjs`` adds the folder again.
SCRIPT: Final = """#!{shell}
if [ -z "${marker}" ]; then
{exports}
fi
case $NODE_OPTIONS in
    *{option}*) ;;
    *) export NODE_OPTIONS={option}" $NODE_OPTIONS" ;;
esac
kvorum_folder={folder}
PATH=:$PATH:
while :; do
    case $PATH in
        *:"$kvorum_folder":*) PATH=${{PATH%%:"$kvorum_folder":*}}:${{PATH#*:"$kvorum_folder":}} ;;
        *) break ;;
    esac
done
PATH=${{PATH#:}}
PATH=${{PATH%:}}
if [ "$(command -v node)" -ef "$0" ]; then
    echo "kvorum: cannot find Node.js, because PATH has another name for $kvorum_folder" >&2
    exit 127
fi
exec node "$@"
"""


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


def write_launcher(folder: Path, option: str, variables: Mapping[str, str], marker: str) -> None:
    """Create ``folder`` with the launcher, which adds ``option`` to ``NODE_OPTIONS``.

    If the variable ``marker`` is missing, the launcher also sets those ``variables`` that are.

    A script may replace ``NODE_OPTIONS``, and turbo drops the variables that it does not know, but
    both keep ``PATH``. The launcher runs whichever ``node`` is next in ``PATH`` at that time, so
    version managers keep working.
    """
    exports = "\n".join(
        f'    [ -n "${{{name}+set}}" ] || export {name}={shlex.quote(value)}'
        for name, value in variables.items()
    )
    quoted = {"option": shlex.quote(option), "folder": shlex.quote(str(folder))}
    folder.mkdir()
    launcher = folder / "node"
    shell = f"{BASH} -p" if BASH.exists() else "/bin/sh"
    script = SCRIPT.format(shell=shell, marker=marker, exports=exports, **quoted)
    launcher.write_text(script, encoding="utf-8")
    launcher.chmod(0o755)
