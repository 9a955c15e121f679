"""A session backend for Flask. To use it, set ``app.session_interface = Sessions()``."""

import logging
import secrets
import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial, wraps
from typing import Any, Final

import flask
from flask.json.tag import TaggedJSONSerializer
from flask.sessions import SecureCookieSession, SessionInterface, SessionMixin

import kvorum
from kvorum.client.arguments import JSON, Codec, Lifetime, ttl_microseconds
from kvorum.client.sync_client import Client
from kvorum.errors import TRANSIENT_ERRORS, KvorumError
from kvorum.overrides import override
from kvorum.sessions import LOGIN_COOKIE_SUFFIX, Saved, SessionTable, is_valid_key

_tagged: Final = TaggedJSONSerializer()  # Supports the same types as Flask's own sessions.
VALUES: Final = Codec[Any](
    lambda value: _tagged.dumps(value).encode(),
    lambda data: _tagged.loads(data.decode()),
    JSON.content_type,
)
# A session that is in use but unchanged is saved at least this often, to extend its lifetime.
REFRESH_INTERVAL_MAX_SECONDS: Final = 60
# After a failure to extend a session's lifetime, requests that do not use their session stop trying
# for this long.
REFRESH_PAUSE_SECONDS: Final = 30
# The fields in which Flask-Login and Flask's tutorial store the user.
LOGIN_FIELDS: Final = ("_user_id", "user_id")
FRESH: Final = "_fresh"  # Flask-Login sets this field when a user has entered the password.
# Flask-Login looks for this field after every request, even for a static file. The field never
# outlives the request that sets it, so looking it up does not require reading the session from the
# cluster.
REMEMBER: Final = "_remember"

logger: Final = logging.getLogger("kvorum.sessions")


class Session(SecureCookieSession):
    """The fields of one browser's session, which are read from the cluster on first use."""

    def __init__(
        self,
        fields: Mapping[str, Any] | None = None,
        token: str = "",
        before: Saved | None = None,
        *,
        loader: Callable[[], tuple[dict[str, Any], Saved] | None] | None = None,
    ) -> None:
        """``loader`` reads the session of ``token``. Without a token the session is new."""
        super().__init__(fields)
        self._token = token
        self._loader = loader
        self._load_error: KvorumError | None = None
        self.before = before  # The stored state when the session was read.
        self.replaced = ""  # The token that ``renew`` replaced.
        self.is_renewed = False
        self.sent_token = token  # The token in the request's cookie.
        self.login_token = ""  # The token in the request's login cookie.
        # Whether the request had a session whose cookie has no expiry time. An overlapping request
        # has no reason to set such a cookie again.
        self.has_stable_cookie = False

    @property
    def is_loaded(self) -> bool:
        return self._loader is None

    @property
    def has_failed(self) -> bool:
        """Whether reading the session has failed in this request."""
        return self._load_error is not None

    def load(self) -> None:
        """Read the session if it has not been read yet.

        If reading failed before, raise the same error.
        """
        if self._loader is None:
            return
        if self._load_error is not None:
            raise self._load_error
        try:
            loaded = self._loader()
        except KvorumError as error:
            self._load_error = error
            raise
        if loaded is None:
            # The session does not exist, so discard its token. Reusing a token that the browser may
            # have chosen would allow session fixation.
            self._token = ""
        else:
            dict.update(self, loaded[0])  # This does not mark the session as modified.
            self.before = loaded[1]
            self._token = self.before.key or self._token
            self.has_stable_cookie = not loaded[0].get("_permanent")
        self._loader = None

    @property
    def token(self) -> str:
        """The key of the session; empty if it has not been saved yet."""
        self.load()
        return self._token

    @token.setter
    def token(self, token: str) -> None:
        self.load()
        self._token = token

    def renew(self) -> None:
        """Give the session a new token and invalidate the old one, to prevent session fixation."""
        self.replaced = self.replaced or self.token
        self.token, self.before = "", None
        self.modified = self.is_renewed = True

    @override
    def clear(self) -> None:
        """Remove all fields and renew the token, because logins commonly start with this call."""
        self.renew()
        super().clear()

    @override
    def __contains__(self, name: object) -> bool:
        if name != REMEMBER:
            self.load()
        return super().__contains__(name)


def _loading_first(name: str) -> Callable[..., Any]:
    method = getattr(SecureCookieSession, name)

    @wraps(method)
    def call(session: Session, *arguments: Any, **named: Any) -> Any:
        session.load()
        return method(session, *arguments, **named)

    return call


# Wrap each dict method so that it loads the session first. The class must remain a subclass of
# dict, because existing programs rely on that.
for _name in (
    *("__getitem__", "__setitem__", "__delitem__", "__iter__", "__reversed__", "__len__"),
    *("__eq__", "__ne__", "__or__", "__ror__", "__ior__", "__repr__", "__reduce_ex__"),
    *("copy", "get", "items", "keys", "values", "pop", "popitem", "setdefault", "update"),
):
    setattr(Session, _name, _loading_first(_name))


class Sessions(SessionInterface):
    """Stores sessions in a table with the resolution ``map``, and their tokens in cookies."""

    def __init__(
        self,
        client: Client | None = None,
        *,
        table: str = "sessions",
        ttl_seconds: Lifetime = 1800,
        login_fields: Iterable[str] = LOGIN_FIELDS,
    ) -> None:
        """Open the session table ``table``, and create it if necessary.

        Without a ``client``, this connects as ``kvorum.connect()`` does. If the cluster is
        unavailable, the first request that needs a session connects instead.

        A session expires ``ttl_seconds`` after the last request that used it, or up to a minute
        earlier. A permanent session uses the application's ``permanent_session_lifetime`` instead.
        A session gets a new token whenever one of its ``login_fields`` changes.
        """
        self._ttl_seconds = ttl_microseconds(ttl_seconds) / 1_000_000
        self._login_fields = (login_fields,) if isinstance(login_fields, str) else (*login_fields,)
        self._client = client
        self._table_name = table
        self._opened: SessionTable | None = None
        self._refresh_paused_until = 0.0
        try:
            self._open_table()
        except TRANSIENT_ERRORS as error:
            logger.warning("cannot open the session table yet, will retry on first use: %s", error)

    def _open_table(self) -> SessionTable:
        if self._opened is None:
            if self._client is None:
                client = kvorum.connect()
                # There is no lock here, because a fork could inherit it in the locked state. If
                # another thread has connected in the meantime, use its client.
                self._client = self._client or client
                if self._client is not client:
                    client.close()
            self._opened = SessionTable(self._client, self._table_name, self._ttl_seconds, VALUES)
        return self._opened

    def _end(self, app: flask.Flask, fields: Mapping[str, Any], saved_at: float) -> float:
        if fields.get("_permanent"):
            return saved_at + app.permanent_session_lifetime.total_seconds()
        return saved_at + self._ttl_seconds

    @override
    def open_session(self, app: flask.Flask, request: flask.Request) -> Session:
        token = request.cookies.get(self.get_cookie_name(app), "")
        login_token = request.cookies.get(self.get_cookie_name(app) + LOGIN_COOKIE_SUFFIX, "")
        session = Session()
        if is_valid_key(token):
            end = partial(self._end, app)
            session = Session(
                token=token,
                loader=lambda: self._open_table().load_for_cookies(token, login_token, end),
            )
        session.login_token = login_token
        return session

    @override
    def save_session(
        self, app: flask.Flask, session: SessionMixin, response: flask.Response
    ) -> None:
        assert isinstance(session, Session)
        if session.accessed:
            response.vary.add("Cookie")
        if session.has_failed:
            # Reading the session failed. The view has already received that error, and cannot have
            # changed the session.
            return
        if session.is_loaded or session.modified:
            self._store(app, session, response)
        elif not _is_static_file() and time.monotonic() >= self._refresh_paused_until:
            # The request did not use the session, so a failure to extend the session's lifetime
            # must not fail the request.
            try:
                self._store(app, session, response)
            except TRANSIENT_ERRORS as error:
                self._refresh_paused_until = time.monotonic() + REFRESH_PAUSE_SECONDS
                logger.warning("cannot extend the lifetime of a session: %s", error)

    def _store(self, app: flask.Flask, session: Session, response: flask.Response) -> None:
        """Save or delete the session, and set its cookie."""
        session.load()
        if self._has_login_changed(session):
            session.renew()
        if not session and not session.modified:
            return
        # Flask-Login restores a user from its own cookie, which an overlapping logout deletes too.
        is_login_or_logout = session.is_renewed and session.get(FRESH) is not False
        if session.before is None and not is_login_or_logout and session.sent_token:
            if not session.replaced and self._open_table().was_replaced(session.sent_token):
                return  # The browser has a newer token by now, or is about to get it.
        elif session.login_token and not session.sent_token:
            # The application has deleted the cookie, so the login cookie must not bring it back.
            self._open_table().delete(session.login_token)
        name = self.get_cookie_name(app)
        attributes: dict[str, Any] = {
            "path": self.get_cookie_path(app),
            "domain": self.get_cookie_domain(app),
            "secure": self.get_cookie_secure(app),
            "httponly": self.get_cookie_httponly(app),
            "samesite": self.get_cookie_samesite(app) or "Lax",
            "partitioned": self.get_cookie_partitioned(app),
        }
        if not session:
            if session.token:
                self._open_table().delete(session.token)
            if session.login_token:
                response.delete_cookie(name + LOGIN_COOKIE_SUFFIX, **attributes)
            response.delete_cookie(name, **attributes)
            response.vary.add("Cookie")
        elif self._save(app, session):
            attributes["expires"] = self.get_expiration_time(app, session)
            if session.is_renewed and (session.login_token or not session.has_stable_cookie):
                # Clients without a cookie jar keep only the first or only the last Set-Cookie
                # header, so the session cookie must be both.
                response.set_cookie(name, session.token, **attributes)
                response.set_cookie(name + LOGIN_COOKIE_SUFFIX, session.token, **attributes)
            response.set_cookie(name, session.token, **attributes)
            response.vary.add("Cookie")
        if session.replaced:
            self._open_table().retire(session.replaced)

    def _has_login_changed(self, session: Session) -> bool:
        """Return whether a user has logged in or out, or has entered the password again."""
        stored = session.before.stored if session.before else {}

        def earlier(name: str) -> Any:
            return VALUES.decode(stored[name]) if name in stored else None

        if session.get(FRESH) and not earlier(FRESH):
            return True
        return any(session.get(name) != earlier(name) for name in self._login_fields)

    def _save(self, app: flask.Flask, session: Session) -> bool:
        """Write the changed fields, and return whether the response must set the cookie."""
        before, end = session.before, partial(self._end, app)
        is_due = False
        if before is not None and self._is_prolonged_by_use(app, session):
            lifetime = end(session, 0)
            is_due = time.time() - before.at >= min(lifetime / 10, REFRESH_INTERVAL_MAX_SECONDS)
        session.token = session.token or secrets.token_urlsafe()
        always = session.modified or is_due
        table = self._open_table()
        is_changed = table.save(session.token, before, session, end, always) is not None
        if session.token != session.sent_token:
            return True
        # The browser has this token. Sending it again could replace the token of an overlapping
        # login, so do that only to change the cookie's expiry time.
        if session.has_stable_cookie:
            return session.permanent and table.find(session.token) is not None
        return is_changed or self.should_set_cookie(app, session)

    def _is_prolonged_by_use(self, app: flask.Flask, session: Session) -> bool:
        return not session.permanent or bool(app.config["SESSION_REFRESH_EACH_REQUEST"])


def _is_static_file() -> bool:
    """Return whether the request is for a static file of the application or of a blueprint."""
    endpoint = flask.request.endpoint if flask.has_request_context() else None
    return endpoint is not None and endpoint.rpartition(".")[2] == "static"
