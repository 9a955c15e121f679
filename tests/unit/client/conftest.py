"""A session that is connected to every node of a cluster, which the test plays."""

import pytest

from tests.support.fakes.scripted_session import ScriptedShell


@pytest.fixture
def world() -> ScriptedShell:
    shell = ScriptedShell()
    shell.connect_all()
    return shell
