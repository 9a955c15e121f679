"""The kvorum session engine behaves like Django's built-in engines.

Each test that uses ``site`` runs against every engine, with both the sync and the async methods.
"""

import asyncio
import json
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from importlib import import_module
from random import Random
from typing import Any

import django
import pytest
from asgiref.sync import AsyncSingleThreadContext, async_to_sync
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.serializers.json import DjangoJSONEncoder
from django.http import HttpResponse
from django.test import Client, override_settings
from django.urls import path

import kvorum
from kvorum.sessions.tokens import key_of
from kvorum.testing import Cluster
from tests.unit.sessions.conftest import Clock

KVORUM = "kvorum.sessions.django"
BUILTIN_ENGINES = ("db", "cached_db", "cache", "file")
COOKIE_AGE = 1000

settings.configure(
    ROOT_URLCONF=(path("", lambda request: request.environ["view"](request)),),
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    INSTALLED_APPS=["django.contrib.sessions"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    SESSION_ENGINE=KVORUM,
    SESSION_COOKIE_AGE=COOKIE_AGE,
    SECRET_KEY="secret",
)
django.setup()


class Site:
    """Accesses the sessions of one engine, through either the sync or the async methods."""

    def __init__(self, engine: str, is_async: bool = False) -> None:
        self.engine = engine
        self._prefix = "a" if is_async else ""

    def session(self, key: str | None = None) -> Any:
        """Return the session of a request whose cookie has this key."""
        return import_module(self.engine).SessionStore(key)

    def do(self, session: Any, method: str, *arguments: Any) -> Any:
        # ``clear`` does no I/O, so it has no async variant.
        if not self._prefix or method == "clear":
            return getattr(session, {"set": "__setitem__"}.get(method, method))(*arguments)
        return async_to_sync(getattr(session, f"a{method}"))(*arguments)

    def saved(self, **fields: Any) -> str:
        """Save a new session, and return its key."""
        session = self.session()
        self.do(session, "update", fields)
        self.do(session, "save")
        key = session.session_key
        assert isinstance(key, str)
        return key

    def fields(self, key: str | None) -> dict[str, Any]:
        """Return the session fields that the next request would see."""
        return dict(self.do(self.session(key), "items"))


@pytest.fixture(scope="module")
def storage(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Set up the database table and the folder that Django's built-in engines need."""
    # The model can be imported only after Django is set up.
    from django.contrib.sessions.models import Session
    from django.db import connection

    with connection.schema_editor() as editor:
        editor.create_model(Session)
    folder = str(tmp_path_factory.mktemp("sessions"))
    with override_settings(SESSION_FILE_PATH=folder), AsyncSingleThreadContext():
        async_to_sync(asyncio.sleep)(0)  # Start the single thread that all tests share.
        yield
    connection.close()


@pytest.fixture(params=[*BUILTIN_ENGINES, "kvorum"])
def engine(request: pytest.FixtureRequest, storage: None) -> str:
    name: str = request.param
    return KVORUM if name == "kvorum" else f"django.contrib.sessions.backends.{name}"


@pytest.fixture(params=["sync", "async"])
def site(request: pytest.FixtureRequest, engine: str) -> Site:
    return Site(engine, request.param == "async")


@pytest.fixture
def kvorum_site(cluster: Cluster) -> Site:
    return Site(KVORUM)


@pytest.fixture
def django_clock(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> Clock:
    def now() -> datetime:
        return datetime.fromtimestamp(clock.now, UTC if settings.USE_TZ else None)

    monkeypatch.setattr("django.utils.timezone.now", now)
    return clock


# Behavior that Django documents.


def test_create_saves_a_new_session_immediately(site: Site) -> None:
    session = site.session()
    assert session.session_key is None
    assert site.do(session, "exists", None) is False
    site.do(session, "create")
    assert site.do(session, "exists", session.session_key) is True
    assert session.modified
    with pytest.raises(CreateError):
        site.do(session, "save", True)


def test_fields_persist_to_the_next_request(site: Site) -> None:
    fields = {
        "text": "grüße \ud800",
        "number": 1,
        "flag": True,
        "nothing": None,
        "": [1, {"a": 2}],
        "most": float("inf"),
        "_saved": "_saved",
        "__saved_first": 1,
        "saved": 2,
    }
    key = site.saved(**fields)
    assert site.fields(key) == fields
    reloaded = site.session(key)
    site.do(reloaded, "update", {"flag": 1, "number": True})
    assert site.do(reloaded, "pop", "text") == fields["text"]
    site.do(reloaded, "save")
    loaded = site.fields(key)
    assert [repr(loaded[name]) for name in ("flag", "number")] == ["1", "True"]
    assert "text" not in loaded


@pytest.mark.parametrize("name", ["db", "file", "kvorum"])
@pytest.mark.parametrize("key", [7, 1.5, True, None])
def test_non_string_keys_become_strings_as_in_json(storage: None, name: str, key: Any) -> None:
    site = Site(KVORUM if name == "kvorum" else f"django.contrib.sessions.backends.{name}")
    session = site.session()
    session[key] = 2
    session.save()
    assert site.fields(session.session_key) == json.loads(json.dumps({key: 2}))


@pytest.mark.parametrize("looks_first", [False, True])
def test_clearing_a_session_removes_all_fields(site: Site, looks_first: bool) -> None:
    key = site.saved(user="ann", theme="dark")
    session = site.session(key)
    if looks_first:
        site.do(session, "get", "user")
    site.do(session, "clear")
    site.do(session, "set", "visits", 1)
    site.do(session, "save")
    assert site.fields(key) == {"visits": 1}


def test_flush_deletes_the_session(site: Site) -> None:
    key = site.saved(user="ann")
    session = site.session(key)
    site.do(session, "flush")
    assert session.session_key is None
    assert not site.do(session, "exists", key)
    assert site.fields(key) == {}


def test_cycling_the_key_moves_the_session_to_a_new_key(site: Site) -> None:
    key = site.saved(theme="dark")
    session = site.session(key)
    site.do(session, "cycle_key")
    assert session.session_key not in (key, None)
    assert not site.do(session, "exists", key)
    site.do(session, "set", "user", "ann")
    site.do(session, "save")
    assert site.fields(session.session_key) == {"theme": "dark", "user": "ann"}


@pytest.mark.parametrize("reads", [False, True])
def test_save_does_not_revive_a_session_flushed_by_another_request(site: Site, reads: bool) -> None:
    key = site.saved(user="ann")
    session = site.session(key)
    if reads:
        site.do(session, "set", "visits", 1)
    site.do(site.session(key), "flush")
    with pytest.raises(UpdateError):
        site.do(session, "save")
    assert site.fields(key) == {}


def test_session_key_chosen_by_the_client_is_not_adopted(site: Site) -> None:
    for chosen in ("chosenbysomebodyelse", "x" * 100, "short", "", None):
        session = site.session(chosen)
        assert site.do(session, "get", "user") is None
        site.do(session, "set", "user", "ann")
        if site.engine.endswith("file") and len(chosen or "") > 8:
            # The file engine raises ``UpdateError`` here, because it discards the key only later.
            continue
        site.do(session, "save")
        assert session.session_key not in (chosen, None)


def test_delete_removes_the_given_or_the_current_session(site: Site) -> None:
    keys = [site.saved(user="ann"), site.saved(user="ben")]
    site.do(site.session(), "delete")
    site.do(site.session(), "delete", keys[0])
    site.do(site.session(keys[1]), "delete")
    site.do(site.session(), "delete", "neverbefore")
    assert [site.fields(key) for key in keys] == [{}, {}]


def test_clearing_expired_sessions_keeps_live_sessions(site: Site) -> None:
    key = site.saved(user="ann")
    site.do(site.session(), "clear_expired")
    assert site.fields(key) == {"user": "ann"}


@pytest.mark.parametrize("engine_name", ["django.contrib.sessions.backends.db", KVORUM])
@pytest.mark.parametrize("is_async", [False, True])
def test_session_needs_its_secret_key_or_a_save_during_the_rotation(storage, engine_name, is_async):
    site = Site(engine_name, is_async)
    active, idle = site.saved(user="ann"), site.saved(user="ben")
    with override_settings(SECRET_KEY="new"):
        assert site.fields(active) == {}
    with override_settings(SECRET_KEY="new", SECRET_KEY_FALLBACKS=["unused", "secret"]):
        assert site.fields(idle) == {"user": "ben"}
        session = site.session(active)
        site.do(session, "set", "visits", 1)
        site.do(session, "save")
    with override_settings(SECRET_KEY="new"):
        assert (site.fields(active), site.fields(idle)) == ({"user": "ann", "visits": 1}, {})


EXPIRIES: dict[str, tuple[Callable[[datetime], Any], int]] = {
    "none": (lambda now: None, COOKIE_AGE),
    "with the browser": (lambda now: 0, COOKIE_AGE),
    "seconds": (lambda now: 5000, 5000),
    "fewer seconds": (lambda now: 500, 500),
    "timedelta": (lambda now: timedelta(seconds=5000), 5000),
    "datetime": (lambda now: now + timedelta(seconds=5000), 5000),
    "over": (lambda now: -1, 0),
    "long over": (lambda now: now - timedelta(days=1), 0),
}


@pytest.mark.parametrize("name", ["db", "cache", "kvorum"])
@pytest.mark.parametrize(("is_async", "use_tz"), [(False, False), (True, True)])
@pytest.mark.parametrize("expiry", EXPIRIES)
def test_session_expires_at_the_configured_time(
    storage: None, django_clock: Clock, name: str, is_async: bool, use_tz: bool, expiry: str
) -> None:
    engine = KVORUM if name == "kvorum" else f"django.contrib.sessions.backends.{name}"
    site = Site(engine, is_async)
    make, lifetime = EXPIRIES[expiry]
    with override_settings(USE_TZ=use_tz):
        key = site.saved(user="ann")
        session = site.session(key)
        site.do(session, "set_expiry", make(django.utils.timezone.now()))
        site.do(session, "save")
        if lifetime:
            assert abs(site.do(site.session(key), "get_expiry_age") - lifetime) <= 1
            django_clock.later(lifetime - 10)
            assert site.fields(key)["user"] == "ann"
        django_clock.later(20)
        assert site.fields(key) == {}


@pytest.mark.parametrize("engine_name", ["django.contrib.sessions.backends.db", KVORUM])
def test_session_that_expires_during_a_request_is_saved(storage, django_clock, engine_name):
    site = Site(engine_name)
    session = site.session(site.saved(user="ann"))
    django_clock.later(COOKIE_AGE - 10)
    session["visits"] = 1
    django_clock.later(20)
    session.save()
    assert site.fields(session.session_key) == {"user": "ann", "visits": 1}


@pytest.mark.parametrize("engine_name", ["django.contrib.sessions.backends.db", KVORUM])
def test_expired_session_can_be_replaced_without_reading_it(storage, django_clock, engine_name):
    site = Site(engine_name)
    session = site.session(site.saved(user="ann"))
    django_clock.later(2 * COOKIE_AGE)
    session.clear()
    session["visits"] = 1
    session.save()
    assert site.fields(session.session_key) == {"visits": 1}


@pytest.mark.parametrize("seed", range(8))
def test_random_operations_give_the_same_results_as_the_django_database_backend(
    storage: None, seed: int
) -> None:
    """Apply the same random operations to Django's database engine and to kvorum's engine."""
    sites = [Site(f"django.contrib.sessions.backends.{BUILTIN_ENGINES[0]}"), Site(KVORUM)]
    random = Random(seed)
    keys: list[str | None] = [None, None]
    for _ in range(12):
        steps: list[tuple[Any, ...]] = random.choices(
            [
                ("set", "a", random.randrange(5)),
                ("set", "b", [random.randrange(5)]),
                ("pop", "a", None),
                ("get", "b"),
                ("clear",),
                ("flush",),
                ("cycle_key",),
                ("save",),
                ("create",),
                ("setdefault", "c", 1),
                ("set_expiry", 300),
                ("set_expiry", None),
                ("has_key", "a"),
                ("update", {"a": 1, "d": 2}),
            ],
            k=random.randrange(1, 5),
        )
        observations = []
        for number, site in enumerate(sites):
            session = site.session(keys[number])
            results = [site.do(session, *step) for step in steps]
            state = (session.accessed, session.modified, session.is_empty())
            if session.modified and not session.is_empty():
                site.do(session, "save")
            keys[number] = session.session_key
            observations.append((results, state, site.fields(keys[number])))
        assert observations[0] == observations[1], steps


# Complete HTTP requests.


class Browser:
    def __init__(self) -> None:
        self.client = Client(raise_request_exception=False)

    def request(self, view: Callable[[Any], object]) -> Any:
        def answer(request: Any) -> HttpResponse:
            view(request.session)
            return HttpResponse()

        return self.client.get("/", view=answer)

    def fields(self) -> dict[str, Any]:
        loaded: dict[str, Any] = {}
        self.request(lambda session: loaded.update(session.items()))
        return loaded


def test_request_that_finishes_after_a_logout_is_rejected(engine: str) -> None:
    browser = Browser()
    with override_settings(SESSION_ENGINE=engine):
        browser.request(lambda session: session.update({"user": "ann"}))
        key = browser.client.session.session_key

        def visit(session: Any) -> None:
            session["visits"] = 1
            browser.request(lambda session: session.flush())

        assert browser.request(visit).status_code == 400
        assert Site(engine).fields(key) == {}


def test_visitor_keeps_the_same_session_across_requests_that_check_before_creating(
    engine: str,
) -> None:
    def begin(session: Any) -> None:
        if not session.exists(session.session_key):
            session.create()
        keys.append(session.session_key)

    keys: list[str] = []
    browser = Browser()
    with override_settings(SESSION_ENGINE=engine):
        assert [browser.request(begin).status_code for _ in range(3)] == [200, 200, 200]
    assert len(set(keys)) == 1


# Behavior that is specific to the kvorum engine.


def test_concurrent_requests_keep_each_others_changes(kvorum_site: Site) -> None:
    browser = Browser()
    browser.request(lambda session: session.update({"user": "ann", "cart": {"book": 1}}))

    def choose_theme(session: Any) -> None:
        session["theme"] = "dark"
        session["cart"]["pen"] = 1
        browser.request(lambda session: session.update({"visits": 1}))

    browser.request(choose_theme)
    cart = {"book": 1, "pen": 1}
    assert browser.fields() == {"user": "ann", "cart": cart, "theme": "dark", "visits": 1}


def test_sites_sharing_a_cluster_have_independent_session_lifetimes(
    kvorum_site: Site, django_clock: Clock
) -> None:
    keys = {}
    for age in (100, 10_000, 1000):
        with override_settings(SESSION_COOKIE_AGE=age):
            keys[age] = kvorum_site.saved(user="ann")
    for later, alive in ((200, [10_000, 1000]), (1000, [10_000]), (10_000, [])):
        django_clock.later(later)
        loaded = []
        for age, key in keys.items():
            with override_settings(SESSION_COOKIE_AGE=age):
                loaded += [age] if kvorum_site.fields(key) else []
        assert loaded == alive


def test_session_table_is_configurable(kvorum_site: Site) -> None:
    with override_settings(SESSION_KVORUM_TABLE="shop_sessions"):
        key = kvorum_site.saved(user="ann")
        assert kvorum_site.fields(key) == {"user": "ann"}
    assert kvorum_site.fields(key) == {}
    with kvorum.connect() as client:
        assert client.table("shop_sessions").get(key_of(key))


class Serializer:
    """A custom serializer, written as Django's documentation on sessions recommends."""

    def dumps(self, fields: dict[str, Any]) -> bytes:
        return json.dumps(dict(fields), cls=DjangoJSONEncoder).encode("latin-1")

    def loads(self, data: bytes) -> Any:
        return json.loads(data.decode("latin-1"))


def test_custom_serializer_is_used(kvorum_site: Site) -> None:
    before = kvorum_site.saved(name="grüße")
    with override_settings(SESSION_SERIALIZER=f"{__name__}.Serializer"):
        key = kvorum_site.saved(born=date(2026, 1, 1))
        assert kvorum_site.fields(key) == {"born": "2026-01-01"}
        assert kvorum_site.fields(before) == {"name": "grüße"}


def test_undecodable_session_is_logged_and_treated_as_empty(
    kvorum_site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    key = kvorum_site.saved(user="ann")
    with kvorum.connect() as client:
        client.maps("django_sessions", values=kvorum.TEXT)[key_of(key)]["user"] = "{"
    assert kvorum_site.fields(key) == {}
    assert "a session cannot be read" in caplog.text
    session = kvorum_site.session(key)
    session["user"] = "ben"
    session.save()
    assert kvorum_site.fields(session.session_key) == {"user": "ben"}


def test_each_test_cluster_has_separate_sessions(kvorum_site: Site) -> None:
    key = kvorum_site.saved(user="ann")
    with Cluster(1):
        assert kvorum_site.fields(key) == {}
        assert kvorum_site.fields(kvorum_site.saved(user="ben")) == {"user": "ben"}
    assert kvorum_site.fields(key) == {"user": "ann"}


def test_table_contains_no_usable_session_key(kvorum_site: Site) -> None:
    with override_settings(SESSION_KVORUM_TABLE="listed"), kvorum.connect() as client:
        token = kvorum_site.saved(user="ann")
        [key] = map(bytes.decode, client.table("listed").keys())
        assert token not in repr((key, client.maps("listed")[key].read()))
        assert kvorum_site.fields(key) == {}


def test_session_of_another_secret_key_cannot_be_taken_over_by_saving(kvorum_site: Site) -> None:
    key = kvorum_site.saved(user="ann")
    with override_settings(SECRET_KEY="another"):
        with pytest.raises(CreateError):
            kvorum_site.session(key).save(must_create=True)
        session = kvorum_site.session(key)
        session.clear()
        session.save()
        assert session.session_key != key
    assert kvorum_site.fields(key) == {"user": "ann"}


@pytest.mark.parametrize("key", ["x" * 100, "x" * 3000, "ü" * 32], ids=["long", "huge", "umlauts"])
def test_session_with_an_unusual_key_can_be_saved_and_loaded_and_flushed(kvorum_site, key):
    from kvorum.sessions.django import SessionStore

    SessionStore(key).flush()
    SessionStore().delete(key)
    session = SessionStore(key)
    session.save(must_create=True)
    session["name"] = "alice"
    session.save()
    assert SessionStore(session.session_key)["name"] == "alice"
