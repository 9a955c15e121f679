"""Fixtures that keep commands from connecting to ports that the tests do not own."""

import socket
from collections.abc import Iterator

import pytest

from kvorum.testing import Cluster
from tests.support.command_line import Terminal, connect_commands_to


@pytest.fixture(scope="module")
def nobody() -> Iterator[str]:
    """The address of a port that is reserved but refuses connections."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{taken.getsockname()[1]}"


@pytest.fixture(autouse=True)
def _usual_nodes(nobody: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVORUM_NODES", nobody)


@pytest.fixture(scope="module")
def _simulated() -> Iterator[Cluster]:
    with Cluster(engine="memory") as cluster:
        yield cluster


@pytest.fixture
def cluster(_simulated: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """Three simulated nodes that tests share. Faults are undone after each test, but data stays."""
    connect_commands_to(_simulated, monkeypatch)
    yield _simulated
    _simulated.heal()
    _simulated.start("abc")


@pytest.fixture
def terminal(cluster: Cluster, capfdbinary: pytest.CaptureFixture[bytes]) -> Terminal:
    """Runs commands with KVORUM_NODES set to the simulated cluster."""
    return Terminal(capfdbinary)
