"""Setup for all tests: Hypothesis profiles, requirements, timeouts and leak detection."""

import gc
import json
import logging
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from types import FrameType

import pytest
import pytest_timeout
from hypothesis import HealthCheck, settings

from kvorum.base.libraries import ACTIVE
from kvorum.server.environment import ERROR_FILE_VARIABLE
from tests.support.internal_errors import InternalErrors
from tests.support.leaks import leaks_since, snapshot
from tests.support.requirements import REASON_PREFIX, require
from tests.support.waiting import Stopwatch

# The profiles "default" and "quick" (used by the quick stages) generate the same examples on every
# machine, so that a failure is reproducible everywhere. The profile "long" explores new examples.
settings.register_profile(
    "default",
    derandomize=True,
    max_examples=80,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("quick", settings.get_profile("default"), max_examples=25)
settings.register_profile(
    "long",
    derandomize=False,
    max_examples=2_000,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile(os.environ.get("KVORUM_HYPOTHESIS_PROFILE") or "default")

# With the default threshold, garbage collections take a third of the time for importing the tests.
gc.set_threshold(50_000)

# A shell's background job ignores SIGINT, and nohup ignores SIGHUP. Restore both signals, because
# the processes that tests start would inherit these settings.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)

# The developer's own environment must not affect the tests of the command line.
os.environ.pop("KVORUM_NODES", None)
os.environ.pop("KVORUM_REGION", None)
os.environ.pop("KVORUM_BACKUP_KEY_FILE", None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--update-scripts",
        action="store_true",
        help="rewrite the golden traces in tests/scripts to what happens now; review the diff",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Refuse to test pure Python in a stage that is meant for the compiled build."""
    if os.environ.get("KVORUM_TEST_BUILD") == "compiled" and not ACTIVE.is_compiled:
        reason = ACTIVE.problem or "they are not in PYTHONPATH"
        raise pytest.UsageError(f"the compiled modules are not in use, because {reason}")


def pytest_collection_finish() -> None:
    """Keep garbage collections from visiting all modules and collected tests again and again."""
    gc.freeze()


@pytest.fixture
def update_scripts(request: pytest.FixtureRequest) -> bool:
    """Whether to rewrite golden files instead of comparing with them."""
    return bool(request.config.getoption("--update-scripts"))


@pytest.fixture(params=["untimed", pytest.param("timed", marks=pytest.mark.speed)])
def is_timed(request: pytest.FixtureRequest) -> bool:
    """Whether a test that checks both correctness and speed may assert on speed.

    Such a test runs twice: untimed in ``make test-all``, and timed in ``make test-speed``.
    """
    return bool(request.param == "timed")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("requires"):
        for name in marker.args:
            require(name)


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: pytest_timeout.Settings) -> bool:
    """Time out a test that hangs, without counting the time that it waits for a CPU."""
    watch = Stopwatch()

    def ring(number: int, frame: FrameType | None) -> None:
        __tracebackhide__ = True
        seconds_left = settings.timeout - watch.seconds()
        if seconds_left > 0:
            signal.setitimer(signal.ITIMER_REAL, max(seconds_left, 1.0))
        else:
            pytest_timeout.timeout_sigalrm(item, settings)

    def cancel() -> None:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, signal.SIG_DFL)

    item.cancel_timeout = cancel  # pytest-timeout calls this attribute to cancel the timer.
    signal.signal(signal.SIGALRM, ring)
    signal.setitimer(signal.ITIMER_REAL, settings.timeout)
    return True


@pytest.fixture(autouse=True)
def _nothing_left_behind() -> Iterator[None]:
    before = snapshot()
    yield
    leaks = leaks_since(before)
    if leaks:
        pytest.fail("the test left behind: " + "; ".join(leaks), pytrace=False)


@pytest.fixture(scope="session", autouse=True)
def internal_errors(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InternalErrors]:
    errors = InternalErrors(tmp_path_factory.mktemp("nodes") / "internal-errors")
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv(ERROR_FILE_VARIABLE, str(errors.file))
        yield errors
    _fail_on(errors)


@pytest.fixture(autouse=True)
def _nodes_have_no_internal_errors(internal_errors: InternalErrors) -> Iterator[None]:
    yield
    _fail_on(internal_errors)


def _fail_on(errors: InternalErrors) -> None:
    if tracebacks := errors.take():
        pytest.fail(f"a node had an internal error:\n{tracebacks}", pytrace=False)


@pytest.fixture(autouse=True)
def _logging_is_restored() -> Iterator[None]:
    """Undo the process-wide logging setup of a command that ran inside the test process."""
    root, client = logging.getLogger(), logging.getLogger("kvorum.client")
    handlers, root_level, client_level = root.handlers[:], root.level, client.level
    yield
    for handler in root.handlers[:]:
        if handler not in handlers and type(handler).__module__.startswith("kvorum."):
            root.removeHandler(handler)
    root.setLevel(root_level)
    client.setLevel(client_level)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List the tests skipped for missing requirements, and write the test counts for CI."""
    if hasattr(terminalreporter.config, "workerinput"):
        return  # This is a worker of a parallel run. The main process reports for all workers.
    stats = terminalreporter.stats
    lacking = [
        f"{report.nodeid}  {reason}"
        for report in stats.get("skipped", [])
        if (reason := _skip_reason(report)).startswith(REASON_PREFIX)
    ]
    if lacking:
        terminalreporter.section("not run for want of something on this machine")
        for line in lacking:
            terminalreporter.line(line)
    tally = os.environ.get("KVORUM_TEST_TALLY")
    if tally:
        failures = [*stats.get("failed", []), *stats.get("error", [])]
        # With KVORUM_REQUIRE=all, a missing requirement fails a test instead of skipping it.
        unmet = [report for report in failures if report.longreprtext.startswith(REASON_PREFIX)]
        counts = {
            "passed": len(stats.get("passed", [])),
            "failed": len(failures),
            "failures": [report.nodeid for report in failures if report not in unmet],
            "skipped": len(stats.get("skipped", [])),
            "lacking": lacking + [f"{report.nodeid}  {report.longreprtext}" for report in unmet],
        }
        with Path(tally).open("a") as file:
            file.write(json.dumps(counts) + "\n")


def _skip_reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    if isinstance(report.longrepr, tuple):
        return report.longrepr[2].removeprefix("Skipped: ")
    return ""
