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

FORGED_TOKEN = "chosen-by-somebody-else"
WEEK = timedelta(days=7)


def make_app(interface: SessionInterface) -> flask.Flask:
    app = flask.Flask(__name__)
    app.secret_key = "secret"
    app.permanent_session_lifetime = WEEK
    app.session_interface = interface
    app.add_url_rule("/", "run", lambda: flask.request.environ["browser"].run())
    return app


@pytest.fixture(params=[SecureCookieSessionInterface, Sessions])
def app(request: pytest.FixtureRequest, cluster: Cluster) -> flask.Flask:
    return make_app(request.param())


@pytest.fixture
def shop(cluster: Cluster) -> flask.Flask:
    """An application with sessions in kvorum."""
    return make_app(Sessions())


class Browser:
    """A test client that runs a given function as the view of each request."""

    def __init__(self, app: flask.Flask) -> None:
        self.client: FlaskClient = app.test_client()
        self.view: Callable[[], object] = dict
        self.view_result: object = None

    def run(self) -> str:
        self.view_result = self.view()
        return ""

    def request(self, view: Callable[[], object] = dict) -> TestResponse:
        before, self.view = self.view, view
        response = self.client.get("/", environ_overrides={"browser": self})
        self.view = before
        assert response.status_code == 200
        return response

    def fields(self) -> dict[str, Any]:
        self.request(lambda: dict(flask.session))
        assert isinstance(self.view_result, dict)
        return self.view_result

    @property
    def token(self) -> str:
        cookie = self.client.get_cookie("session")
        return cookie.value if cookie else ""


def write(**fields: Any) -> Callable[[], None]:
    return lambda: flask.session.update(fields)


# Behavior that Flask documents.


def test_fields_persist_to_the_next_request(app: flask.Flask) -> None:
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
        "_saved_by": {"removed_at": 1},
        "saved": 2,
    }
    browser = Browser(app)
    browser.request(write(**fields))
    loaded = browser.fields()
    assert loaded == fields
    assert type(loaded["tuple"]) is tuple
    browser.request(write(flag=1, number=True))
    assert [repr(browser.fields()[name]) for name in ("flag", "number")] == ["1", "True"]


def test_flask_test_client_can_read_and_change_the_session(app: flask.Flask) -> None:
    browser = Browser(app)
    browser.request(write(name="alice"))
    with browser.client.session_transaction() as session:
        assert session["name"] == "alice"
        session["visits"] = 1
    assert browser.fields() == {"name": "alice", "visits": 1}


@pytest.mark.parametrize("key", [7, 1.5, True, None])
def test_non_string_keys_become_strings_as_in_json(app: flask.Flask, key: Any) -> None:
    browser = Browser(app)
    browser.request(lambda: flask.session.update({key: 2}))
    assert browser.fields() == {{None: "null", True: "true"}.get(key, str(key)): 2}


def test_response_varies_by_cookie_only_if_the_session_was_accessed(app: flask.Flask) -> None:
    browser = Browser(app)
    assert "Cookie" not in browser.request().vary
    assert "Cookie" in browser.request(lambda: flask.session.get("name")).vary
    assert "Cookie" in browser.request(write(name="alice")).vary
    response = browser.request()
    assert "Cookie" not in response.vary
    assert "Set-Cookie" not in response.headers


def test_cookie_is_deleted_when_the_last_session_field_is_removed(app: flask.Flask) -> None:
    for remove in (
        lambda: flask.session.clear(),
        lambda: flask.session.pop("name"),
        lambda: flask.session.__delitem__("name"),
    ):
        browser = Browser(app)
        browser.request(write(name="alice"))
        response = browser.request(remove)
        assert "session=;" in response.headers["Set-Cookie"]
        assert "Cookie" in response.vary
        assert browser.token == ""
        assert browser.fields() == {}


def test_unmodified_empty_session_sets_no_cookie(app: flask.Flask) -> None:
    browser = Browser(app)
    for view in (dict, lambda: flask.session.get("name"), lambda: flask.session.pop("name", None)):
        assert "Set-Cookie" not in browser.request(view).headers


def test_permanent_session_expires_after_the_configured_lifetime(
    app: flask.Flask, clock: Clock
) -> None:
    browser = Browser(app)
    browser.request(lambda: setattr(flask.session, "permanent", True))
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


def test_permanent_session_is_refreshed_according_to_the_flask_setting(
    app: flask.Flask, clock: Clock
) -> None:
    browser = Browser(app)
    browser.request(lambda: setattr(flask.session, "permanent", True))
    response = browser.request()
    assert ("Set-Cookie" in response.headers, "Cookie" in response.vary) == (True, True)
    app.config["SESSION_REFRESH_EACH_REQUEST"] = False
    response = browser.request()
    assert ("Set-Cookie" in response.headers, "Cookie" in response.vary) == (False, False)
    clock.later(4 * 86_400)
    assert browser.fields() == {"_permanent": True}
    clock.later(4 * 86_400)
    assert browser.fields() == {}


def test_cookie_attributes_follow_the_configuration(app: flask.Flask) -> None:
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
        name, *attributes = browser.request(view).headers["Set-Cookie"].split("; ")
        assert name.startswith("basket=")
        assert {"Domain=localhost", "Path=/", "Secure", "SameSite=Strict", "Partitioned"} <= set(
            attributes
        )
        assert "HttpOnly" not in attributes


def test_session_is_invalid_in_an_application_with_another_secret_key(app: flask.Flask) -> None:
    payroll = make_app(app.session_interface)
    payroll.secret_key = b"another secret"
    browser, visitor = Browser(app), Browser(payroll)
    browser.request(write(user_id=1))
    visitor.client.set_cookie("session", browser.token)
    assert visitor.fields() == {}
    visitor.request(write(visits=1))
    assert (browser.fields(), visitor.fields()) == ({"user_id": 1}, {"visits": 1})
    browser.client.set_cookie("session", visitor.token)
    assert browser.fields() == {}


def test_only_sessions_saved_during_a_rotation_outlast_the_old_secret_key(app: flask.Flask) -> None:
    active, idle = Browser(app), Browser(app)
    for browser in (active, idle):
        browser.request(write(user_id=1))
    app.config |= {"SECRET_KEY": "new", "SECRET_KEY_FALLBACKS": ["unused", "secret"]}
    assert idle.fields() == {"user_id": 1}
    active.request(write(visits=1))
    app.config["SECRET_KEY_FALLBACKS"] = None
    assert (active.fields(), idle.fields()) == ({"user_id": 1, "visits": 1}, {})


def test_application_without_a_secret_key_cannot_change_the_session(app: flask.Flask) -> None:
    app.secret_key, app.testing = None, True
    assert Browser(app).fields() == {}
    with pytest.raises(RuntimeError, match="secret key"):
        Browser(app).request(write(visits=1))


# Behavior that is specific to sessions in kvorum.


def test_concurrent_requests_keep_each_others_changes(shop: flask.Flask) -> None:
    browser = Browser(shop)
    browser.request(write(name="alice", cart={"book": 1}))

    def choose_theme() -> None:
        flask.session["theme"] = {"name": "dark"}
        # This nested change is detected without setting ``modified``.
        flask.session["cart"]["pen"] = 1
        # A second request starts and finishes while this one is running.
        browser.request(write(visits=1))

    browser.request(choose_theme)
    cart = {"book": 1, "pen": 1}
    assert browser.fields() == {
        "name": "alice",
        "visits": 1,
        "theme": {"name": "dark"},
        "cart": cart,
    }


def test_concurrent_request_does_not_undo_a_logout(
    shop: flask.Flask, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.time", lambda: 1_800_000_000)
    browser = Browser(shop)
    browser.request(write(name="alice"))
    token = browser.token

    def visit() -> None:
        flask.session.update(name="alice!", visits=1)
        browser.request(lambda: flask.session.clear())

    browser.request(visit)
    browser.client.set_cookie("session", token)
    assert browser.fields() == {}


def test_view_can_hand_over_another_session_in_place_of_a_permanent_one(shop: flask.Flask) -> None:
    browser, device = Browser(shop), Browser(shop)
    browser.request(write(user_id="ann", _permanent=True))
    device.request(write(user_id="ben"))

    def hand_over(response: flask.Response) -> flask.Response:
        response.set_cookie("session", device.token)
        return response

    browser.request(lambda: flask.after_this_request(hand_over))
    assert browser.fields() == device.fields() == {"user_id": "ben"}


def test_token_chosen_by_the_client_is_not_adopted(shop: flask.Flask) -> None:
    browser = Browser(shop)
    for chosen in (FORGED_TOKEN, 100 * "x", "ü"):
        browser.client.set_cookie("session", chosen)
        browser.request(write(visits=1))
        assert browser.token not in (chosen, "")


@pytest.mark.parametrize("times", [1, 2])
def test_renew_changes_the_token_and_invalidates_the_old_one(shop: flask.Flask, times: int) -> None:
    browser = Browser(shop)
    browser.request(write(visits=1))
    before = browser.token

    def log_in() -> None:
        for _ in range(times):
            flask.session.renew()
        flask.session["name"] = "alice"

    browser.request(log_in)
    assert browser.token != before
    assert browser.fields() == {"visits": 1, "name": "alice"}
    browser.client.set_cookie("session", before)
    assert browser.fields() == {}


def test_each_request_extends_the_session_lifetime(shop: flask.Flask, clock: Clock) -> None:
    browser = Browser(shop)
    browser.request(write(visits=1))
    for _ in range(3):
        clock.later(1700)
        browser.request()
    clock.later(1700)
    assert browser.fields() == {"visits": 1}
    clock.later(1801)
    assert browser.fields() == {}


def test_applications_sharing_a_table_have_independent_session_lifetimes(
    cluster: Cluster, clock: Clock
) -> None:
    lifetimes = {"short": 60, "long": timedelta(hours=2), "usual": 1800}
    browsers = {
        name: Browser(make_app(Sessions(ttl_seconds=ttl_seconds)))
        for name, ttl_seconds in lifetimes.items()
    }
    for browser in browsers.values():
        browser.request(write(visits=1))
    clock.later(90)
    assert [name for name, browser in browsers.items() if browser.fields()] == ["long", "usual"]
    clock.later(5000)
    assert [name for name, browser in browsers.items() if browser.fields()] == ["long"]


def test_session_made_non_permanent_gets_the_shorter_lifetime(
    shop: flask.Flask, clock: Clock
) -> None:
    browser = Browser(shop)
    browser.request(lambda: setattr(flask.session, "permanent", True))
    browser.request(lambda: setattr(flask.session, "permanent", False))
    clock.later(1801)
    assert browser.fields() == {}


def test_invalid_session_ttl_is_rejected(cluster: Cluster) -> None:
    for ttl_seconds in (0, -1, "60"):
        with pytest.raises(kvorum.BadRequest, match="ttl_seconds"):
            Sessions(ttl_seconds=ttl_seconds)


def test_session_can_have_thousands_of_fields(shop: flask.Flask) -> None:
    browser = Browser(shop)
    cart = {str(product): 1 for product in range(3000)}
    browser.request(write(**cart))
    assert browser.fields() == cart


def test_table_contains_no_usable_token(cluster: Cluster) -> None:
    browser, tokens = Browser(make_app(Sessions(table="listed"))), set()
    for view in (write(visits=1), write(user_id=1), write(user_id=2)):
        browser.request(view)
        tokens.add(browser.token)
    with kvorum.connect() as client:
        keys = list(map(bytes.decode, client.table("listed").keys()))
        listing = repr({key: client.maps("listed")[key].read() for key in keys})
    assert len(keys) == len(tokens) == 3
    assert not any(token in listing for token in tokens)
    for key in keys:
        browser.client.set_cookie("session", key)
        assert browser.fields() == {}


def test_logout_during_a_rotation_ends_the_session_for_both_secret_keys(shop: flask.Flask) -> None:
    browser = Browser(shop)
    browser.request(write(user_id=1))
    token = browser.token
    shop.config |= {"SECRET_KEY": "new", "SECRET_KEY_FALLBACKS": ["secret"]}
    browser.request(lambda: flask.session.clear())
    for secret in ("new", "secret"):
        shop.secret_key = secret
        browser.client.set_cookie("session", token)
        assert browser.fields() == {}
