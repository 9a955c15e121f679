"""Make the blocking client's methods of the asyncio client's, so that they are written once.

``python -m scripts.unasync`` writes the modules in ``MADE``; a test sees to it that they are fresh.
"""

import re
import subprocess
import sys
from pathlib import Path
from typing import Final

FOLDER: Final = Path(__file__).resolve().parent.parent / "src" / "kvorum" / "client"
MADE: Final = {
    "calls.py": "async_calls.py",
    "cluster_calls.py": "async_cluster_calls.py",
    "feed.py": "async_feed.py",
}
RULES: Final = (
    (r"\basync def\b", "def"),
    (r"\bawait ", ""),
    (r"\bfor (\w+) in (.+):\n +yield \1\n", r"yield from \2\n"),  # as no coroutine can
    (r"\bAsync(\w+)", r"\1"),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\b__a(next|enter|exit)__\b", r"__\1__"),
    (r"\ba(close|send|throw)\(", r"\1("),
    (r"\bGenerator\[(.+), None\]", r"Generator[\1, None, None]"),
    (r"\basync_(\w+ import)\b", r"\1"),
)
SORT_IMPORTS: Final = (sys.executable, "-m", "ruff", "check", "--select=I", "--fix", "--quiet")


def blocking(name: str) -> str:
    """Return the text of a module that is made: the blocking version of its coroutines."""
    head = f'"""The blocking form of ``{MADE[name]}``, made by scripts/unasync.py."""\n'
    source = (FOLDER / MADE[name]).read_text()
    source = re.sub(r'\A""".*?"""\n', lambda _: head, source, flags=re.S)
    for pattern, replacement in RULES:
        source = re.sub(pattern, replacement, source)
    command = [*SORT_IMPORTS, "--stdin-filename", str(FOLDER / name), "-"]
    return subprocess.run(command, input=source, capture_output=True, text=True, check=True).stdout


if __name__ == "__main__":
    for name in MADE:
        (FOLDER / name).write_text(blocking(name))
