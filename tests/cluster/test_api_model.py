"""The programs of the API model give the manual's results through HTTP and the command line."""

import pytest

from kvorum.testing import Processes
from tests.support.api_model.real import run_on_node
from tests.support.seeds import first_seed

SEEDS = 16
LONG_SEEDS = 100


@pytest.fixture(scope="module")
def node():
    with Processes(nodes=1) as processes:
        yield processes


@pytest.mark.parametrize(
    "number",
    [*range(SEEDS), *(pytest.param(n, marks=pytest.mark.long) for n in range(SEEDS, LONG_SEEDS))],
)
def test_program_matches_the_model_on_a_real_node(node, number, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    failures = run_on_node(first_seed() + number, tmp_path, node.address("a"), node.url("a"))
    assert not failures, "\n".join(failures)
