"""The backends of ``docs/frameworks.md`` start on many workers, also after settings change."""

from functools import partial

import flask
import pytest

import kvorum.sessions.flask
from kvorum.testing import Cluster
from tests.support.simultaneous_calls import call_together

pytestmark = pytest.mark.long

WORKERS = 20


def visit_twice() -> list[str]:
    """Start a web server with its own session backend, and visit it with a new browser."""
    app = flask.Flask("shop")
    app.secret_key = "a long random text"
    app.session_interface = kvorum.sessions.flask.Sessions(table="shop_sessions")

    @app.get("/")
    def count_visits() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    browser = app.test_client()
    return [browser.get("/").text for _ in range(2)]


def test_session_backends_start_at_once_and_after_a_change_of_the_time_to_live() -> None:
    with Cluster() as cluster:
        operator, start = cluster.client(), partial(call_together, [visit_twice] * WORKERS)
        assert start() == [["1", "2"]] * WORKERS
        operator.set_table("shop_sessions", ttl_seconds=777)
        assert start() == [["1", "2"]] * WORKERS
        assert operator.create_table("shop_sessions").ttl_seconds == 777
        sessions = [found for _, found in operator.table("shop_sessions").items()]
        assert len(sessions) == 2 * WORKERS
        assert all(found.expires_at for found in sessions)
