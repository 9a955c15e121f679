"""Django's cache and sessions, and Flask's sessions."""

import itertools
from collections.abc import Iterator
from functools import partial
from importlib import import_module
from typing import Any

import flask
from django.conf import settings
from django.core.cache import caches

from benchmarks.sweep.lab import TIMEOUT_SECONDS, Lab
from benchmarks.sweep.meter import Job, Pair
from benchmarks.sweep.processes import HOST
from benchmarks.sweep.sample_data import COUNTS, SIZES, keys_of, text_of
from kvorum.sessions.flask import Sessions


def cache_jobs(backend: Any) -> Iterator[Job]:
    for label, size in SIZES.items():
        store = partial(backend.set, str(size), text_of(size))
        yield Job(f"cache.set {label}", lambda _: store())
        yield Job(f"cache.get {label}", lambda _: backend.get(str(size)), setup=store)
    store = partial(backend.set, "page", text_of(100_000))
    yield Job("cache.has_key 100 kB", lambda _: backend.has_key("page"), setup=store)
    yield Job("cache.touch 100 kB", lambda _: backend.touch("page"), setup=store)
    yield Job("cache.add, cache.delete", lambda _: (backend.add("once", 1), backend.delete("once")))
    yield Job(
        "cache.incr", lambda _: backend.incr("number"), setup=partial(backend.set, "number", 0)
    )
    for count in COUNTS:
        items = dict.fromkeys(keys_of(count), text_of(100))
        store = partial(backend.set_many, items)
        yield Job(f"cache.set_many {count}", lambda _: store(), count, "record")
        yield Job(
            f"cache.get_many {count}", lambda _: backend.get_many(items), count, "record", store
        )
    yield Job("cache.clear 1000", lambda _: backend.clear(), 1000, "record", before=store)


def session_jobs(engine: str) -> Iterator[Job]:
    store_type = import_module(engine).SessionStore

    def create(count: int) -> str:
        session = store_type()
        session.update(dict.fromkeys(keys_of(count), "value"))
        session.create()
        return str(session.session_key)

    def change(key: str, number: int) -> None:
        session = store_type(key)
        session["page"] = number
        session.save()

    for count in (10, 500):
        key = create(count)
        yield Job(f"session of {count}: create", lambda _: create(count))
        yield Job(f"session of {count}: read", lambda _: store_type(key).load())
        yield Job(f"session of {count}: change one", partial(change, key))


def flask_job(name: str, interface: Any) -> Job:
    app = flask.Flask(name)
    app.secret_key = "sweep"
    app.session_interface = interface or app.session_interface

    def visit() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return ""

    app.add_url_rule("/", view_func=visit)
    browser = app.test_client()
    return Job(name, lambda _: browser.get("/"))


def pairs(lab: Lab) -> Iterator[Pair]:
    """Django's own backend for Redis does not wait for a replica."""
    lab.start_cluster()
    on_kvorum = {
        "BACKEND": "kvorum.django_cache.KvorumCache",
        "OPTIONS": {"timeout_seconds": TIMEOUT_SECONDS},
    }
    location = f"redis://{HOST}:{lab.redis_port}"
    reference = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": location}
    settings.configure(SECRET_KEY="sweep", CACHES={"default": reference, "kvorum": on_kvorum})
    ours = itertools.chain(cache_jobs(caches["kvorum"]), session_jobs("kvorum.sessions.django"))
    theirs = itertools.chain(
        cache_jobs(caches["default"]), session_jobs("django.contrib.sessions.backends.cache")
    )
    for job, other in zip(ours, theirs, strict=True):
        other.name = "Django's backend for Redis"
        yield Pair(job, other)
    sessions = Sessions(table="flask")
    yield Pair(
        flask_job("Flask request that changes a session", sessions),
        flask_job("Flask's cookie", None),
    )
