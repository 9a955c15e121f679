"""A session backend for Django. To use it, set ``SESSION_ENGINE = "kvorum.sessions.django"``.

The backend finds the cluster as ``kvorum.connect()`` does. Sessions are stored in the table named
by the setting ``SESSION_KVORUM_TABLE``, by default ``django_sessions``.

Keys and cookies behave as with Django's database engine.
"""

import json
from collections.abc import Mapping
from datetime import datetime
from functools import lru_cache
from typing import Any

from django.conf import settings
from django.contrib.sessions import middleware
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.core.signing import JSONSerializer
from django.utils.cache import patch_vary_headers

import kvorum
from kvorum.client.arguments import JSON, Codec
from kvorum.client.sync_client import Client
from kvorum.sessions import LOGIN_COOKIE_SUFFIX, Saved, SessionTable, is_valid_key

# The prefix of values from a serializer other than Django's JSON serializer. JSON never starts with
# this byte.
NON_JSON_PREFIX = b"\0"
LOGIN_FIELDS = ("_auth_user_id",)  # Where ``django.contrib.auth`` stores the user.
# The clients of test clusters, each with its ``made_by``. If the garbage collector had to close
# them, their sockets would cause a ``ResourceWarning`` in a later test.
_test_clients: list[tuple[object, Client]] = []


@lru_cache(maxsize=1)
def _connected(name: str, serializer: type[Any], made_by: object) -> SessionTable:
    """Return the session table. The first call connects to the cluster.

    ``made_by`` is part of the cache key, so that each test cluster gets a new client.
    """
    while _test_clients and _test_clients[0][0] is not made_by:
        _test_clients.pop(0)[1].close()
    client = kvorum.connect()
    if made_by is not None:
        _test_clients.append((made_by, client))
    return SessionTable(client, name, settings.SESSION_COOKIE_AGE, _codec(serializer()))


def _codec(serializer: Any) -> Codec[Any]:
    """Return a codec for ``SESSION_SERIALIZER``. Some serializers accept only dictionaries."""

    def encode(value: Any) -> bytes:
        if type(serializer) is JSONSerializer:
            return bytes(serializer.dumps(value))
        return NON_JSON_PREFIX + bytes(serializer.dumps({"": value}))

    def decode(data: bytes) -> Any:
        return serializer.loads(data[1:])[""] if data[:1] == NON_JSON_PREFIX else json.loads(data)

    return Codec(encode, decode, JSON.content_type)


class SessionStore(SessionBase):
    """The session of one browser."""

    _session_key: str | None
    _before: Saved | None = None  # The stored state when the session was last read or saved.

    @property
    def _table(self) -> SessionTable:
        name = getattr(settings, "SESSION_KVORUM_TABLE", "django_sessions")
        return _connected(name, self.serializer, kvorum.made_by.get(Client))

    def _validate_session_key(self, key: str | None) -> bool:
        """Treat a cookie that cannot be a key as absent, as Django does with a short one."""
        return bool(super()._validate_session_key(key)) and is_valid_key(key)

    def _end(self, fields: Mapping[str, Any], saved_at: float) -> float:
        """Return when a session expires. ``set_expiry`` may have set a time or a duration."""
        expiry = fields.get("_session_expiry")
        if isinstance(expiry, str):
            expiry = datetime.fromisoformat(expiry)
        if isinstance(expiry, datetime):
            return expiry.timestamp()
        return saved_at + float(expiry or self.get_session_cookie_age())

    def load(self) -> dict[str, Any]:
        loaded = self._table.load(self.session_key, self._end)
        if loaded is None:
            # The session does not exist, so discard its key. Reusing a key that the browser may
            # have chosen would allow session fixation.
            self._session_key = None
            return {}
        fields, self._before = loaded
        return fields

    def use_login_key(self, login_key: str) -> None:
        """Continue with the session of the login cookie, if a late response undid that login."""
        key = self.session_key
        if key and self._table.load_undone_login(key, login_key, self._end, LOGIN_FIELDS):
            self._session_key = login_key
            self.modified = True  # This makes the response correct the session cookie.

    def exists(self, session_key: str | None) -> bool:
        return self._table.load(session_key, self._end) is not None

    def create(self) -> None:
        fields = self._get_session(no_load=True)
        self._before = self._table.create(self._get_new_session_key, fields, self._end)
        self._session_key = self._before.key
        self.modified = True

    def save(self, must_create: bool = False) -> None:
        if self.session_key is None:
            return self.create()
        fields = self._get_session(no_load=must_create)
        stored = self._table.find(self.session_key)
        if must_create and stored is not None:
            raise CreateError
        if stored is None and not must_create:
            if self._before is None and self.session_key is not None:
                # The view has replaced the session without reading it. The database engine accepts
                # that for an expired session, because it keeps the row.
                return self.create()
            raise UpdateError
        # If the session was never read, for example because the view only called ``clear()``, all
        # its stored fields are replaced.
        before = stored and (self._before or stored)
        saved = self._table.save(self.session_key, before, fields, self._end, always=True)
        self._before = saved or before

    def delete(self, session_key: str | None = None) -> None:
        if key := session_key or self.session_key:
            self._table.delete(key)

    @classmethod
    def clear_expired(cls) -> None:
        """Do nothing, because kvorum removes expired sessions automatically."""


class SessionMiddleware(middleware.SessionMiddleware):
    """Django's session middleware that also takes over the login cookie of release 0.6.0."""

    def process_request(self, request: Any) -> None:
        super().process_request(request)
        login_key = request.COOKIES.get(settings.SESSION_COOKIE_NAME + LOGIN_COOKIE_SUFFIX)
        if login_key and isinstance(request.session, SessionStore):
            request.session.use_login_key(login_key)

    def process_response(self, request: Any, response: Any) -> Any:
        response = super().process_response(request, response)
        login_name = settings.SESSION_COOKIE_NAME + LOGIN_COOKIE_SUFFIX
        # After a server error, Django does not correct the session cookie.
        if login_name in request.COOKIES and response.status_code < 500:
            response.delete_cookie(
                login_name,
                path=settings.SESSION_COOKIE_PATH,
                domain=settings.SESSION_COOKIE_DOMAIN,
                samesite=settings.SESSION_COOKIE_SAMESITE,
            )
            patch_vary_headers(response, ("Cookie",))
        return response
