"""A minimal parser for kvorum's Containerfile and ``.dockerignore``."""

import re
import shutil
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
CONTAINERFILE = ROOT / "deploy" / "Containerfile"


class Instruction(NamedTuple):
    """One instruction of the Containerfile, with its continuation lines joined."""

    name: str
    text: str


def instructions() -> list[Instruction]:
    """Return all instructions in order, without comments."""
    text = re.sub(r"\\\n\s*", "", CONTAINERFILE.read_text())
    lines = [line for line in text.splitlines() if line and not line.startswith("#")]
    return [Instruction(line.partition(" ")[0], line.partition(" ")[2]) for line in lines]


def texts_of(name: str) -> list[str]:
    return [instruction.text for instruction in instructions() if instruction.name == name]


def documented_run() -> list[str]:
    """Return the arguments of the ``podman run`` example in the Containerfile's opening comment."""
    comment = "".join(re.findall(r"^#   (.*)$", CONTAINERFILE.read_text(), re.MULTILINE))
    return comment[comment.index("podman run") :].replace("\\", " ").split()


def copy_context(target: Path) -> None:
    """Copy the build context to ``target``.

    ``.dockerignore`` excludes everything, then lists the included paths, and then patterns to
    exclude from those.
    """
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    rules = [line for line in lines if line and not line.startswith("#")]
    assert rules[0] == "*"
    wanted = [rule[1:] for rule in rules if rule.startswith("!")]
    unwanted = [rule.removeprefix("**/") for rule in rules[1:] if not rule.startswith("!")]
    target.mkdir()
    for name in wanted:
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, target / name, ignore=shutil.ignore_patterns(*unwanted))
        else:
            shutil.copy(ROOT / name, target / name)
