"""``make mutate`` gives the right verdicts, and its default targets exist."""

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.mutation.__main__ import find_mutants
from scripts.mutation.mutants import mutations_of
from scripts.mutation.targets import AREAS, GROUPS, SOURCES, TESTS, nearest_tests

ROOT = Path(__file__).parents[2]
SOURCE = """
class Queue:
    size = 4

    @property
    def is_long(self):
        return self.size > 1

    def drain(self):
        while self.size:
            self.size -= 1
"""
TEST = """
import pathlib
from example import Queue

def test_queue():
    pathlib.Path("litter").touch()
    queue = Queue()
    assert queue.is_long
    queue.drain()
"""


def mutate(folder, function, test=TEST, options=()):
    (folder / "src").mkdir(exist_ok=True)
    (folder / "src/example.py").write_text(SOURCE)
    (folder / "test_example.py").write_text(test)
    arguments = [f"src/example.py::{function}", "--tests", "test_example.py", *options]
    environment = os.environ | {
        "PYTHONPATH": f"{ROOT}{os.pathsep}{folder / 'src'}",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_PLUGINS": "pytest_timeout",
    }
    command = [sys.executable, "-m", "scripts.mutation", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)


def verdicts(result):
    return [line.split()[0] for line in result.stdout.splitlines() if "src/example.py:" in line]


@pytest.mark.long
def test_mutants_are_judged_without_changing_the_working_tree(tmp_path):
    assert verdicts(mutate(tmp_path, "is_long")) == ["unreached", "caught", "survived", "survived"]
    assert (tmp_path / "src/example.py").read_text() == SOURCE
    assert not (tmp_path / "litter").exists()


@pytest.mark.long
def test_endless_loop_counts_as_noticed(tmp_path):
    result = mutate(tmp_path, "drain")
    assert verdicts(result) == ["hung", "survived"]
    assert "noticed 1 of 2" in result.stdout


@pytest.mark.long
def test_wall_clock_timeout_does_not_count_as_noticed(tmp_path):
    test = TEST.replace("queue.is_long", "queue.is_long or signal.raise_signal(signal.SIGALRM)")
    result = mutate(tmp_path, "is_long", "import signal" + test)
    assert "undecided" in verdicts(result)
    assert "noticed 0 of 4" in result.stdout


@pytest.mark.long
def test_failure_without_a_mutant_stops_the_run(tmp_path):
    result = mutate(tmp_path, "is_long", TEST.replace("assert", "assert not"))
    assert (result.returncode, verdicts(result)) == (2, [])
    assert "test_queue" in result.stdout


@pytest.mark.long
def test_second_run_repeats_only_the_survivors(tmp_path):
    (tmp_path / "output").write_text(mutate(tmp_path, "is_long").stdout)
    test = TEST + "    assert not queue.is_long"
    result = mutate(tmp_path, "is_long", test, ("--survivors", "output"))
    assert verdicts(result) == ["caught", "survived", "survived"]


def test_one_mutant_acts_without_waiting_for_the_sync():
    (function,) = ast.parse("def vote(core): core.when_durable.then(send)").body
    assert "send()" in [ast.unparse(one.replacement) for one in mutations_of(function)]


@pytest.mark.parametrize("name", AREAS)
def test_default_targets_and_their_tests_exist(name):
    for source in AREAS[name].sources:
        file, _, function = source.partition("::")
        assert (f"def {function}(" if function else "def ") in (ROOT / SOURCES / file).read_text()
    for pattern in AREAS[name].tests:
        assert list((ROOT / TESTS).glob(pattern)), pattern


@pytest.mark.long
def test_every_default_target_can_be_mutated(monkeypatch):
    """One function without a mutation would stop ``make mutate``."""
    monkeypatch.chdir(ROOT)
    assert find_mutants(list(GROUPS), [])


def test_other_files_get_the_unit_tests_of_their_package(monkeypatch):
    monkeypatch.chdir(ROOT)
    assert nearest_tests(SOURCES / "wire/codec.py", "") == [TESTS / "unit/wire"]
