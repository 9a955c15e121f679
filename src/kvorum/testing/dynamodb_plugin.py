"""The DynamoDB part of the pytest plugin: the fixtures and their node.

Like ``plugin.py``, it imports the rest of this package only when a test needs the node.
"""

from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from kvorum.testing.dynamodb import DynamoDB

NODE: Final = pytest.StashKey["DynamoDB"]()
USES_NODE: Final = pytest.StashKey[bool]()  # Set for the tests that have the fixture.
AUTOSTART: Final = "kvorum_dynamodb_autostart"
SESSION_FIXTURE: Final = "kvorum_dynamodb_session"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(
        AUTOSTART,
        "start the DynamoDB node and set the AWS variables before any test module is imported",
        type="bool",
        default=False,
    )


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Start the node before even ``conftest.py`` can import a module that creates a client."""
    if early_config.getini(AUTOSTART):
        stack = ExitStack()
        early_config.add_cleanup(stack.close)
        stack.enter_context(_environment(stack.enter_context(_running(early_config))))


@contextmanager
def _running(config: pytest.Config) -> Iterator["DynamoDB"]:
    """Run the node that all tests of one worker process share, unless it is running already."""
    from kvorum.testing.dynamodb import dynamodb_node

    if NODE in config.stash:
        yield config.stash[NODE]
        return
    with dynamodb_node() as node:
        config.stash[NODE] = node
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
def kvorum_dynamodb(
    _kvorum_dynamodb_node: "DynamoDB", request: pytest.FixtureRequest
) -> Iterator["DynamoDB"]:
    """A DynamoDB API that is reset after the test. AWS clients created during the test use it."""
    request.node.stash[USES_NODE] = True
    with _environment(_kvorum_dynamodb_node):
        yield _kvorum_dynamodb_node
    _kvorum_dynamodb_node.reset()


@pytest.fixture(scope="session")
def kvorum_dynamodb_session(_kvorum_dynamodb_node: "DynamoDB") -> Iterator["DynamoDB"]:
    """The same API for fixtures of any scope. The tables that they create last as long as they."""
    with _environment(_kvorum_dynamodb_node):
        yield _kvorum_dynamodb_node


@pytest.fixture(autouse=True)
def _kvorum_dynamodb_implied(request: pytest.FixtureRequest) -> None:
    """Set up the fixture before a test's other fixtures, which could otherwise reach AWS.

    A test that has only the strict marker or a longer-lived fixture gets it too.
    """
    is_requested = not {"kvorum_dynamodb", SESSION_FIXTURE}.isdisjoint(request.fixturenames)
    if is_requested or request.node.get_closest_marker("kvorum_strict"):
        request.getfixturevalue("kvorum_dynamodb")


@pytest.hookimpl(hookwrapper=True)  # pluggy before 1.2 supports only this style of wrapper.
def pytest_fixture_setup(request: Any) -> Generator[None, Any, None]:
    """Keep the tables that a fixture with a wider scope than a test creates, until its teardown."""
    node = request.config.stash.get(NODE, None)
    if node is None or request.scope == "function" or SESSION_FIXTURE not in request.fixturenames:
        yield
        return
    before, created = node.table_names(), set[str]()

    def release() -> None:
        node.kept_tables -= created
        if created and NODE in request.config.stash:
            node.reset()

    request.addfinalizer(release)  # It is added first, so it runs after the fixture's teardown.
    yield
    created.update({*node.table_names()} - {*before} - node.kept_tables)
    node.kept_tables |= created
