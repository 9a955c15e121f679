"""Run all tests near the files that differ from a commit, including uncommitted and new files.

Near a source file are the unit tests of its package, and the tests that import the file and need no
real cluster. Near any other file below ``tests`` are the tests of its folder, or those that import
it. A file that declares public parameters also selects the check that the API model uses them all,
and a generated page selects only the test that it is current. Further options are passed to pytest.
"""

import argparse
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from scripts.stage_list import BY_FILE, IN_PROCESS

SOURCES: Final = Path("src/kvorum")
TESTS: Final = Path("tests")
# The tests of the other directories of the repository.
TESTS_OF: Final = {
    "benchmarks": "benchmarks/test_*.py",
    "deploy": "unit/test_deploy.py",
    "docs": "docs/test_*.py",
    "examples": "docs/test_*.py",
    "README.md": "docs/test_*.py",
}
GENERATED_PAGES: Final = tuple(
    Path("docs/reference", f"{name}.md")
    for name in ("alerts", "cli", "events", "http-routes", "metrics", "python-calls", "settings")
)
PAGE_IS_CURRENT: Final = TESTS / "unit/cli/test_reference.py::test_generated_page_is_up_to_date"
_PARAMETERS: Final = "simulation/api/test_parameters.py"
COMMAND_PARAMETERS: Final = (
    f"{_PARAMETERS}::test_each_parameter_of_a_data_command_is_passed_and_judged",
)
PYTHON_PARAMETERS: Final = (
    f"{_PARAMETERS}::test_each_python_parameter_is_passed",
    f"{_PARAMETERS}::test_each_python_parameter_is_judged",
)
HTTP_PARAMETERS: Final = (
    "cluster/test_api_model.py::test_each_http_parameter_is_passed",
    "cluster/test_api_model.py::test_each_http_parameter_is_judged",
)
# The source files and folders that declare public parameters, and the API model's checks of them.
PARAMETER_CHECKS: Final = {
    "api/rest/request_schemas.py": HTTP_PARAMETERS,
    "api/rest/routes.py": HTTP_PARAMETERS,
    "cli/data": COMMAND_PARAMETERS,
    "cli/framework/common_options.py": COMMAND_PARAMETERS,
    "cli/framework/registry.py": COMMAND_PARAMETERS,
    "cli/backup": COMMAND_PARAMETERS,
    "client/api": PYTHON_PARAMETERS,
    "client/arguments.py": PYTHON_PARAMETERS,
    "client/feed.py": PYTHON_PARAMETERS,
    "client/follow": PYTHON_PARAMETERS,
    "client/locks": PYTHON_PARAMETERS,
    "client/sync_client.py": PYTHON_PARAMETERS,
    "model/table_options.py": (*COMMAND_PARAMETERS, *PYTHON_PARAMETERS, *HTTP_PARAMETERS),
    "triggers": PYTHON_PARAMETERS,
}


def changed_files(base: str) -> list[Path]:
    """Return the files that have changed since this branch left ``base``."""
    commands = (
        ("git", "diff", "-z", "--name-only", "--no-renames", "--merge-base", base, "--"),
        ("git", "ls-files", "-z", "--others", "--exclude-standard"),
    )
    output = "".join(subprocess.check_output(command, text=True) for command in commands)
    return [Path(name) for name in output.split("\0") if name]


def find_near(file: Path) -> set[Path]:
    """Return the test files and single tests near a file, which may have been deleted."""
    if file in GENERATED_PAGES:
        return {PAGE_IS_CURRENT}
    if file.is_relative_to(SOURCES):
        importers = _importers(file.relative_to("src"), (*IN_PROCESS, "simulation"))
        beside = _beside(TESTS / "unit" / file.relative_to(SOURCES))
        return {*beside, *importers, *_parameter_checks(file)}
    if not file.is_relative_to(TESTS):
        return set(TESTS.glob(TESTS_OF.get(file.parts[0], "tidy/test_*.py")))
    if file.match("test_*.py"):
        return {file} if file.exists() else set()
    return set(_importers(file, (".",))) or set(_beside(file))


def pytest_arguments(tests: Iterable[Path]) -> list[str]:
    """Return the names of the tests, without single tests whose whole file is among them."""
    names = {str(test) for test in tests}
    return sorted(name for name in names if "::" not in name or name.split("::")[0] not in names)


def _parameter_checks(file: Path) -> Iterator[Path]:
    for source, checks in PARAMETER_CHECKS.items():
        if file.is_relative_to(SOURCES / source):
            yield from (TESTS / check for check in checks)


def _beside(file: Path) -> list[Path]:
    """Return the tests of the nearest folder that has any."""
    folders = (list(folder.glob("test_*.py")) for folder in file.parents)
    return next(filter(None, folders), [])


def _importers(file: Path, folders: tuple[str, ...]) -> Iterator[Path]:
    module = ".".join(file.with_suffix("").parts).removesuffix(".__init__")
    package, _, name = map(re.escape, module.rpartition("."))
    imports = re.compile(
        rf"(from|import) {re.escape(module)}\s|from {package} import (\([^)]*|.*)\b{name}\b"
    )
    for folder in folders:
        for test in (TESTS / folder).rglob("test_*.py"):
            if imports.search(test.read_text(encoding="utf-8")):
                yield test


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--base", default="main", help="the branch or commit to compare with")
    arguments, options = parser.parse_known_args()
    try:
        changed = changed_files(arguments.base)
    except subprocess.CalledProcessError:
        parser.error(f"git cannot compare with {arguments.base!r}; name another branch or commit")
    near = {file: find_near(file) for file in changed}
    for file, found in near.items():
        print(f"{file}: {len(found)} test files or single tests", flush=True)
    tests = pytest_arguments(test for found in near.values() for test in found)
    if not tests:
        print(f"No test is near a file that differs from {arguments.base}.")
        return 0
    marks = "not exhaustive and not speed"
    pytest = (sys.executable, "-m", "pytest", "-q", "-m", marks, *BY_FILE)
    return subprocess.call((*pytest, *options, *tests))


if __name__ == "__main__":
    sys.exit(main())
