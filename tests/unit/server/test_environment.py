"""Tests that the server environment runs long computations outside the event loop."""

import threading
from queue import SimpleQueue

import pytest

from kvorum.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.server.environment import ServerEnvironment
from tests.support.members import some_topology


def test_a_long_computation_runs_in_another_thread_and_ends_in_a_turn() -> None:
    env = ServerEnvironment(Ring(some_topology()), NodeConfig(), 1)
    turns: SimpleQueue[object] = SimpleQueue()
    env.call_turn = turns.put
    found: list[int] = []
    env.run_in_thread(threading.get_ident, found.append)
    end = turns.get()
    assert found == []
    assert callable(end)
    end()
    assert found != [threading.get_ident()]

    env.run_in_thread(lambda: 1 // 0, found.append)
    fail = turns.get()
    assert callable(fail)
    with pytest.raises(ZeroDivisionError):
        fail()
