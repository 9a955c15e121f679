"""The requirements of compilation, and the parts of it that need no compiler."""

import ast
import sys
import tomllib
from importlib.metadata import packages_distributions

import grimp
import pytest
from setuptools.errors import CompileError

from kvorum.compiler.building import missing_tools
from kvorum.compiler.modules import INDEPENDENT, MYPY_VERSION, compiled_modules
from kvorum.compiler.translation import compile_in_parallel
from scripts import backend, compiled
from tests.support.command_line import kvorum


@pytest.mark.long
def test_imports_of_compiled_modules_are_build_requirements() -> None:
    build_requirements = {backend.project_of(entry) for entry in backend.compilation_requirements()}
    owners = packages_distributions()
    imported = set()
    for module in compiled_modules():
        for node in ast.walk(ast.parse((compiled.SOURCE / module).read_text())):
            if isinstance(node, ast.Import):
                imported |= {entry.name.partition(".")[0] for entry in node.names}
            elif isinstance(node, ast.ImportFrom) and node.module:
                imported.add(node.module.partition(".")[0])
    foreign = imported - sys.stdlib_module_names - {"kvorum"}
    assert len(foreign) > 3
    missing = {
        entry for entry in foreign if backend.project_of(owners[entry][0]) not in build_requirements
    }
    assert not missing, f"make these dependencies in pyproject.toml: {', '.join(missing)}"


def test_build_requirements_are_pinned() -> None:
    unpinned = [entry for entry in backend.compilation_requirements() if "==" not in entry]
    assert not unpinned, f"name a version in constraints.txt: {', '.join(unpinned)}"


def test_project_version_is_dynamic() -> None:
    """With a static version, uv would consider the installation outdated and reinstall it on every
    run.
    """
    project = tomllib.loads((compiled.ROOT / "pyproject.toml").read_text())["project"]
    assert "version" not in project
    assert "version" in project["dynamic"]


def test_file_that_fails_in_parallel_compilation_is_retried_alone() -> None:
    failing = {"b.c", "c.c"}

    def compile_one(source: str) -> list[str]:
        if source in failing:
            failing.remove(source)
            raise CompileError("killed")
        return [source.replace(".c", ".o")]

    assert compile_in_parallel(compile_one, ["a.c", "b.c", "c.c"], 2) == ["a.o", "b.o", "c.o"]


def test_persistent_compile_error_is_raised() -> None:
    def refuse(source: str) -> list[str]:
        raise CompileError(source)

    with pytest.raises(CompileError):
        compile_in_parallel(refuse, ["a.c"], 2)


def test_every_dependency_list_pins_the_mypy_version_that_compilation_requires():
    project = tomllib.loads((compiled.ROOT / "pyproject.toml").read_text())["project"]
    assert f"mypy=={MYPY_VERSION}" in project["optional-dependencies"]["compile"]
    assert f"mypy=={MYPY_VERSION}" in backend.compilation_requirements()


def test_stale_build_check_covers_every_package_that_compiled_modules_import():
    graph = grimp.build_graph("kvorum", cache_dir=None)
    imported = set()
    for file in compiled_modules():
        imported |= graph.find_upstream_modules(".".join(file.with_suffix("").parts))
    paths = {name.removeprefix("kvorum.").replace(".", "/") + "/" for name in imported}
    assert "model/merkle/" in paths
    assert not [path for path in paths if path.startswith(INDEPENDENT)]


@pytest.mark.parametrize(
    ("compile", "pure", "wanted"),
    [("", "", False), ("0", "", False), ("1", "", True), ("1", "0", True), ("1", "1", False)],
)
def test_installation_compiles_only_on_request(compile, pure, wanted, monkeypatch):
    monkeypatch.setenv("KVORUM_COMPILE", compile)
    monkeypatch.setenv("KVORUM_PURE", pure)
    assert bool(backend.get_requires_for_build_wheel()) == wanted


def test_cc_environment_variable_selects_the_compiler(monkeypatch):
    monkeypatch.setenv("CC", "no-such-compiler -O2")
    assert "no C compiler called no-such-compiler." in " ".join(missing_tools())
    monkeypatch.setenv("CC", sys.executable)
    assert "no C compiler" not in " ".join(missing_tools())


def test_editable_installation_is_not_compiled():
    done = kvorum("compile")
    assert done.code == 1
    assert "editable installation" in done.err
