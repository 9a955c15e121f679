"""The programs of the API model give the manual's results through HTTP and the command line."""

from functools import partial

import pytest

from kvorum.testing import Processes
from tests.support.api_model.interfaces.http import BatchHttp, CarefulHttp, Http
from tests.support.api_model.parameters import HttpWatcher
from tests.support.api_model.real import draw_real_program, run_on_node
from tests.support.api_model.tours import HTTP_KINDS, plans_by_step
from tests.support.seeds import first_seed

SEEDS = 16
LONG_SEEDS = 100
# Reasons, each with patterns of names; see ``tests/support/api_model/parameters.py``.
NOT_PASSED = {
    "returns a fixed document, which tests/conformance checks": "index, openapi",
    "limits only how long a failing request takes": "*(timeout_ms)",
    "is accepted for clients that send it with every operation": "batch get(content_type)",
    "needs a gap, which unit/api/rest/test_change_stream.py makes": "changes(on_gap)",
}
NOT_JUDGED = {
    "has an effect only with fallback nodes, and there is one node": "change(sloppy)",
    "is compared with a GET by its status and ETag, but not by its duration": "head(wait)",
}
# The types of table on which each spelling of the requests makes its tours.
TOURS = {
    CarefulHttp: ("siblings", "atomic", "counter"),
    BatchHttp: ("siblings", "atomic", "set"),
    Http: ("siblings", "atomic", "set", "map"),
}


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
    plan = draw_real_program(first_seed() + number)
    failures = run_on_node(plan, tmp_path, node.address("a"), node.url("a"))
    assert not failures, "\n".join(failures)


@pytest.fixture
def tours(node, tmp_path):
    on_node = partial(
        run_on_node, folder=tmp_path, address=node.address("a"), http_url=node.url("a")
    )
    return {
        f"{name} with {spelling.__name__}": partial(on_node, plan, only=spelling)
        for kind in HTTP_KINDS
        for spelling, table_types in TOURS.items()
        # These tours wait in real time, and the type of table makes no difference to them.
        for name, plan in plans_by_step(
            table_types[:1] if kind == "wait" else table_types, [kind]
        ).items()
    }


def test_each_http_parameter_is_passed(tours, monkeypatch):
    HttpWatcher(monkeypatch).check_passed(NOT_PASSED, tours)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_each_http_parameter_is_judged(tours, monkeypatch):
    watcher = HttpWatcher(monkeypatch)
    watcher.check_judged(NOT_JUDGED, tours, watcher.check_passed(NOT_PASSED, tours))
