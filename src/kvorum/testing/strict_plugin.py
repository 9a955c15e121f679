"""The part of the pytest plugin for strict mode: its options, its marker and its reports.

It imports the package ``strict`` only when a test uses strict mode or a fault rule.
"""

import warnings
from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import pytest

from kvorum.base.terminal_text import escaped_line
from kvorum.testing.dynamodb_plugin import (
    LIBRARIES,
    NODE,
    NODE_FIXTURE,
    TEST_FIXTURE,
    USES_NODE,
    WILL_REPEAT,
    is_checked,
)

if TYPE_CHECKING:
    from kvorum.dynamodb.check.strict.accepted_findings import AcceptedFindings
    from kvorum.dynamodb.check.strict.findings import Finding, Findings, Outcome
    from kvorum.dynamodb.check.strict.request_labels import RequestLabels
    from kvorum.testing.dynamodb import DynamoDB

LABELS: Final = pytest.StashKey["RequestLabels"]()
ACCEPT: Final = "kvorum_strict_accept"
# The methods through which unittest calls setUp, tearDown and cleanups, and their async forms.
UNITTEST_FIXTURES: Final = ("_callSetUp", "_callTearDown", "_callCleanup")
NOTHING_CHECKED: Final = (
    "Strict mode checked no test. It applies only to tests that use the fixture kvorum_dynamodb, "
    "so request that fixture in place of moto or DynamoDB Local, or add --kvorum-dynamodb."
)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("kvorum")
    group.addoption(
        "--kvorum-strict-program",
        action="store_true",
        help="let the DynamoDB node behave as badly as AWS is allowed to, but only towards the "
        "program under test",
    )
    group.addoption(
        "--kvorum-strict",
        action="store_true",
        help="like --kvorum-strict-program, but also towards the calls that tests make directly",
    )
    group.addoption(
        "--kvorum-without",
        action="append",
        default=[],
        metavar="BEHAVIOR",
        help="switch off a behavior of the DynamoDB node's strict mode, such as short-pages",
    )
    group.addoption(
        "--kvorum-findings",
        metavar="FILE",
        help="write the findings of --kvorum-check or of strict mode as JSON",
    )
    parser.addini(
        ACCEPT,
        "accepted findings of strict mode, each as PATH[:LINE or FUNCTION] BEHAVIOR...",
        type="linelist",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "kvorum_strict(enabled=True, without=(), program=False): let the DynamoDB node behave as "
        "badly as AWS is allowed to in this test, with program=True only towards the program",
    )
    if config.getoption("--kvorum-strict") and config.getoption("--kvorum-strict-program"):
        raise pytest.UsageError(
            "--kvorum-strict includes the direct calls of tests, and --kvorum-strict-program "
            "exempts them; pass only one of the two"
        )
    if without := config.getoption("--kvorum-without"):
        from kvorum.dynamodb.emulator.behaviors import behaviors_without

        try:
            behaviors_without(without)
        except ValueError as error:
            raise pytest.UsageError(f"--kvorum-without: {error}") from None
    if config.getini(ACCEPT):
        _accepted(config)
    if not is_checked(config.option):
        config.pluginmanager.register(_Summary(config))


class Marking(NamedTuple):
    """The arguments of the marker ``kvorum_strict``."""

    enabled: bool = True
    without: str | list[str] = ""
    program: bool = False

    @property
    def omitted(self) -> list[str]:
        return [self.without] if isinstance(self.without, str) else [*self.without]

    @property
    def is_for_program(self) -> bool:
        return self.enabled and self.program


def marking_of(item: pytest.Item) -> Marking | None:
    marker = item.get_closest_marker("kvorum_strict")
    return None if marker is None else Marking(*marker.args, **marker.kwargs)


def _accepted(config: pytest.Config) -> "AcceptedFindings":
    from kvorum.dynamodb.check.strict.accepted_findings import AcceptedFindings

    try:
        return AcceptedFindings(config.getini(ACCEPT))
    except ValueError as error:
        raise pytest.UsageError(f"{ACCEPT}: {error}") from None


def start_labels(config: pytest.Config) -> "RequestLabels":
    """Label the requests until the end of the test."""
    if LABELS not in config.stash:
        from kvorum.dynamodb.check.strict.call_sites import CallSites
        from kvorum.dynamodb.check.strict.request_labels import RequestLabels

        sites = CallSites(config.rootpath, config.getini(LIBRARIES))
        labels = RequestLabels(config.stash[NODE].endpoint_url, sites, _accepted(config))
        config.stash[LABELS] = labels
        config.add_cleanup(labels.close)
    config.stash[LABELS].start()
    return config.stash[LABELS]


def _stop_labels(config: pytest.Config) -> None:
    if labels := config.stash.get(LABELS, None):
        labels.stop()
        while labels.accepted.invalid_comments:
            message = labels.accepted.invalid_comments.pop(0)
            warnings.warn(pytest.PytestWarning(message), stacklevel=1)


# The hooks below use the older style of wrapper, because pluggy before 1.2 supports no other.


@pytest.hookimpl(hookwrapper=True)
def pytest_fixture_setup(request: Any) -> Generator[None, Any, None]:
    """Let explanations name their line, also if a test calls ``strict`` or ``fault`` itself."""
    yield
    config = request.config
    if request.fixturename == NODE_FIXTURE and NODE in config.stash:
        config.stash[NODE].on_misbehavior = partial(start_labels, config)
    elif request.fixturename == TEST_FIXTURE:
        request.addfinalizer(partial(_stop_labels, config))


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any, None]:
    """Apply strict mode to the test itself, but not to its fixtures, whose data counts as old."""
    # A test that may be repeated is left to ``--kvorum-check``.
    if USES_NODE not in item.stash or WILL_REPEAT in item.stash:
        yield
        return
    config, marking = item.config, marking_of(item)
    program = config.getoption("--kvorum-strict-program")
    if not (marking or program or config.getoption("--kvorum-strict")):
        yield
        return
    switch_on = partial(_switch_on, item, marking or Marking(program=program))
    switch_on()
    node, case = config.stash[NODE], getattr(item, "instance", None)
    with pytest.MonkeyPatch.context() as patch:
        for name in UNITTEST_FIXTURES:  # pytest runs them as part of the test.
            if method := getattr(case, name, None):
                patch.setattr(case, name, partial(_run_as_fixture, node, switch_on, method))
        yield
    node.strict(False)


def _switch_on(item: pytest.Item, marking: Marking) -> None:
    config = item.config
    without = [*config.getoption("--kvorum-without"), *marking.omitted]
    config.stash[NODE].strict(marking.enabled, without=without)
    if marking.enabled:
        labels = start_labels(config)
        labels.exempts_tests = marking.program
        if isinstance(item, pytest.Function):  # The file of a doctest belongs to the program.
            labels.sites.add_test_file(item.path)


def _run_as_fixture(
    node: "DynamoDB",
    switch_on: Callable[[], None],
    method: Callable[..., None],
    /,
    *arguments: Any,
    **options: Any,
) -> None:
    __tracebackhide__ = True
    node.strict(False)
    method(*arguments, **options)
    switch_on()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Add what strict mode and fault rules have done to the report of a test."""
    report = (yield).get_result()
    if report.when == "teardown" or USES_NODE not in item.stash:
        return
    explanations: list[dict[str, Any]] = []
    if report.failed:
        try:
            explanations = item.config.stash[NODE].explanation_details()
            text = "\n".join(map(_line_of_report, explanations))
        except OSError as error:
            text = f"The node does not respond: {error}"
        if text:
            title = "what kvorum's DynamoDB node did on purpose (the latest is last)"
            report.sections.append((title, text))
    labels = item.config.stash.get(LABELS, None)
    if labels is not None and labels.is_started:
        outcome: Outcome = {
            "findings": [_finding(one, labels) for one in explanations if one["cause"] != "fault"],
            "has_exempt_calls": labels.exempt_requests > 0,
            "has_strict_calls": labels.strict_requests > 0,
        }
        report.kvorum_strict_outcome = outcome


def _line_of_report(explanation: dict[str, Any]) -> str:
    caller, count = explanation["caller"], explanation["count"]
    text = f"[{explanation['cause']}] {explanation['text']}" + f" ({count} times)" * (count > 1)
    return escaped_line(f"{caller}: {text}" if caller else text)


def _finding(explanation: dict[str, Any], labels: "RequestLabels") -> "Finding":
    line = labels.lines.get(explanation["caller"])
    return {
        "file": line.file if line else None,
        "line": line.number if line else None,
        "function": line.function if line else None,
        "behavior": explanation["cause"],
        "problem": explanation["problem"],
        "fix": explanation["fix"],
    }


class _Summary:
    """Collects the findings from the reports of all tests, and shows them at the end of the run."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._reports: list[pytest.TestReport] = []
        self._has_run_a_test = False

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._has_run_a_test |= report.when == "call"
        if hasattr(report, "kvorum_strict_outcome"):
            self._reports.append(report)

    def pytest_sessionfinish(self) -> None:
        name = self._config.getoption("--kvorum-findings")
        if name and not hasattr(self._config, "workerinput"):  # Workers of xdist have that.
            self._findings().write(self._config.invocation_params.dir / name)

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if lines := self._lines():
            terminalreporter.section("findings of kvorum's strict mode")
            for line in lines:
                terminalreporter.line(line)

    def _lines(self) -> list[str]:
        if self._reports:
            return [*self._findings().summary()]
        is_requested = any(
            map(self._config.getoption, ("--kvorum-strict", "--kvorum-strict-program"))
        )
        return [NOTHING_CHECKED] if is_requested and self._has_run_a_test else []

    def _findings(self) -> "Findings":
        from kvorum.dynamodb.check.strict.findings import Findings

        findings = Findings()
        for report in self._reports:
            findings.add(report.nodeid, report.failed, report.kvorum_strict_outcome)
        return findings
