"""``make test`` and ``make test-changed`` choose the right tests."""

import subprocess
from pathlib import Path

import pytest

import kvorum
from kvorum import triggers
from kvorum.cli.framework import registry
from scripts import changed_tests, reference
from scripts.changed_tests import TESTS_OF, changed_files, find_near, pytest_arguments
from scripts.quick_selection import COMPLETE, KINDS, ONE_IN, select
from tests.support.api_model.parameters import CLASSES, DATA_PANELS, methods_of

TESTS = Path(__file__).parents[1]
FILES = {
    "tests/unit/wire/test_frames.py": "",
    "tests/unit/cli/test_main.py": "from kvorum.wire import (\n    batch,\n    codec,\n)",
    "tests/simulation/test_plans.py": "from kvorum.wire.codec import encode",
    "tests/cluster/test_nodes.py": "import kvorum.wire.codec\nfrom tests.support.ports import free",
}


def test_patterns_name_existing_tests():
    for pattern in (*COMPLETE, *KINDS, *TESTS_OF.values()):
        assert list(TESTS.glob(pattern)), pattern


def test_selection_has_the_core_and_a_test_of_each_folder_and_kind():
    names = [f"tests/unit/wire/test_codec.py::test[{number}]" for number in range(20)]
    names += [f"tests/unit/new{number}/test_new.py::test" for number in range(20)]
    names += [f"tests/{file}::test" for file in KINDS]
    assert select(names) == set(names)


def test_sample_is_small_and_keeps_its_tests_when_others_are_added():
    names = [f"tests/unit/new/test_new.py::test[{number}]" for number in range(100 * ONE_IN)]
    assert 50 < len(select(names)) < 150
    assert select(names[::2]) < select(names)


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ("src/kvorum/wire/codec.py", "frames main plans"),
        ("src/kvorum/wire/code.py", "frames"),
        ("src/kvorum/wire/messages/raft.py", "frames"),
        ("tests/support/ports.py", "nodes"),
        ("tests/simulation/plans/stored.toml", "plans"),
        ("tests/unit/cli/test_main.py", "main"),
        ("tests/unit/cli/test_deleted.py", ""),
    ],
)
def test_tests_near_a_file(changed, expected, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).parent.mkdir(parents=True)
        Path(name).write_text(text)
    found = sorted(test.stem.removeprefix("test_") for test in find_near(Path(changed)))
    assert found == expected.split()


def test_parameter_checks_name_existing_sources_and_tests():
    tests = {changed_tests.PAGE_IS_CURRENT.relative_to("tests").as_posix()}
    for source, checks in changed_tests.PARAMETER_CHECKS.items():
        assert (TESTS.parent / changed_tests.SOURCES / source).exists(), source
        tests.update(checks)
    for test in tests:
        file, name = test.split("::")
        assert f"def {name}(" in (TESTS / file).read_text(encoding="utf-8"), test


def test_each_module_with_public_parameters_selects_their_check(tmp_path, monkeypatch):
    words = {"undo", *(name for panel in DATA_PANELS for name in registry.COMMANDS[panel])}
    commands = [
        entry.load()
        for name, entry in registry.NAMES.items()
        if isinstance(entry, registry.Command) and name.split()[0] in words
    ]
    calls = [method for name in CLASSES for _, method in methods_of(getattr(kvorum, name))]
    calls += [getattr(triggers, name) for name in triggers.__all__]
    monkeypatch.chdir(tmp_path)  # There are no other tests to search here.
    for functions, checks in (
        (commands, changed_tests.COMMAND_PARAMETERS),
        (calls, changed_tests.PYTHON_PARAMETERS),
    ):
        for module in {function.__module__ for function in functions}:
            near = find_near(Path("src", *module.split(".")).with_suffix(".py"))
            assert near == {Path("tests", check) for check in checks}, module


def test_generated_page_selects_only_the_test_that_it_is_current(monkeypatch):
    monkeypatch.chdir(TESTS.parent)
    for name in reference.pages():
        assert find_near(Path("docs/reference", name)) == {changed_tests.PAGE_IS_CURRENT}
    assert find_near(Path("docs/reference/storage.md")) == set(Path("tests/docs").glob("test_*.py"))


def test_single_test_is_left_out_if_its_whole_file_is_selected():
    tests = map(Path, ["a.py::test_one", "a.py", "b.py::test_two"])
    assert pytest_arguments(tests) == ["a.py", "b.py::test_two"]


def test_changes_include_committed_edited_and_new_files(tmp_path, monkeypatch):
    def commit(*names):
        for name in names:
            Path(name).touch()
        subprocess.run(["git", "add", *names], check=True)
        author = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        subprocess.run(["git", *author, "commit", "--no-gpg-sign", "-m", "Add"], check=True)

    monkeypatch.chdir(tmp_path)
    subprocess.run(["git", "init"], check=True)
    commit("unchanged", "edited")
    commit("committed")
    Path("edited").write_text("text")
    Path("new file").touch()
    assert sorted(map(str, changed_files("HEAD~"))) == ["committed", "edited", "new file"]
