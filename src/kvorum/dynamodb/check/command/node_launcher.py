"""Writes a script named ``node``, which restores the variables that a test script has lost.

A script may replace ``NODE_OPTIONS``, and turbo drops the variables that it does not know, but both
keep ``PATH``. The launcher runs whichever ``node`` is next in ``PATH`` at that time, so version
managers keep working.
"""

import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Final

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


def write_launcher(folder: Path, option: str, variables: Mapping[str, str], marker: str) -> None:
    """Create ``folder`` with the launcher, which adds ``option`` to ``NODE_OPTIONS``.

    If the variable ``marker`` is missing, the launcher also sets those ``variables`` that are.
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
