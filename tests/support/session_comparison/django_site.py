"""A Django site with its real authentication and CSRF protection. The import configures Django."""

import time
from dataclasses import dataclass
from datetime import UTC, datetime
from random import Random
from typing import Any

import django
from django.apps import apps
from django.conf import settings as django_settings
from django.contrib import auth
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.handlers.wsgi import WSGIHandler, WSGIRequest
from django.db import connection
from django.http import HttpResponse
from django.middleware import csrf
from django.urls import path
from django.utils import timezone

from tests.support.session_comparison.browser import COOKIE, HOST, Browser, finish_view
from tests.support.session_comparison.sequences import DEVICE_USER, FIELDS, LIFETIME_SECONDS, USERS

EXTRA_VIEWS = ("guest", "prolong")
NAMES = (*USERS, DEVICE_USER)  # A user's index is the primary key.


@dataclass(frozen=True)
class Settings:
    save_every_request: bool
    expire_at_browser_close: bool
    csrf_in_session: bool


def draw_settings(random: Random) -> Settings:
    return Settings(*(random.random() < share for share in (0.4, 0.3, 0.4)))


class Users:
    """An authentication backend that needs no table."""

    def get_user(self, key: int) -> Any:
        return auth.get_user_model()(pk=key, username=NAMES[key])


def view(request: Any) -> HttpResponse:
    call, session, response = request.environ["call"], request.session, HttpResponse()
    match call.view:
        case "read":
            auth.get_user(request)
        case "form":
            response["Form-Token"] = csrf.get_token(request)
        case "write":
            session[call.name] = call.value
        case "remove":
            session.pop(call.name, None)
        case "login":
            auth.login(request, Users().get_user(NAMES.index(call.name)))
        case "logout":
            auth.logout(request)
        case "clear":
            session.clear()
        case "renew":
            session.cycle_key()
        case "guest":
            request.session = type(session)()
            request.session["is_guest"] = True
        case "prolong":
            session.set_expiry(LIFETIME_SECONDS * 3 + 500)
        case "adopt":
            response.set_cookie(COOKIE, request.environ["device_token"])
        case "forget":
            response.delete_cookie(COOKIE)
    finish_view(call)
    return response


def refuse_form(request: Any, reason: str) -> HttpResponse:
    return HttpResponse(status=403)


django_settings.configure(
    ALLOWED_HOSTS=[HOST],
    AUTHENTICATION_BACKENDS=[f"{__name__}.Users"],
    CSRF_FAILURE_VIEW=refuse_form,
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=[f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")],
    ROOT_URLCONF=(path("", view),),
    SECRET_KEY="secret",
    SESSION_COOKIE_AGE=LIFETIME_SECONDS,
    SESSION_COOKIE_NAME=COOKIE,
)
django.setup()
auth.user_logged_in.disconnect(dispatch_uid="update_last_login")
timezone.now = lambda: datetime.fromtimestamp(time.time(), UTC)
with connection.schema_editor() as editor:
    editor.create_model(apps.get_model("sessions.Session"))


class Site:
    def __init__(self, settings: Settings, uses_kvorum: bool) -> None:
        """Django's settings are global, so only sites with equal ``settings`` can take turns."""
        engine = "kvorum.sessions.django" if uses_kvorum else "django.contrib.sessions.backends.db"
        django_settings.SESSION_ENGINE = engine
        django_settings.SESSION_SAVE_EVERY_REQUEST = settings.save_every_request
        django_settings.SESSION_EXPIRE_AT_BROWSER_CLOSE = settings.expire_at_browser_close
        django_settings.CSRF_USE_SESSIONS = settings.csrf_in_session
        django_settings.MIDDLEWARE = [
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ]
        self.wsgi = WSGIHandler()
        self._sessions = SessionMiddleware(view)
        self._csrf = csrf.CsrfViewMiddleware(view)

    def peek(self, environ: dict[str, Any]) -> dict[str, Any]:
        request = WSGIRequest(environ | {"REQUEST_METHOD": "POST"})
        self._sessions.process_request(request)
        key = request.session.get(auth.SESSION_KEY)
        return {name: request.session.get(name) for name in FIELDS} | {
            "user": None if key is None else NAMES[int(key)],
            "form works": self._csrf.process_view(request, view, (), {}) is None,
            "is prolonged": "_session_expiry" in request.session or None,
        }

    def end_session(self, browser: Browser) -> None:
        self._sessions.SessionStore(browser.cookie()).flush()
