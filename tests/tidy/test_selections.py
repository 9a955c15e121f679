"""``make test`` and ``make test-changed`` choose the right tests."""

import subprocess
from pathlib import Path

import pytest

from scripts.changed_tests import TESTS_OF, changed_files, find_near
from scripts.quick_selection import COMPLETE, KINDS, ONE_IN, select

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
