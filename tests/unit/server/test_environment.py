"""Tests that the server environment runs long computations outside the event loop."""

import threading
from queue import SimpleQueue

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.ring import Ring
from kvorum.server.environment import ServerEnvironment
from tests.support.members import some_topology


def test_outcome_of_a_worker_thread_is_delivered_on_the_event_loop() -> None:
    env = ServerEnvironment(Ring(some_topology()), NodeConfig(), 1)
    callbacks: SimpleQueue[object] = SimpleQueue()
    env.call_turn = callbacks.put
    results: list[int] = []
    env.run_in_thread(threading.get_ident, results.append)
    end = callbacks.get()
    assert results == []
    assert callable(end)
    end()
    assert results != [threading.get_ident()]

    env.run_in_thread(lambda: 1 // 0, results.append)
    fail = callbacks.get()
    assert callable(fail)
    with pytest.raises(ZeroDivisionError):
        fail()
