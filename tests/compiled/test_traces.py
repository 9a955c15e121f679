"""Checks that the compiled build and pure Python produce identical simulation traces."""

import subprocess
import sys

import pytest

from scripts import compiled
from tests.support.requirements import requires
from tests.support.seeds import traces

COUNT = 20

pytestmark = requires("compiler")


@pytest.mark.timeout(1800)
def test_compiled_and_pure_builds_give_the_same_trace_for_a_seed() -> None:
    folder = compiled.folder()
    assert list(folder.glob("kvorum/_compiled/kvorum__mypyc.*.so"))
    version = [sys.executable, "-m", "kvorum", "--version"]
    assert "(compiled)" in subprocess.check_output(version, cwd=folder, text=True)
    compiled_traces = traces(COUNT, PYTHONPATH=str(folder))
    assert len(compiled_traces) == COUNT
    assert compiled_traces == traces(COUNT, PYTHONPATH=str(compiled.SOURCE))
