"""A session that is connected to every node of a cluster, which the test plays."""

import pytest

from tests.support.fakes.scripted_session import ScriptedIoAdapter


@pytest.fixture
def world() -> ScriptedIoAdapter:
    shell = ScriptedIoAdapter()
    shell.connect_all()
    return shell
