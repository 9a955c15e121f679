"""Flask sessions get a new token at a login, and only pages that use them need the cluster."""

import flask
import flask_login
import pytest

import kvorum
from kvorum.sessions.flask import Sessions
from kvorum.testing import Cluster

# Flask-Login 0.6.3 calls a function that Python 3.12 deprecates.
pytestmark = pytest.mark.filterwarnings("ignore:datetime.datetime.utcnow")


class User(flask_login.UserMixin):
    def __init__(self, name):
        self.id = name


def clear_and_set():
    flask.session.clear()
    flask.session["name"] = "ann"


LOGINS = {
    "clear": clear_and_set,
    "user_id": lambda: flask.session.update(user_id="ann"),
    "flask_login": lambda: flask_login.login_user(User("ann")),
    "remember": lambda: flask_login.login_user(User("ann"), remember=True),
}
VIEWS = LOGINS | {
    "visit": lambda: flask.session.update(language="en"),
    "account": lambda: flask.session.update(account="ann"),
    "stale": lambda: flask_login.login_user(User("ann"), fresh=False),
    "confirm": flask_login.confirm_login,
    "logout": flask_login.logout_user,
    "end": lambda: flask.session.clear(),
    "renew": lambda: flask.session.renew(),
    "switch": lambda: flask_login.login_user(User("ben")),
    "plain": lambda: None,
}


def make_app(static_folder=None, **options):
    app = flask.Flask(__name__, static_folder=static_folder, static_url_path="/static")
    app.secret_key = "secret"
    app.session_interface = Sessions(**options)
    flask_login.LoginManager(app).user_loader(User)

    @app.get("/<view>")
    def run(view):
        VIEWS[view]()
        return "ok"

    @app.get("/")
    def fields():
        return dict(flask.session)

    return app


@pytest.fixture
def cluster():
    with Cluster(1) as cluster:
        yield cluster


def token(browser):
    return browser.get_cookie("session").value


@pytest.mark.parametrize(
    ("first", "second"),
    [*(("visit", login) for login in LOGINS), ("stale", "confirm"), ("flask_login", "logout")],
)
def test_previous_cookie_never_gains_a_login_and_is_empty_after_the_logout(cluster, first, second):
    app = make_app()
    browser, other = app.test_client(), app.test_client()
    browser.get("/visit")
    browser.get(f"/{first}")
    other.set_cookie("session", token(browser))
    before = other.get("/").json
    browser.get(f"/{second}")
    assert other.get("/").json == ({} if second in ("clear", "logout") else before)
    fields = browser.get("/").json
    assert ("ann" in fields.values()) == (second != "logout")
    assert ("language" in fields) == (second != "clear")
    browser.get("/end")
    assert other.get("/").json == {}


@pytest.mark.parametrize("ending", ["logout", "end", "renew", "switch"])
def test_ending_a_session_ends_all_its_earlier_tokens(cluster, ending):
    browser, tokens = make_app().test_client(), set()
    for view in ("visit", "stale", "confirm"):
        browser.get(f"/{view}")
        tokens.add(token(browser))
    assert len(tokens) == 3
    browser.get(f"/{ending}")
    for each in tokens:
        browser.set_cookie("session", each)
        assert browser.get("/").json == {}


@pytest.mark.parametrize(
    ("options", "configured", "expected"),
    [
        ({}, None, "Lax"),
        ({"default_samesite": None}, None, None),
        ({"default_samesite": "Strict"}, None, "Strict"),
        ({"default_samesite": None}, "Strict", "Strict"),
        ({}, "None", "None"),
    ],
)
def test_samesite_follows_the_setting_and_then_the_default(cluster, options, configured, expected):
    app = make_app(**options)
    app.config["SESSION_COOKIE_SAMESITE"] = configured
    browser = app.test_client()
    browser.get("/visit")
    assert browser.get_cookie("session").same_site == expected


@pytest.mark.parametrize("value", ["loose", "", False])
def test_invalid_default_samesite_is_refused_at_startup(cluster, value):
    with pytest.raises(kvorum.BadRequest, match="default_samesite"):
        Sessions(default_samesite=value)


def test_session_token_changes_only_when_the_login_fields_change(cluster):
    browser = make_app(login_fields=["account"]).test_client()
    tokens = []
    for view in ("visit", "user_id", "account", "account", "visit"):
        browser.get(f"/{view}")
        tokens.append(token(browser))
    assert tokens[0] == tokens[1] != tokens[2] == tokens[3] == tokens[4]


def test_pages_without_a_session_work_during_an_outage(cluster, tmp_path, caplog):
    (tmp_path / "site.css").write_text("body {}")
    browser = make_app(tmp_path).test_client()
    browser.get("/flask_login")
    cluster.kill("a", at_once=True)
    steps = cluster.steps
    with browser.get("/static/site.css") as response:
        assert response.status_code == 200
    assert cluster.steps == steps
    assert browser.get("/plain").status_code == 200
    caplog.clear()
    assert browser.get("/").status_code == 500
    records = [record for record in caplog.records if record.name != "kvorum.client"]
    assert [record.exc_info[0] for record in records] == [kvorum.NoNodeReachable]
    cluster.start("a")
    assert browser.get("/").json["_user_id"] == "ann"


def test_application_starts_while_no_node_is_up(cluster):
    cluster.kill("a", at_once=True)
    browser = make_app().test_client()
    assert browser.get("/plain").status_code == 200
    assert browser.get("/visit").status_code == 500
    cluster.start("a")
    browser.get("/visit")
    assert browser.get("/").json == {"language": "en"}


def test_session_table_of_the_wrong_type_is_refused_at_startup(cluster):
    with pytest.raises(kvorum.BadRequest, match="resolution"):
        Sessions(table="default")


def test_request_that_was_sent_before_a_logout_does_not_restore_a_remembered_user(cluster):
    app = make_app()
    app.add_url_rule("/me/", "me", lambda: str(flask_login.current_user.is_authenticated))
    browser = app.test_client()
    browser.get("/remember")
    cookies = [browser.get_cookie(name) for name in ("session", "remember_token")]
    browser.get("/logout")
    header = "; ".join(f"{cookie.key}={cookie.value}" for cookie in cookies)
    for _ in range(2):
        late = app.test_client(use_cookies=False).get("/me/", headers={"Cookie": header})
        assert "Set-Cookie" not in late.headers


@pytest.mark.parametrize("position", [0, -1])
def test_client_that_keeps_only_one_cookie_stays_logged_in(cluster, position):
    client = make_app().test_client(use_cookies=False)
    cookie = client.get("/user_id").headers.getlist("Set-Cookie")[position].partition(";")[0]
    assert client.get("/", headers={"Cookie": cookie}).json["user_id"] == "ann"
