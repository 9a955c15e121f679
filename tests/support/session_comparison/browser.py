"""A browser with a real cookie jar, whose requests to a WSGI application advance step by step."""

import io
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from email.message import Message
from http.cookiejar import CookieJar
from types import SimpleNamespace
from typing import Any, Protocol
from urllib.request import Request

from greenlet import getcurrent, greenlet

from tests.support.session_comparison.sequences import DEVICE_USER, Call, Episode, Step, in_turn

HOST = "shop.example"
COOKIE = "session"


class ViewFailed(Exception):
    """The exception of a view that is meant to raise."""


class Site(Protocol):
    def wsgi(self, environ: dict[str, Any], start_response: Any) -> Any:
        """Serve ``environ["call"]``. The view must end with ``finish_view``."""

    def peek(self, environ: dict[str, Any]) -> dict[str, Any]:
        """Return the user and the fields that a request would find, without saving anything."""

    def end_session(self, browser: "Browser") -> None:
        """End a browser's session without telling the browser."""


def finish_view(call: Call) -> None:
    """Let other requests take their steps before this request's session is saved."""
    getcurrent().parent.switch()
    if call.raises:
        raise ViewFailed


@dataclass
class Outcome:
    statuses: list[int]
    state: dict[str, Any]  # The result of ``Site.peek`` after the episode.
    # The calls from which the final session cookie descends. The last call has set or deleted that
    # cookie, and each call was sent with the cookie of the call before it.
    lineage: tuple[int, ...] = field(compare=False)
    remembered: str | None = field(compare=False)  # The user in Flask-Login's own cookie.


class Browser:
    def __init__(self, site: Site) -> None:
        self.site = site
        self.jar = CookieJar()
        self._form_token = ""  # The CSRF token of the last form that has arrived.
        self._device: Browser | None = None
        self._lineage: tuple[int, ...] = ()

    def cookie(self, name: str = COOKIE) -> str:
        return next((cookie.value for cookie in self.jar if cookie.name == name), "")

    def visit(self, *calls: Call) -> Outcome:
        return self.play(in_turn(*calls))

    def play(self, episode: Episode) -> Outcome:
        if episode.ends_session:
            self.site.end_session(self)
        if any(call.view == "adopt" for call in episode.calls):
            self._device = Browser(self.site)
            self._device.visit(Call("form"), Call("login", DEVICE_USER))
        self._lineage = ()
        requests = [self._request(*numbered) for numbered in enumerate(episode.calls)]
        statuses = [0] * len(requests)
        for index, step in episode.steps:
            status = next(requests[index])
            if step is Step.SAVE:
                statuses[index] = status
        state = self.site.peek(self._environ(Call("read")))
        remembered = self.cookie("remember_token").partition("|")[0] or None
        return Outcome(statuses, state, self._lineage, remembered)

    def _environ(self, call: Call) -> dict[str, Any]:
        request = Request(f"http://{HOST}/")
        self.jar.add_cookie_header(request)
        return {
            "REQUEST_METHOD": "POST" if call.is_post else "GET",
            "PATH_INFO": "/",
            "SERVER_NAME": HOST,
            "SERVER_PORT": "80",
            "HTTP_COOKIE": request.get_header("Cookie", ""),
            "HTTP_X_CSRFTOKEN": self._form_token,
            "wsgi.url_scheme": "http",
            "wsgi.input": io.BytesIO(),
            "wsgi.errors": sys.stderr,
            "call": call,
            "device_token": self._device.cookie() if self._device else "",
        }

    def _request(self, index: int, call: Call) -> Iterator[int]:
        """Yield after each ``Step``. From ``SAVE`` on, the value is the status code."""
        environ, headers, status = self._environ(call), Message(), 0
        lineage = (*self._lineage, index)

        def start_response(line: str, pairs: list[tuple[str, str]]) -> None:
            nonlocal status
            status = int(line[:3])
            for name, value in pairs:
                headers[name] = value

        yield status
        server = greenlet(self.site.wsgi)
        server.switch(environ, start_response)
        yield status
        if not server.dead:  # A request that fails the CSRF check does not reach its view.
            server.switch()
        yield status
        self.jar.extract_cookies(SimpleNamespace(info=lambda: headers), Request(f"http://{HOST}/"))
        if any(line.strip().startswith(f"{COOKIE}=") for line in headers.get_all("Set-Cookie", ())):
            self._lineage = lineage
        self._form_token = headers.get("Form-Token", self._form_token)
        yield status
