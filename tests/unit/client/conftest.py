"""A fixture for a client session that is connected to all nodes of a scripted cluster."""

import pytest

from tests.support.fakes.scripted_session import ScriptedIoAdapter


@pytest.fixture
def world() -> ScriptedIoAdapter:
    adapter = ScriptedIoAdapter()
    adapter.connect_all()
    return adapter
