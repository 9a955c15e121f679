"""Sessions of web frameworks: a map for each browser, in a table that all web servers share.

A request writes only the fields that it has changed. So requests of one browser that overlap keep
each other's changes, unless both change one field. ``kvorum.sessions.flask`` and
``kvorum.sessions.django`` fit this to their frameworks, which decide when a session ends.

Two fields are not the program's. ``_saved`` is the time of the last save. ``_saved_first`` is
written when a session begins, and never again: if somebody has logged out while another request
was under way, what that one writes at its end lacks this field, and is no session.
"""

import json
import logging
import math
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

from kvorum.client.arguments import JSON, Codec
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, NotAllowed
from kvorum.model.tables import LONGEST_TTL_SECONDS, SIBLINGS_MAX

SAVED: Final = "_saved"
SAVED_FIRST: Final = "_saved_first"
KEY_LENGTH_MAX: Final = 250
KEPT_AFTER_END: Final = 60  # seconds for which the table keeps a session that is saved as ended

# When a session ends, by its fields and the time when it was saved last, in seconds since 1970.
End = Callable[[Mapping[Any, Any], float], float]


class Saved(NamedTuple):
    """A session as a request has found or saved it last."""

    stored: dict[str, bytes]  # the encoded fields
    at: float  # when it was saved; 0: by another program
    is_begun: bool  # has ``_saved_first``, which older releases did not write


class SessionTable:
    """All sessions. Each has a lifetime of its own, from its last save on."""

    def __init__(
        self, client: Client, name: str, ttl_seconds: float, values: Codec[Any] = JSON
    ) -> None:
        """Create the table if there is none, for sessions of up to ``SIBLINGS_MAX`` fields.

        ``ttl_seconds`` is for what other programs write there. Threads share ``client``, and a
        process has connections of its own after a fork.
        """
        if not client.create_table(name, resolution="map").ttl_seconds:
            most = min(math.ceil(ttl_seconds), LONGEST_TTL_SECONDS)
            with suppress(NotAllowed):  # Who has made the table may have wanted it so.
                client.set_table(name, ttl_seconds=most, max_siblings=SIBLINGS_MAX)
        self._values = values
        self._maps = client.maps(name, values=Codec(_same, _same, values.content_type))

    def find(self, key: str | None) -> Saved | None:
        """Return what is stored of a session, even if its time is over; None: there is none."""
        if key is None or not is_valid_key(key):
            return None
        stored = self._maps[key].read()
        saved, is_begun = stored.pop(SAVED, b""), stored.pop(SAVED_FIRST, None) is not None
        # Releases that do not know ``_saved_first`` write whole seconds.
        if not is_begun and (b"." in saved or not (saved or stored)):
            return None
        return Saved(stored, float(saved or 0), is_begun)

    def load(self, key: str | None, end: End) -> tuple[dict[str, Any], Saved] | None:
        """Return the fields of a session, and how they are stored; None: it is over."""
        saved = self.find(key)
        if saved is None:
            return None
        try:
            fields = {
                _program_name(name): self._values.decode(data)
                for name, data in saved.stored.items()
            }
        except Exception as error:  # A codec may raise what it likes.
            # As in the frameworks' own sessions: else each request of the browser would fail.
            logging.getLogger("kvorum.sessions").warning("a session cannot be read: %r", error)
            return None
        if saved.at and end(fields, saved.at) <= time.time():
            return None
        return fields, saved

    def save(
        self, key: str, before: Saved | None, fields: Mapping[Any, Any], end: End, always: bool
    ) -> Saved | None:
        """Write what a request has changed, and let the lifetime begin anew.

        ``before`` is None for a new session. Return None if nothing has changed; it is saved then
        only with ``always``.
        """
        if not is_valid_key(key):
            raise BadRequest(f"a session key must have 1 to {KEY_LENGTH_MAX} ASCII characters")
        at = float(time.time())  # in tests perhaps whole seconds
        now = {_stored_name(name): self._values.encoded(value) for name, value in fields.items()}
        known = before.stored if before else {}
        written = {name: data for name, data in now.items() if self._differs(known.get(name), data)}
        removed = known.keys() - now.keys()
        is_changed = before is None or bool(written or removed)
        if is_changed or always:
            written[SAVED] = repr(at).encode()
            if before is None or not before.is_begun:
                written[SAVED_FIRST] = written[SAVED]
            left = end(fields, at) - at
            ttl_seconds = min(left, LONGEST_TTL_SECONDS) if left > 0 else KEPT_AFTER_END
            self._maps[key].change(written, removed, ttl_seconds=ttl_seconds)
        return Saved(now, at, True) if is_changed else None

    def _differs(self, known: bytes | None, data: bytes) -> bool:
        """Return whether a field has changed, and not only the way in which it is encoded."""
        if known is None or known == data:
            return known is None
        return self._values.encoded(self._values.decode(known)) != data

    def delete(self, key: str) -> None:
        if is_valid_key(key):
            self._maps[key].clear()


def is_valid_key(key: str | None) -> bool:
    """Return whether a session can have this key. A browser can send any text as its cookie."""
    return key is not None and 0 < len(key) <= KEY_LENGTH_MAX and key.isascii()


def _same(data: bytes) -> bytes:
    return data


def _stored_name(name: object) -> str:
    """Return the name under which a field is stored: what JSON makes of it, as for 7 "7".

    One that looks like a field of ours has another underscore.
    """
    text = name if isinstance(name, str) else str(next(iter(json.loads(json.dumps({name: 0})))))
    return f"_{text}" if _is_taken(text) else text


def _program_name(name: str) -> str:
    return name[1:] if _is_taken(name[1:]) else name


def _is_taken(name: str) -> bool:
    return name[:1] == "_" and name.lstrip("_") in ("saved", "saved_first")
