"""The backends of ``docs/frameworks.md`` start on many workers, also after settings change."""

from functools import partial

import flask
import pytest
from django.core.cache import CacheHandler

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


def test_django_cache_starts_at_once_and_after_a_change_of_the_time_to_live() -> None:
    def start_worker(timeout_seconds: int):
        # Backends with equal options share a connection, so other options stand for a new process.
        options = {"timeout_seconds": timeout_seconds}
        settings = {"BACKEND": "kvorum.django_cache.KvorumCache", "OPTIONS": options}
        cache = CacheHandler({"default": settings})["default"]
        for key, timeout in {"permanent": None, "hourly": 3600}.items():
            cache.add(key, 0, timeout)
            cache.incr(key)
        return cache

    with Cluster() as cluster:
        call_together([partial(start_worker, 10 + n) for n in range(WORKERS)])
        cluster.client().set_table("django_cache", ttl_seconds=60)
        cache, *_ = call_together([partial(start_worker, 100 + n) for n in range(WORKERS)])
        cache.set("later", 1, None)
        permanent = {"permanent": 2 * WORKERS, "later": 1}
        keys = [*permanent, "hourly"]
        cluster.later(3000)
        assert cache.get_many(keys) == permanent | {"hourly": 2 * WORKERS}
        cluster.later(700)
        assert cache.get_many(keys) == permanent
