"""Session storage for web frameworks. Each session is a map in a table that all web servers share.

A request writes only the fields that it has changed. Concurrent requests from one browser therefore
keep each other's changes, unless they change the same field. ``kvorum.sessions.flask`` and
``kvorum.sessions.django`` adapt this module to their frameworks, and decide when a session expires.

Three fields are reserved:

- ``_saved`` is the time of the last save.
- ``_saved_first`` is written only when the session is created. If the user logs out while another
  request is in progress, the fields which that request saves afterwards lack ``_saved_first``, so
  they do not revive the session. The value is the session's ``Origin`` as a JSON object. Releases
  up to 0.6.0 write a time instead, and never read the value.
- ``_saved_replaced`` marks a *retired* key, whose session has ended. Unlike an unknown key, a
  retired key can start an empty session. ``kvorum.sessions.flask`` explains why.
"""

import json
import logging
import math
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kvorum.client.arguments import JSON, Codec
from kvorum.client.own_table import recreating_table
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, NotAllowed
from kvorum.model.table_options import LONGEST_TTL_SECONDS, SIBLINGS_MAX
from kvorum.sessions.maps import SessionMaps

SAVED: Final = "_saved"
SAVED_FIRST: Final = "_saved_first"
REPLACED: Final = "_saved_replaced"
# Compatibility with clients of 0.6.0: a login set a second cookie, whose name has this suffix. The
# backends read that *login cookie* once, and delete it.
LOGIN_COOKIE_SUFFIX: Final = "_login"
KEY_LENGTH_MAX: Final = 250
# How many keys a new session tries. A client soon avoids a failed node, so further repeated writes
# mean that the whole cluster is slow, and more attempts would only add to its load.
NEW_KEYS_MAX: Final = 5
# How long an expired session stays stored, so that a request that read it in time can save it.
EXPIRED_TTL_SECONDS: Final = 60

# A function that returns when a session expires, given its fields and the time of its last save.
# Both times are Unix times in seconds.
End = Callable[[Mapping[Any, Any], float], float]


class Origin(NamedTuple):
    """How a session began."""

    # The browser's key before its login. That key's session must end when this session does.
    previous_key: str = ""
    was_retired: bool = False  # Whether an earlier session has ended under the same key.


class Saved(NamedTuple):
    """The stored state of a session, as a request last read or saved it."""

    stored: dict[str, bytes]  # The encoded fields.
    at: float  # The Unix time of the last save, or 0 if another program wrote the map.
    # Whether the session has the field ``_saved_first``, which older releases did not write.
    is_begun: bool
    key: str = ""
    origin: Origin = Origin()
    # The fields that an ended session has left under this key. The next save removes them.
    leftovers: frozenset[str] = frozenset()

    @property
    def has_ended(self) -> bool:
        """Whether the key is retired, and no new session has been saved under it."""
        return self.origin.was_retired and not self.is_begun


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
        self._maps = SessionMaps(client, name, values.content_type)
        self._create_table()

    def _create_table(self) -> None:
        client, name = self._client, self._name
        if not client.create_table(name, resolution="map").ttl_seconds:
            table_ttl_seconds = min(math.ceil(self._ttl_seconds), LONGEST_TTL_SECONDS)
            # Without the right to change the table, keep the settings that its creator chose.
            with suppress(NotAllowed):
                client.set_table(name, ttl_seconds=table_ttl_seconds, max_siblings=SIBLINGS_MAX)

    @recreating_table
    def find(self, key: str | None, surviving: Collection[str] | None = None) -> Saved | None:
        """Return a session's stored state, even if it has expired, or None if there is none.

        With ``surviving``, a retired key has a session, which consists of only these fields.
        """
        if key is None or not is_valid_key(key):
            return None
        stored = self._maps.read(key)
        saved, first = stored.pop(SAVED, b""), stored.pop(SAVED_FIRST, None)
        is_begun, is_retired = first is not None, stored.pop(REPLACED, None) is not None
        if is_retired and not is_begun and surviving is not None:
            kept = {name: stored.pop(name) for name in surviving if name in stored}
            leftovers = frozenset((*stored, REPLACED))
            return Saved(kept, float(saved or 0), False, key, Origin(was_retired=True), leftovers)
        # A session without ``_saved_first`` consists of fields that were saved after a logout, and
        # is ignored. The exception is a session from an older release, which never wrote that
        # field. It is recognized by a ``_saved`` time in whole seconds.
        if not is_begun and (b"." in saved or not (saved or stored)):
            return None
        return Saved(stored, float(saved or 0), is_begun, key, _decode_origin(first))

    def load(
        self, key: str | None, end: End, surviving: Collection[str] | None = None
    ) -> tuple[dict[str, Any], Saved] | None:
        """Return a session's decoded fields and its stored state.

        Returns None if the session does not exist, has expired or cannot be decoded. ``surviving``
        is as in ``find``.
        """
        saved = self.find(key, surviving)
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

    def load_undone_login(
        self, key: str, login_key: str, end: End, login_fields: Collection[str]
    ) -> tuple[dict[str, Any], Saved] | None:
        """Return the session of a login cookie, if a late response has replaced its key."""
        if login_key == key or (login := self.load(login_key, end)) is None:
            return None
        current = self.load(key, end)
        return None if current and any(name in current[0] for name in login_fields) else login

    def create(
        self,
        new_key: Callable[[], str],
        fields: Mapping[Any, Any],
        end: End,
        previous_key: str = "",
    ) -> Saved:
        """Store a new session under a key from ``new_key``.

        After a repeated write, a failed node may hold a duplicate that a logout cannot remove, and
        that would revive the session when the node returns. Such a key is therefore abandoned.
        """
        for _ in range(NEW_KEYS_MAX):
            empty = Saved({}, 0, False, new_key(), Origin(previous_key))
            saved, may_have_duplicate = self._write(empty, fields, end)
            if not may_have_duplicate:
                break
        return saved

    def save(
        self, key: str, before: Saved | None, fields: Mapping[Any, Any], end: End, always: bool
    ) -> Saved | None:
        """Write the fields that a request has changed, and restart the session's lifetime.

        ``before`` is the stored state that the request read, or None for a new session. Returns the
        new state, or None if no field has changed. An unchanged session is saved only if ``always``
        is set.
        """
        known = before._replace(key=key) if before else Saved({}, 0, False, key)
        saved, _ = self._write(known, fields, end, always or before is None)
        return None if before and saved.stored == before.stored else saved

    @recreating_table
    def _write(
        self, before: Saved, fields: Mapping[Any, Any], end: End, always: bool = True
    ) -> tuple[Saved, bool]:
        """Return the new state, and whether the write may have been applied twice."""
        if not is_valid_key(before.key):
            raise BadRequest(f"a session key must have 1 to {KEY_LENGTH_MAX} ASCII characters")
        at = float(time.time())  # A test's fake clock may return an integer.
        encoded = {
            _stored_name(name): self._values.encoded(value) for name, value in fields.items()
        }
        known = before.stored
        written = {
            name: data for name, data in encoded.items() if self._differs(known.get(name), data)
        }
        if not (always or written or known.keys() - encoded.keys()):
            return before, False
        stored = {name: written[name] if name in written else known[name] for name in encoded}
        removed = sorted((known.keys() | before.leftovers) - encoded.keys())
        written[SAVED] = repr(at).encode()
        if not before.is_begun:
            written[SAVED_FIRST] = json.dumps(before.origin._asdict()).encode()
        ttl_seconds = min(max(end(fields, at) - at, 0) + EXPIRED_TTL_SECONDS, LONGEST_TTL_SECONDS)
        # An overlapping request may have chosen a longer lifetime. ``load`` enforces a shorter.
        is_repeated = self._maps.change(before.key, written, removed, ttl_seconds, extend_only=True)
        return Saved(stored, at, True, before.key, before.origin), is_repeated

    def _differs(self, known: bytes | None, data: bytes) -> bool:
        """Return whether the value of a field has changed, ignoring differences in encoding."""
        if known is None or known == data:
            return known is None
        return self._values.encoded(self._values.decode(known)) != data

    @recreating_table
    def delete(self, key: str) -> None:
        if is_valid_key(key):
            self._maps.clear(key)

    @recreating_table
    def retire(self, key: str, erased: Collection[str]) -> None:
        """End a session, and mark its key as retired. Fields that are not ``erased`` expire."""
        now = repr(float(time.time())).encode()
        ttl_seconds = min(self._ttl_seconds, LONGEST_TTL_SECONDS)
        marker, removed = {SAVED: now, REPLACED: now}, (SAVED_FIRST, *erased)
        self._maps.change(key, marker, removed, ttl_seconds, extend_only=False)


def is_valid_key(key: str | None) -> bool:
    """Return whether a session can have this key. A browser can send any text as its cookie."""
    return key is not None and 0 < len(key) <= KEY_LENGTH_MAX and key.isascii()


def _decode_origin(data: bytes | None) -> Origin:
    if data is None or not data.startswith(b"{"):
        return Origin()
    origin = json.loads(data)
    return Origin(origin["previous_key"], origin["was_retired"])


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
