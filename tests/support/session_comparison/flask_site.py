"""A Flask application with the common ways to log in, and a CSRF token as Flask-WTF keeps it."""

import secrets
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from random import Random
from typing import Any

import flask
import flask.sessions
import flask_login
from flask import request, session

from kvorum.sessions.flask import Sessions
from tests.support.session_comparison.browser import COOKIE, Browser, finish_view
from tests.support.session_comparison.sequences import FIELDS, LIFETIME_SECONDS, Call

# For each way to log in, the field that holds the user. kvorum does not know the field "name".
USER_FIELDS = {
    "assign": "user_id",
    "clear": "user_id",
    "clear, unknown field": "name",
    "Flask-Login": "_user_id",
    "Flask-Login, remember": "_user_id",
}
EXTRA_VIEWS = ("stale",)


@dataclass(frozen=True)
class Settings:
    login: str
    permanent: str  # When a session becomes permanent.
    refresh_each_request: bool
    csrf: bool


def draw_settings(random: Random) -> Settings:
    return Settings(
        login=random.choice(list(USER_FIELDS)),
        permanent=random.choice(("never", "never", "at login", "always")),
        refresh_each_request=random.random() < 0.7,
        csrf=random.random() < 0.7,
    )


class ClockDatetime(datetime):
    """Makes the expiry times of cookies follow ``time.time``, which the comparison replaces."""

    @classmethod
    def now(cls, tz: Any = None) -> datetime:
        return datetime.fromtimestamp(time.time(), tz)

    @classmethod
    def utcnow(cls) -> datetime:
        return cls.now(UTC)


flask.sessions.datetime = flask_login.login_manager.datetime = ClockDatetime


class User(flask_login.UserMixin):
    def __init__(self, name: str) -> None:
        self.id = name


class Site:
    def __init__(self, settings: Settings, uses_kvorum: bool) -> None:
        self._settings = settings
        self._uses_kvorum = uses_kvorum
        self._uses_flask_login = settings.login.startswith("Flask-Login")
        self._user_field = USER_FIELDS[settings.login]
        self.wsgi = app = flask.Flask(__name__, static_folder=None)
        app.secret_key = "secret"
        app.permanent_session_lifetime = LIFETIME_SECONDS
        app.config["SESSION_REFRESH_EACH_REQUEST"] = settings.refresh_each_request
        app.add_url_rule("/", "view", self._view, methods=["GET", "POST"])
        if self._uses_flask_login:
            flask_login.LoginManager(app).user_loader(User)
        if uses_kvorum:
            app.session_interface = Sessions(ttl_seconds=LIFETIME_SECONDS)

    def peek(self, environ: dict[str, Any]) -> dict[str, Any]:
        with self.wsgi.request_context(environ):
            state = {name: session.get(name) for name in FIELDS}
            return state | {"user": self._user(), "form works": self._is_form_valid()}

    def end_session(self, browser: Browser) -> None:
        if self._uses_kvorum:
            other = Browser(self)
            for cookie in browser.jar:
                other.jar.set_cookie(cookie)
            other.visit(Call("clear"))
        else:  # Flask cannot end a session. An invalid signature has that effect.
            for cookie in browser.jar:
                if cookie.name == COOKIE:
                    cookie.value = "invalid"

    def _user(self) -> str | None:
        if self._uses_flask_login:
            return flask_login.current_user.get_id()
        return session.get(self._user_field)

    def _is_form_valid(self) -> bool:
        sent = request.environ["HTTP_X_CSRFTOKEN"]
        return not self._settings.csrf or session.get("csrf_token") == sent

    def _view(self) -> flask.Response:
        call, response = request.environ["call"], flask.Response()
        if call.is_post and not self._is_form_valid():
            return flask.Response(status=400)
        match call.view:
            case "read":
                self._user()
            case "form" if self._settings.csrf:
                token = session.setdefault("csrf_token", secrets.token_hex())
                response.headers["Form-Token"] = token
            case "write":
                session[call.name] = call.value
            case "remove":
                session.pop(call.name, None)
            case "login":
                self._log_in(call.name)
            case "logout":
                self._log_out()
            case "clear":
                session.clear()
            case "renew" if session:
                session.modified = True
                if self._uses_kvorum:
                    session.renew()
            case "stale" if session.get("_fresh"):  # As when the user's IP address changes.
                session["_fresh"] = False
            case "adopt":
                response.set_cookie(COOKIE, request.environ["device_token"])
            case "forget":
                response.delete_cookie(COOKIE)
        if self._settings.permanent == "always":
            session.permanent = True
        finish_view(call)
        return response

    def _log_in(self, name: str) -> None:
        if self._settings.login.startswith("clear"):
            session.clear()
        if self._uses_flask_login:
            flask_login.login_user(User(name), remember="remember" in self._settings.login)
        else:
            session[self._user_field] = name
        if self._settings.permanent == "at login":
            session.permanent = True

    def _log_out(self) -> None:
        if self._uses_flask_login:
            flask_login.logout_user()
        elif self._settings.login == "assign":
            session.pop(self._user_field, None)
        else:
            session.clear()
