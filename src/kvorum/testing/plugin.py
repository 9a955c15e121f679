"""The pytest plugin, which provides fixtures, command-line options and the ``kvorum`` marker.

pytest loads it in every project that has kvorum installed, so it imports the rest of this package
only when a test uses a fixture.
"""

import sys
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any, Final

import pytest

from kvorum.testing import check_plugin, dynamodb_plugin, strict_plugin

if TYPE_CHECKING:
    from kvorum.testing.cluster import Cluster
    from kvorum.testing.processes import Processes

LINES_SHOWN: Final = 40  # The number of most recent steps that the report of a failed test shows.
STOPPED_ADVICE: Final = (
    "These threads used a simulated cluster after its test had ended, so their remaining work was "
    "not done. If a worker must serve several tests, start it as a daemon thread before the first "
    "cluster."
)


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.register(dynamodb_plugin)
    pluginmanager.register(strict_plugin)
    pluginmanager.register(check_plugin)
    parser.getgroup("kvorum").addoption(
        "--kvorum-seed",
        type=int,
        default=1,
        metavar="N",
        help="seed for all random choices in simulated clusters (default: 1)",
    )
    parser.getgroup("kvorum").addoption(
        "--kvorum-trace",
        action="store_true",
        help="when a test fails, also show the events of the simulated cluster's nodes",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "kvorum(nodes=3, engine='rocksdb', regions=()): configure this test's simulated or real "
        "cluster; only a simulated cluster supports regions",
    )


@pytest.fixture
def kvorum_cluster(request: pytest.FixtureRequest) -> Iterator["Cluster"]:
    """A new simulated cluster for the test. ``kvorum.connect()`` connects to it."""
    from kvorum.testing.cluster import Cluster

    if "benchmark" in request.fixturenames:
        pytest.fail(
            "a simulated cluster runs on virtual time, so its speed is meaningless: measure "
            "with the fixture kvorum_processes, which has real nodes, or with `kvorum bench`",
            pytrace=False,
        )
    seed = request.config.getoption("--kvorum-seed")
    with Cluster(**_options(request, "nodes", "engine", "regions"), seed=seed) as cluster:
        yield cluster


@pytest.fixture
def kvorum_processes(request: pytest.FixtureRequest) -> Iterator["Processes"]:
    """A new cluster of real node processes with HTTP. ``KVORUM_NODES`` has their addresses."""
    from kvorum.testing.processes import Processes

    with Processes(**_options(request, "nodes", "engine")) as processes:
        yield processes


def _options(request: pytest.FixtureRequest, *known: str) -> dict[str, Any]:
    marker = request.node.get_closest_marker("kvorum")
    if marker is None:
        return {}
    unknown = [*map(repr, marker.args), *(marker.kwargs.keys() - {*known})]
    if unknown:
        pytest.fail(
            f"@pytest.mark.kvorum does not accept {', '.join(unknown)}; it takes "
            f"{', '.join(f'{name}=' for name in known)}",
            pytrace=False,
        )
    return dict(marker.kwargs)


@pytest.hookimpl(hookwrapper=True)  # pluggy before 1.2 supports only this style of wrapper.
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add the stopped threads to a report, and the cluster's history to that of a failed test."""
    report = (yield).get_result()
    if threads := _take_stopped_threads():
        report.kvorum_stopped_threads = threads  # In this way, they reach xdist's controller too.
    cluster = getattr(item, "funcargs", {}).get("kvorum_cluster")
    if report.failed and report.when == "call" and cluster is not None:
        seed = item.config.getoption("--kvorum-seed")
        title = (
            "steps of the simulated cluster (times in seconds); running with --kvorum-seed "
            f"{seed} repeats them"
        )
        if item.config.getoption("--kvorum-trace"):
            text = cluster.trace
        else:
            text = "\n".join(cluster.steps.splitlines()[-LINES_SHOWN:])
            title += "; add --kvorum-trace to see the nodes' events"
        report.sections.append((title, text))


def pytest_terminal_summary(terminalreporter: Any) -> None:
    reports = (report for reports in terminalreporter.stats.values() for report in reports)
    threads = [one for report in reports for one in getattr(report, "kvorum_stopped_threads", ())]
    if threads := threads + _take_stopped_threads():
        terminalreporter.section("threads that kvorum has stopped", yellow=True)
        for line in (*sorted(threads), STOPPED_ADVICE):
            terminalreporter.line(line)


def _take_stopped_threads() -> list[str]:
    if "kvorum.testing.leftover_threads" not in sys.modules:
        return []  # No test has used a simulated cluster.
    from kvorum.testing.leftover_threads import take_stopped_threads

    return take_stopped_threads()
