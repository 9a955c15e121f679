"""The DynamoDB part of the pytest plugin: the fixtures, ``--kvorum-dynamodb``, and their node.

Like ``plugin.py``, it imports the rest of this package only when a test needs the node.
"""

from argparse import Namespace
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

import pytest

if TYPE_CHECKING:
    from kvorum.testing.dynamodb import DynamoDB
    from kvorum.testing.stray_calls import StrayCalls
    from kvorum.testing.table_lifetimes import TableLifetimes

NODE: Final = pytest.StashKey["DynamoDB"]()
# Set if all calls are redirected.
LIFETIMES: Final[pytest.StashKey["TableLifetimes"]] = pytest.StashKey()
STRAY_CALLS: Final[pytest.StashKey["StrayCalls"]] = pytest.StashKey()
USES_NODE: Final = pytest.StashKey[bool]()  # Set for the tests that run on the node.
# Set for the tests that may be repeated. It is true while another run of the test will follow.
WILL_REPEAT: Final = pytest.StashKey[bool]()
AUTOSTART: Final = "kvorum_dynamodb_autostart"
REPORT_STRAY_CALLS: Final = "kvorum_dynamodb_report_stray_calls"
LIBRARIES: Final = "kvorum_strict_libraries"
NODE_FIXTURE: Final = "_kvorum_dynamodb_node"
TEST_FIXTURE: Final = "_kvorum_dynamodb_test"
SESSION_FIXTURE: Final = "kvorum_dynamodb_session"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("kvorum").addoption(
        "--kvorum-dynamodb",
        action="store_true",
        help="send all DynamoDB calls to a kvorum node, without changes to the tests; moto keeps "
        "serving the other services",
    )
    parser.addini(
        AUTOSTART,
        "start the DynamoDB node and set the AWS variables before any test module is imported",
        type="bool",
        default=False,
    )
    parser.addini(
        REPORT_STRAY_CALLS,
        "in a run with the fixture kvorum_dynamodb, list the DynamoDB calls that went elsewhere",
        type="bool",
        default=True,
    )
    parser.addini(
        LIBRARIES,
        "packages or modules whose DynamoDB calls count as those of their callers",
        type="args",
    )


def is_checked(options: Namespace) -> bool:
    """Return whether the run looks for bugs (see ``check_plugin.py``)."""
    return bool(
        options.kvorum_check or options.kvorum_fail_on_risks or options.kvorum_fail_on_unproved
    )


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start the node before even ``conftest.py`` can import a module that creates a client."""
    if early_config.getini(AUTOSTART):
        stack = ExitStack()
        early_config.add_cleanup(stack.close)
        stack.enter_context(_environment(stack.enter_context(_running(early_config))))
    _redirect_if_wanted(early_config, early_config.known_args_namespace)


def pytest_configure(config: pytest.Config) -> None:
    # The hook above is not called if a ``conftest.py`` has loaded this plugin.
    _redirect_if_wanted(config, config.option)


def _redirect_if_wanted(config: pytest.Config, options: Namespace) -> None:
    if LIFETIMES in config.stash or not (options.kvorum_dynamodb or is_checked(options)):
        return
    from kvorum.testing.redirection import redirect
    from kvorum.testing.table_lifetimes import TableLifetimes

    stack = ExitStack()
    config.add_cleanup(stack.close)
    node = stack.enter_context(_running(config))
    patch = stack.enter_context(pytest.MonkeyPatch.context())
    redirect(patch, node)
    config.stash[LIFETIMES] = TableLifetimes(patch, node)
    if is_checked(options):
        from kvorum.dynamodb.check.repeated.lenient_tables import LenientTables
        from kvorum.dynamodb.check.strict.call_sites import CallSites

        sites = CallSites(config.rootpath, config.getini(LIBRARIES))
        config.pluginmanager.register(LenientTables(patch, sites))


@contextmanager
def _running(config: pytest.Config) -> Iterator["DynamoDB"]:
    """Run the node that all tests of one worker process share, unless it is running already."""
    from kvorum.testing.dynamodb import dynamodb_node

    if NODE in config.stash:
        yield config.stash[NODE]
        return
    with dynamodb_node() as node:
        config.stash[NODE] = node
        _tell_port(config)
        try:
            yield node
        finally:
            del config.stash[NODE]


@contextmanager
def _environment(node: "DynamoDB") -> Iterator[None]:
    from kvorum.testing.dynamodb import UNSET_VARIABLES

    # The monkeypatch fixture is not used here, because a test may call its ``undo``.
    with pytest.MonkeyPatch.context() as patch:
        for name in UNSET_VARIABLES:
            patch.delenv(name, raising=False)
        for name, value in node.variables().items():
            patch.setenv(name, value)
        yield


@pytest.fixture(scope="session")
def _kvorum_dynamodb_node(pytestconfig: pytest.Config) -> Iterator["DynamoDB"]:
    with _running(pytestconfig) as node:
        yield node


@pytest.fixture
def _kvorum_dynamodb_test(
    _kvorum_dynamodb_node: "DynamoDB", request: pytest.FixtureRequest
) -> Iterator["DynamoDB"]:
    """Reset the node after the test."""
    node, item = _kvorum_dynamodb_node, request.node
    item.stash[USES_NODE] = True
    lifetimes = request.config.stash.get(LIFETIMES, None)
    if lifetimes is None:
        yield node
        node.reset()
        return
    before = lifetimes.existing()
    if before and WILL_REPEAT in item.stash:
        node.checkpoint()
    yield node
    will_repeat = item.stash.get(WILL_REPEAT, False)
    if before and will_repeat:
        node.roll_back()
    lifetimes.end_test(before, may_outlive_test=not will_repeat and not _requests_fixture(item))


@pytest.fixture
def kvorum_dynamodb(_kvorum_dynamodb_test: "DynamoDB") -> Iterator["DynamoDB"]:
    """A DynamoDB API that is reset after the test. AWS clients created during the test use it."""
    with _environment(_kvorum_dynamodb_test):
        yield _kvorum_dynamodb_test


@pytest.fixture(scope="session")
def kvorum_dynamodb_session(_kvorum_dynamodb_node: "DynamoDB") -> Iterator["DynamoDB"]:
    """The same API for fixtures of any scope. The tables that they create last as long as they."""
    with _environment(_kvorum_dynamodb_node):
        yield _kvorum_dynamodb_node


@pytest.fixture(autouse=True)
def _kvorum_dynamodb_implied(request: pytest.FixtureRequest) -> None:
    """Set up the fixture before a test's other fixtures, which could otherwise reach AWS."""
    item = request.node
    if _requests_fixture(item):
        request.getfixturevalue("kvorum_dynamodb")
    elif LIFETIMES in item.config.stash:
        request.getfixturevalue(TEST_FIXTURE)


def _requests_fixture(item: pytest.Item) -> bool:
    """Return whether a test has the fixture, the longer-lived fixture or the strict marker."""
    names = getattr(item, "fixturenames", ())
    is_named = "kvorum_dynamodb" in names or SESSION_FIXTURE in names
    return is_named or item.get_closest_marker("kvorum_strict") is not None


# The hooks below use the older style of wrapper, because pluggy before 1.2 supports no other.


@pytest.hookimpl(hookwrapper=True)
def pytest_fixture_setup(request: Any) -> Generator[None, Any, None]:
    """Keep the tables that a fixture with a wider scope than a test creates, until its teardown."""
    stash = request.config.stash
    is_wide = NODE in stash and request.scope != "function"
    has_fixture = is_wide and SESSION_FIXTURE in request.fixturenames
    if not has_fixture and not (is_wide and LIFETIMES in stash):
        yield
        return
    node, lifetimes = stash[NODE], stash.get(LIFETIMES, None)
    table_names = lifetimes.existing if lifetimes else node.table_names
    before, created = table_names(), set[str]()

    def release() -> None:
        node.kept_tables -= created
        if lifetimes:
            lifetimes.end_fixture(created, may_outlive_fixture=not has_fixture)
        elif created and NODE in stash:
            node.reset()

    request.addfinalizer(release)  # It is added first, so it runs after the fixture's teardown.
    yield
    created.update({*table_names()} - {*before} - node.kept_tables)
    node.kept_tables |= created


def pytest_collection_finish(session: pytest.Session) -> None:
    """Watch for calls that miss the node, if any test expects to use it."""
    config = session.config
    if LIFETIMES in config.stash or not config.getini(REPORT_STRAY_CALLS):
        return
    if any(map(_requests_fixture, session.items)):
        from kvorum.dynamodb.check.strict.call_sites import CallSites
        from kvorum.testing.stray_calls import StrayCalls

        patch = pytest.MonkeyPatch()
        config.add_cleanup(patch.undo)
        sites = CallSites(config.rootpath, config.getini(LIBRARIES))
        config.stash[STRAY_CALLS] = StrayCalls(patch, sites)
        config.pluginmanager.register(config.stash[STRAY_CALLS])
        _tell_port(config)


def _tell_port(config: pytest.Config) -> None:
    if NODE in config.stash and STRAY_CALLS in config.stash:
        config.stash[STRAY_CALLS].node_port = urlsplit(config.stash[NODE].endpoint_url).port


def pytest_terminal_summary(terminalreporter: Any) -> None:
    reports = (report for reports in terminalreporter.stats.values() for report in reports)
    if lines := {line for report in reports for line in getattr(report, "kvorum_stray_calls", ())}:
        from kvorum.testing.stray_calls import summary

        terminalreporter.section("DynamoDB calls that did not reach kvorum", yellow=True)
        for line in summary(lines):
            terminalreporter.line(line)
