"""The packaging files name existing files, and require no package that pip must compile."""

import re
import sysconfig
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from scripts.backend import installable

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())


def test_packaging_files_name_only_existing_files():
    [hashed] = re.findall(r"patterns = \((.*)\)", (ROOT / "setup.py").read_text())
    for patterns in (
        re.findall(r'"(.*?)"', hashed),
        re.findall(r"src/kvorum/([\w/.]+\w)", (ROOT / "NOTICE").read_text()),
        PROJECT["tool"]["setuptools"]["package-data"]["kvorum"],
    ):
        assert patterns
        assert [name for name in patterns if not any(ROOT.glob(f"src/kvorum/{name}"))] == []


@pytest.mark.parametrize(
    ("python", "system", "machine", "has_rocksdb"),
    [
        ("3.11", "linux", "x86_64", True),
        ("3.14", "linux", "aarch64", True),
        ("3.14", "darwin", "arm64", True),
        ("3.12", "darwin", "x86_64", True),
        ("3.15", "linux", "x86_64", False),
        ("3.13", "linux", "armv7l", False),
        ("3.13", "linux", "ppc64le", False),
        ("3.13", "freebsd14", "arm64", False),
        ("3.13", "win32", "ARM64", False),
    ],
)
def test_lmdb_is_always_required_and_rocksdict_only_where_it_has_a_wheel(
    python, system, machine, has_rocksdb
):
    environment = {"python_version": python, "sys_platform": system, "platform_machine": machine}
    required = {
        requirement.name
        for requirement in map(Requirement, PROJECT["project"]["dependencies"])
        if requirement.marker is None or requirement.marker.evaluate(environment)
    }
    assert "lmdb" in required
    assert ("rocksdict" in required) == has_rocksdb


def test_free_threaded_python_installs_everything_but_rocksdict(monkeypatch):
    requirements = PROJECT["project"]["dependencies"]
    monkeypatch.setattr(sysconfig, "get_config_var", {"Py_GIL_DISABLED": 1}.get)
    [omitted] = set(requirements) - set(installable(requirements))
    assert Requirement(omitted).name == "rocksdict"
