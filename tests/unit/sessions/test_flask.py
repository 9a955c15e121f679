"""Sessions in kvorum behave like Flask's built-in cookie sessions.

Each test that uses ``app`` runs against both implementations.
"""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import flask
import pytest
from flask.sessions import SecureCookieSessionInterface, SessionInterface
from flask.testing import FlaskClient
from markupsafe import Markup
from werkzeug.test import TestResponse

import kvorum
from kvorum.sessions.flask import Sessions
from kvorum.testing import Cluster
from tests.unit.sessions.conftest import Clock

CHOSEN = "chosen-by-somebody-else"
WEEK = timedelta(days=7)


def web(interface: SessionInterface) -> flask.Flask:
    app = flask.Flask(__name__)
    app.secret_key = "secret"
    app.permanent_session_lifetime = WEEK
    app.session_interface = interface
    app.add_url_rule("/", "run", lambda: flask.request.environ["browser"].run())
    return app


@pytest.fixture(params=[SecureCookieSessionInterface, Sessions])
def app(request: pytest.FixtureRequest, cluster: Cluster) -> flask.Flask:
    return web(request.param())


@pytest.fixture
def shop(cluster: Cluster) -> flask.Flask:
    """An application with sessions in kvorum."""
    return web(Sessions())


class Browser:
    """A test client that runs a given function as the view of each request."""

    def __init__(self, app: flask.Flask) -> None:
        self.client: FlaskClient = app.test_client()
        self.view: Callable[[], object] = dict
        self.seen: object = None

    def run(self) -> str:
        self.seen = self.view()
        return ""

    def ask(self, view: Callable[[], object] = dict) -> TestResponse:
        before, self.view = self.view, view
        answer = self.client.get("/", environ_overrides={"browser": self})
        self.view = before
        assert answer.status_code == 200
        return answer

    def fields(self) -> dict[str, Any]:
        self.ask(lambda: dict(flask.session))
        assert isinstance(self.seen, dict)
        return self.seen

    @property
    def token(self) -> str:
        cookie = self.client.get_cookie("session")
        return cookie.value if cookie else ""


def write(**fields: Any) -> Callable[[], None]:
    return lambda: flask.session.update(fields)


# Behavior that Flask documents.


def test_fields_are_there_in_the_next_request(app: flask.Flask) -> None:
    fields = {
        "text": "grüße \ud800",
        "number": 1,
        "flag": True,
        "nothing": None,
        "list": [1, {"a": 2}],
        "tuple": (1, (2,)),
        "bytes": b"\0\xff",
        "markup": Markup("<b>"),
        "": float("inf"),
        "uuid": UUID(int=5),
        "moment": datetime(2026, 1, 1, tzinfo=UTC),
        " t": {" t": 1},
        "_saved": "_saved",
        "__saved_first": 1,
        "saved": 2,
    }
    browser = Browser(app)
    browser.ask(write(**fields))
    found = browser.fields()
    assert found == fields
    assert type(found["tuple"]) is tuple
    browser.ask(write(flag=1, number=True))
    assert [repr(browser.fields()[name]) for name in ("flag", "number")] == ["1", "True"]


def test_tests_can_look_into_a_session_and_change_it(app: flask.Flask) -> None:
    browser = Browser(app)
    browser.ask(write(name="alice"))
    with browser.client.session_transaction() as session:
        assert session["name"] == "alice"
        session["visits"] = 1
    assert browser.fields() == {"name": "alice", "visits": 1}


@pytest.mark.parametrize("key", [7, 1.5, True, None])
def test_keys_that_are_no_text_become_one_as_in_json(app: flask.Flask, key: Any) -> None:
    browser = Browser(app)
    browser.ask(lambda: flask.session.update({key: 2}))
    assert browser.fields() == {{None: "null", True: "true"}.get(key, str(key)): 2}


def test_vary_says_whether_the_session_has_mattered(app: flask.Flask) -> None:
    browser = Browser(app)
    assert "Cookie" not in browser.ask().vary
    assert "Cookie" in browser.ask(lambda: flask.session.get("name")).vary
    assert "Cookie" in browser.ask(write(name="alice")).vary
    answer = browser.ask()
    assert "Cookie" not in answer.vary
    assert "Set-Cookie" not in answer.headers


def test_the_cookie_goes_with_the_last_field(app: flask.Flask) -> None:
    for remove in (
        lambda: flask.session.clear(),
        lambda: flask.session.pop("name"),
        lambda: flask.session.__delitem__("name"),
    ):
        browser = Browser(app)
        browser.ask(write(name="alice"))
        answer = browser.ask(remove)
        assert "session=;" in answer.headers["Set-Cookie"]
        assert "Cookie" in answer.vary
        assert browser.token == ""
        assert browser.fields() == {}


def test_what_is_never_written_needs_no_cookie(app: flask.Flask) -> None:
    browser = Browser(app)
    for view in (dict, lambda: flask.session.get("name"), lambda: flask.session.pop("name", None)):
        assert "Set-Cookie" not in browser.ask(view).headers


def test_a_permanent_session_lives_as_long_as_the_application_says(
    app: flask.Flask, clock: Clock
) -> None:
    browser = Browser(app)
    browser.ask(lambda: setattr(flask.session, "permanent", True))
    cookie = browser.client.get_cookie("session")
    assert cookie is not None
    assert cookie.expires is not None
    assert abs(cookie.expires - datetime.now(UTC) - WEEK) < timedelta(minutes=1)
    clock.later(6 * 86_400)
    assert browser.fields() == {"_permanent": True}
    clock.later(6 * 86_400)
    assert browser.fields() == {"_permanent": True}
    clock.later(8 * 86_400)
    assert browser.fields() == {}


def test_a_permanent_session_is_refreshed_by_each_request_only_if_wanted(
    app: flask.Flask, clock: Clock
) -> None:
    browser = Browser(app)
    browser.ask(lambda: setattr(flask.session, "permanent", True))
    answer = browser.ask()
    assert ("Set-Cookie" in answer.headers, "Cookie" in answer.vary) == (True, True)
    app.config["SESSION_REFRESH_EACH_REQUEST"] = False
    answer = browser.ask()
    assert ("Set-Cookie" in answer.headers, "Cookie" in answer.vary) == (False, False)
    clock.later(4 * 86_400)
    assert browser.fields() == {"_permanent": True}
    clock.later(4 * 86_400)
    assert browser.fields() == {}


def test_the_cookie_is_as_the_settings_say(app: flask.Flask) -> None:
    app.config |= {
        "SESSION_COOKIE_NAME": "basket",
        "SESSION_COOKIE_DOMAIN": "localhost",
        "SESSION_COOKIE_PATH": "/",
        "SESSION_COOKIE_HTTPONLY": False,
        "SESSION_COOKIE_SECURE": True,
        "SESSION_COOKIE_SAMESITE": "Strict",
        "SESSION_COOKIE_PARTITIONED": True,
    }
    browser = Browser(app)
    for view in (write(name="alice"), lambda: flask.session.clear()):
        name, *attributes = browser.ask(view).headers["Set-Cookie"].split("; ")
        assert name.startswith("basket=")
        assert {"Domain=localhost", "Path=/", "Secure", "SameSite=Strict", "Partitioned"} <= set(
            attributes
        )
        assert "HttpOnly" not in attributes


# Behavior that is specific to sessions in kvorum.


def test_requests_that_overlap_keep_each_others_changes(shop: flask.Flask) -> None:
    browser = Browser(shop)
    browser.ask(write(name="alice", cart={"book": 1}))

    def choose_theme() -> None:
        flask.session["theme"] = {"name": "dark"}
        # This nested change is detected without setting ``modified``.
        flask.session["cart"]["pen"] = 1
        # A second request starts and finishes while this one is running.
        browser.ask(write(visits=1))

    browser.ask(choose_theme)
    cart = {"book": 1, "pen": 1}
    assert browser.fields() == {
        "name": "alice",
        "visits": 1,
        "theme": {"name": "dark"},
        "cart": cart,
    }


def test_who_logs_out_stays_so_whatever_was_under_way(
    shop: flask.Flask, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.time", lambda: 1_800_000_000)
    browser = Browser(shop)
    browser.ask(write(name="alice"))
    token = browser.token

    def visit() -> None:
        flask.session.update(name="alice!", visits=1)
        browser.ask(lambda: flask.session.clear())

    browser.ask(visit)
    browser.client.set_cookie("session", token)
    assert browser.fields() == {}


def test_a_token_that_somebody_else_has_chosen_is_not_taken(shop: flask.Flask) -> None:
    browser = Browser(shop)
    for chosen in (CHOSEN, 100 * "x", "ü"):
        browser.client.set_cookie("session", chosen)
        browser.ask(write(visits=1))
        assert browser.token not in (chosen, "")


@pytest.mark.parametrize("times", [1, 2])
def test_a_renewed_session_has_another_token(shop: flask.Flask, times: int) -> None:
    browser = Browser(shop)
    browser.ask(write(visits=1))
    before = browser.token

    def log_in() -> None:
        for _ in range(times):
            flask.session.renew()
        flask.session["name"] = "alice"

    browser.ask(log_in)
    assert browser.token != before
    assert browser.fields() == {"visits": 1, "name": "alice"}
    browser.client.set_cookie("session", before)
    assert browser.fields() == {}


def test_a_session_lives_as_long_as_it_is_used(shop: flask.Flask, clock: Clock) -> None:
    browser = Browser(shop)
    browser.ask(write(visits=1))
    for _ in range(3):
        clock.later(1700)
        browser.ask()
    clock.later(1700)
    assert browser.fields() == {"visits": 1}
    clock.later(1801)
    assert browser.fields() == {}


def test_applications_with_one_table_have_lifetimes_of_their_own(
    cluster: Cluster, clock: Clock
) -> None:
    lifetimes = {"short": 60, "long": timedelta(hours=2), "usual": 1800}
    browsers = {
        name: Browser(web(Sessions(ttl_seconds=ttl_seconds)))
        for name, ttl_seconds in lifetimes.items()
    }
    for browser in browsers.values():
        browser.ask(write(visits=1))
    clock.later(90)
    assert [name for name, browser in browsers.items() if browser.fields()] == ["long", "usual"]
    clock.later(5000)
    assert [name for name, browser in browsers.items() if browser.fields()] == ["long"]


def test_a_session_that_is_permanent_no_more_ends_earlier(shop: flask.Flask, clock: Clock) -> None:
    browser = Browser(shop)
    browser.ask(lambda: setattr(flask.session, "permanent", True))
    browser.ask(lambda: setattr(flask.session, "permanent", False))
    clock.later(1801)
    assert browser.fields() == {}


def test_a_lifetime_that_is_none_is_refused(cluster: Cluster) -> None:
    for ttl_seconds in (0, -1, "60"):
        with pytest.raises(kvorum.BadRequest, match="ttl_seconds"):
            Sessions(ttl_seconds=ttl_seconds)


def test_a_session_may_have_thousands_of_fields(shop: flask.Flask) -> None:
    browser = Browser(shop)
    cart = {str(product): 1 for product in range(3000)}
    browser.ask(write(**cart))
    assert browser.fields() == cart
