"""No call of a storage engine leaks memory, neither in Python nor in the engine's library."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvorum.server.disk.engine_registry import BUILT_IN, VOLATILE
from tests.support.processes.engine_heap import ENVIRONMENT, PLANTED_LEAKS, ROUND_BYTES_MAX
from tests.support.processes.mariadb import running_mariadb
from tests.support.requirements import require, requires


@requires("glibc")
@pytest.mark.parametrize("name", [*BUILT_IN, VOLATILE])
def test_repeated_calls_do_not_grow_the_heap(name: str, tmp_path: Path) -> None:
    with ExitStack() as stack:
        url = ""
        if name == "bdb":
            require("bdb")
        elif name == "mysql":
            require("mariadb")
            url = stack.enter_context(running_mariadb()).new_database()
        module = "tests.support.processes.engine_heap"
        output = subprocess.check_output(
            [sys.executable, "-m", module, name, tmp_path / "engine", url],
            cwd=Path(__file__).parents[2],
            env=os.environ | ENVIRONMENT,
        )
    leaks = {call: size for call, size in json.loads(output).items() if size > ROUND_BYTES_MAX}
    assert leaks.keys() == set(PLANTED_LEAKS), leaks
