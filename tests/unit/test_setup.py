"""``scripts/setup`` with fake Python installations that lack various modules, without downloads."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

SETUP = Path(__file__).resolve().parent.parent.parent / "scripts" / "setup"
# A script that stands in for every Python interpreter, including the one in the new environment. It
# logs its arguments, and pretends to have the modules that are listed in HAS.
PYTHON = """\
#!/usr/bin/env bash
case "$0" in *environment/bin/python) name=environment HAS=pip ;; *) name=python ;; esac
has() { [[ " $HAS " == *" $1 "* ]]; }
case "$*" in
    "-c import sys; "*) exit "$TOO_OLD" ;;
    "-c import ensurepip, venv") has ensurepip; exit ;;
    "-c"*"import kvorum"*) echo "$name writes bytecode" >> "$CALLS"; exit ;;
    "-m virtualenv --version" | "-m pip --version") has "$2"; exit ;;
esac
echo "$name $*" >> "$CALLS"
has "$2" || [ "$2" = venv ] || exit 1
case "$2" in
    venv | virtualenv) mkdir -p "${!#}/bin" && cp "$0" "${!#}/bin/python" ;;
esac
"""
BUILDERS = "install --quiet pip setuptools"
INSTALL = [
    "environment -m pip install --quiet --no-build-isolation --editable .",
    "environment writes bytecode",
]


class Machine:
    """A checkout that contains the setup script, with fake interpreters first in PATH."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "scripts").mkdir()
        shutil.copy(SETUP, folder / "scripts" / "setup")
        (folder / "bin").mkdir()
        for name in ("python3.11", "python3", "python"):
            python = folder / "bin" / name
            python.write_text(PYTHON)
            python.chmod(0o755)

    def sets_up(self, has: str, *, too_old: bool = False) -> tuple[int, str]:
        """Run the setup script, and return its exit code and standard error."""
        given = {
            "PATH": os.pathsep.join((str(self.folder / "bin"), os.environ["PATH"])),
            "CALLS": str(self.folder / "calls"),
            "HAS": has,
            "TOO_OLD": str(int(too_old)),
        }
        done = subprocess.run(
            ["scripts/setup", "environment"],
            cwd=self.folder,
            env=given,
            capture_output=True,
            text=True,
            check=False,
        )
        return done.returncode, done.stderr

    @property
    def calls(self) -> list[str]:
        calls = self.folder / "calls"
        return calls.read_text().splitlines() if calls.exists() else []


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize(
    ("has", "made_by"),
    [
        (
            "ensurepip virtualenv pip",
            [
                "python -m venv --without-pip environment",
                f"python -m pip --python environment/bin/python {BUILDERS}",
            ],
        ),
        (
            "ensurepip virtualenv",
            ["python -m venv environment", f"environment -m pip {BUILDERS}"],
        ),
        (
            "virtualenv",
            ["python -m virtualenv --quiet environment", f"environment -m pip {BUILDERS}"],
        ),
    ],
)
def test_an_environment_is_made_with_what_there_is(
    has: str, made_by: list[str], machine: Machine
) -> None:
    assert machine.sets_up(has) == (0, "")
    assert machine.calls == [*made_by, *INSTALL]


def test_an_environment_that_is_there_is_kept_and_a_half_made_one_is_not(machine: Machine) -> None:
    environment = machine.folder / "environment"
    environment.mkdir()
    (environment / "pyvenv.cfg").touch()
    (environment / "left").touch()
    machine.sets_up("ensurepip")
    assert not (environment / "left").exists()
    machine.sets_up("ensurepip")
    again = [f"environment -m pip {BUILDERS}", *INSTALL]
    assert machine.calls == ["python -m venv environment", *again, *again]


def test_who_can_make_none_is_told_what_to_install(machine: Machine) -> None:
    code, said = machine.sets_up("")
    assert code == 1
    assert said.endswith("On Debian and Ubuntu, run: apt-get install python3-venv\n")
    assert machine.calls == []


def test_a_python_that_is_too_old_is_not_taken(machine: Machine) -> None:
    code, said = machine.sets_up("ensurepip", too_old=True)
    assert (code, machine.calls) == (1, [])
    assert "Python 3.11 or newer" in said
