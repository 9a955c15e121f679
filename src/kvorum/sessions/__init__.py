"""Session storage for web frameworks. Each session is a map in a table that all web servers share.

A request writes only the fields that it has changed. Concurrent requests from one browser therefore
keep each other's changes, unless they change the same field. ``kvorum.sessions.flask`` and
``kvorum.sessions.django`` adapt this module to their frameworks, and decide when a session expires.

Two fields are reserved. ``_saved`` is the time of the last save. ``_saved_first`` is written only
when the session is created. If the user logs out while another request is in progress, the fields
which that request saves afterwards lack ``_saved_first``, so they do not revive the session.

A login gives the session a new key. A browser keeps the cookie of the response that arrives last,
so an overlapping request could undo the login by setting or deleting the cookie. Two things prevent
this:

- For a while, the old key has the marker ``_saved_replaced``. A request that still has this key
  must leave the cookie alone, instead of starting a new session.
- A response may already be on its way, or its request may have had no session. A login therefore
  also puts the new key into a second cookie, the *login cookie*, which other requests never set.
  If the two cookies differ, the login cookie wins as long as its session exists.
"""

import json
import logging
import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kvorum.client.arguments import JSON, Codec
from kvorum.client.own_table import recreating_table
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, NotAllowed
from kvorum.model.table_options import LONGEST_TTL_SECONDS, SIBLINGS_MAX

SAVED: Final = "_saved"
SAVED_FIRST: Final = "_saved_first"
REPLACED: Final = "_saved_replaced"
# How long a replaced key is remembered. If the response to a login is lost, the browser still has
# that key, and cannot start an anonymous session for this long.
REPLACED_SECONDS: Final = 60
LOGIN_COOKIE_SUFFIX: Final = "_login"  # Appended to the name of the session cookie.
KEY_LENGTH_MAX: Final = 250
# The time to live of a session that has already expired when it is saved.
EXPIRED_TTL_SECONDS: Final = 60

# A function that returns when a session expires, given its fields and the time of its last save.
# Both times are Unix times in seconds.
End = Callable[[Mapping[Any, Any], float], float]


class Saved(NamedTuple):
    """The stored state of a session, as a request last read or saved it."""

    stored: dict[str, bytes]  # The encoded fields.
    at: float  # The Unix time of the last save, or 0 if another program wrote the map.
    # Whether the session has the field ``_saved_first``, which older releases did not write.
    is_begun: bool
    key: str = ""


class SessionTable:
    """The table that stores the sessions. Saving a session restarts its lifetime."""

    def __init__(
        self, client: Client, name: str, ttl_seconds: float, values: Codec[Any] = JSON
    ) -> None:
        """Create the table if it does not exist. A session can have up to ``SIBLINGS_MAX`` fields.

        ``ttl_seconds`` becomes the table's default time to live, which applies to maps that other
        programs write. Threads share ``client``, and a forked process opens its own connections.
        """
        self._client = client
        self._name = name
        self._ttl_seconds = ttl_seconds
        self._values = values
        self._maps = client.maps(name, values=Codec(_identity, _identity, values.content_type))
        self._create_table()

    def _create_table(self) -> None:
        client, name = self._client, self._name
        if not client.create_table(name, resolution="map").ttl_seconds:
            table_ttl_seconds = min(math.ceil(self._ttl_seconds), LONGEST_TTL_SECONDS)
            # Without the right to change the table, keep the settings that its creator chose.
            with suppress(NotAllowed):
                client.set_table(name, ttl_seconds=table_ttl_seconds, max_siblings=SIBLINGS_MAX)

    @recreating_table
    def find(self, key: str | None) -> Saved | None:
        """Return a session's stored state, even if it has expired, or None if there is none."""
        if key is None or not is_valid_key(key):
            return None
        stored = self._maps[key].read()
        saved, is_begun = stored.pop(SAVED, b""), stored.pop(SAVED_FIRST, None) is not None
        # A session without ``_saved_first`` consists of fields that were saved after a logout, and
        # is ignored. The exception is a session from an older release, which never wrote that
        # field. It is recognized by a ``_saved`` time in whole seconds.
        if not is_begun and (b"." in saved or not (saved or stored)):
            return None
        return Saved(stored, float(saved or 0), is_begun, key)

    def load(self, key: str | None, end: End) -> tuple[dict[str, Any], Saved] | None:
        """Return a session's decoded fields and its stored state.

        Returns None if the session does not exist, has expired or cannot be decoded.
        """
        saved = self.find(key)
        if saved is None:
            return None
        try:
            fields = {
                _application_name(name): self._values.decode(data)
                for name, data in saved.stored.items()
            }
        except Exception as error:  # A codec may raise any exception.
            # Discard the session, as the frameworks' own backends do. Otherwise every request from
            # this browser would fail.
            logging.getLogger("kvorum.sessions").warning(
                "a session cannot be read, and is treated as empty: %r", error
            )
            return None
        if saved.at and end(fields, saved.at) <= time.time():
            return None
        return fields, saved

    def load_for_cookies(
        self, key: str, login_key: str, end: End
    ) -> tuple[dict[str, Any], Saved] | None:
        """Like ``load``, but prefer the session of the login cookie, and end the other one."""
        if login_key != key and (loaded := self.load(login_key, end)) is not None:
            self.retire(key)
            return loaded
        return self.load(key, end)

    @recreating_table
    def save(
        self, key: str, before: Saved | None, fields: Mapping[Any, Any], end: End, always: bool
    ) -> Saved | None:
        """Write the fields that a request has changed, and restart the session's lifetime.

        ``before`` is the stored state that the request read, or None for a new session. Returns the
        new state, or None if no field has changed. An unchanged session is saved only if ``always``
        is set.
        """
        if not is_valid_key(key):
            raise BadRequest(f"a session key must have 1 to {KEY_LENGTH_MAX} ASCII characters")
        at = float(time.time())  # A test's fake clock may return an integer.
        encoded = {
            _stored_name(name): self._values.encoded(value) for name, value in fields.items()
        }
        known = before.stored if before else {}
        written = {
            name: data for name, data in encoded.items() if self._differs(known.get(name), data)
        }
        removed = known.keys() - encoded.keys()
        is_changed = before is None or bool(written or removed)
        if is_changed or always:
            written[SAVED] = repr(at).encode()
            if before is None or not before.is_begun:
                written[SAVED_FIRST] = written[SAVED]
            seconds_left = end(fields, at) - at
            ttl_seconds = (
                min(seconds_left, LONGEST_TTL_SECONDS) if seconds_left > 0 else EXPIRED_TTL_SECONDS
            )
            # An overlapping request may have chosen a longer lifetime. ``load`` enforces a shorter.
            self._maps[key].change(written, removed, ttl_seconds=ttl_seconds, extend_only=True)
        return Saved(encoded, at, True, key) if is_changed else None

    def _differs(self, known: bytes | None, data: bytes) -> bool:
        """Return whether the value of a field has changed, ignoring differences in encoding."""
        if known is None or known == data:
            return known is None
        return self._values.encoded(self._values.decode(known)) != data

    @recreating_table
    def delete(self, key: str) -> None:
        if is_valid_key(key):
            self._maps[key].clear()

    @recreating_table
    def retire(self, key: str) -> None:
        """End a session, and leave the marker that its browser has been given another key."""
        if is_valid_key(key):
            session, now = self._maps[key], repr(float(time.time())).encode()
            marker = {SAVED: now, REPLACED: now}
            session.change(marker, session.read().keys() - marker, ttl_seconds=REPLACED_SECONDS)

    @recreating_table
    def was_replaced(self, key: str) -> bool:
        """Return whether a key without a session was retired a moment ago."""
        marker = self._maps[key].read().get(REPLACED) if is_valid_key(key) else None
        # An overlapping request may have extended the lifetime of the map, so compare the time.
        return marker is not None and time.time() - float(marker) < REPLACED_SECONDS


def is_valid_key(key: str | None) -> bool:
    """Return whether a session can have this key. A browser can send any text as its cookie."""
    return key is not None and 0 < len(key) <= KEY_LENGTH_MAX and key.isascii()


def _identity(data: bytes) -> bytes:
    return data


def _stored_name(name: object) -> str:
    """Return the name under which a field is stored.

    A name that is not a string is converted as JSON does it, for example 7 to "7". A name that
    could collide with a reserved field gets an additional leading underscore.
    """
    text = name if isinstance(name, str) else str(next(iter(json.loads(json.dumps({name: 0})))))
    return f"_{text}" if _is_reserved(text) else text


def _application_name(name: str) -> str:
    return name[1:] if _is_reserved(name[1:]) else name


def _is_reserved(name: str) -> bool:
    return name[:1] == "_" and name.lstrip("_") in ("saved", "saved_first", "saved_replaced")
