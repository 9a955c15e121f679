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

    def run_setup(self, has: str, *, too_old: bool = False) -> tuple[int, str]:
        """Run the setup script, and return its exit code and standard error."""
        variables = {
            "PATH": os.pathsep.join((str(self.folder / "bin"), os.environ["PATH"])),
            "CALLS": str(self.folder / "calls"),
            "HAS": has,
            "TOO_OLD": str(int(too_old)),
        }
        result = subprocess.run(
            ["scripts/setup", "environment"],
            cwd=self.folder,
            env=variables,
            capture_output=True,
            text=True,
            check=False,
        )
        return result.returncode, result.stderr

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
def test_virtual_environment_is_created_with_the_available_tools(
    has: str, made_by: list[str], machine: Machine
) -> None:
    assert machine.run_setup(has) == (0, "")
    assert machine.calls == [*made_by, *INSTALL]


def test_existing_environment_is_reused_and_an_incomplete_one_is_replaced(machine: Machine) -> None:
    environment = machine.folder / "environment"
    environment.mkdir()
    (environment / "pyvenv.cfg").touch()
    (environment / "left").touch()
    machine.run_setup("ensurepip")
    assert not (environment / "left").exists()
    machine.run_setup("ensurepip")
    install_calls = [f"environment -m pip {BUILDERS}", *INSTALL]
    assert machine.calls == ["python -m venv environment", *install_calls, *install_calls]


def test_error_names_the_package_to_install_if_venv_support_is_missing(machine: Machine) -> None:
    code, stderr = machine.run_setup("")
    assert code == 1
    assert stderr.endswith("On Debian and Ubuntu, run: apt-get install python3-venv\n")
    assert machine.calls == []


def test_outdated_python_is_rejected(machine: Machine) -> None:
    code, stderr = machine.run_setup("ensurepip", too_old=True)
    assert (code, machine.calls) == (1, [])
    assert "Python 3.11 or newer" in stderr
