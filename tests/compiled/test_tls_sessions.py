"""Tests that a compiled node frees closed TLS sessions without a garbage collection.

Nodes rarely run a full collection, so a reference cycle would keep a session's buffers for minutes.
"""

import os

import pytest

from scripts import compiled
from tests.support import command_line
from tests.support.processes.cluster import running_cluster
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = [requires("compiler"), pytest.mark.timeout(1800)]

# Runs in each node. A file named after the process exists for as long as a TLS session does.
TRACK_SESSIONS = """
import gc, itertools, os, pathlib, ssl, weakref
gc.disable()
numbers = itertools.count()
wrap_bio = ssl.SSLContext.wrap_bio

def tracked(*arguments, **options):
    session = wrap_bio(*arguments, **options)
    marker = pathlib.Path(__file__).with_name(f"{os.getpid()}-{next(numbers)}")
    marker.touch()
    weakref.finalize(session, marker.unlink)
    return session

ssl.SSLContext.wrap_bio = tracked
"""


def test_node_frees_the_tls_sessions_of_a_killed_peer(tmp_path, monkeypatch):
    cluster_file = str(tmp_path / "cluster.pem")
    command_line.kvorum("secure", "init", cluster_file)
    (tmp_path / "sitecustomize.py").write_text(TRACK_SESSIONS)
    monkeypatch.setenv("PYTHONPATH", f"{compiled.folder()}{os.pathsep}{tmp_path}")

    with running_cluster(2, secure=cluster_file) as cluster:
        sessions = f"{cluster.processes['a'].pid}-*"
        assert any(tmp_path.glob(sessions))
        cluster.kill("b")
        wait_until(lambda: not any(tmp_path.glob(sessions)), "the node keeps closed TLS sessions")
