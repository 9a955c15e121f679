"""A client whose calls go through another interface: ``http.py`` or ``command_line.py``.

An interface has one method for each kind of request. It takes stored bytes and JSON values, and
raises the Python client's exceptions. It returns ``NotImplemented`` for a request that it lacks.
"""

import base64
import json
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, NamedTuple

import kvorum
from kvorum.client.arguments import codec_of


class Place(NamedTuple):
    table: str
    key: str
    sort_key: str = ""


@dataclass
class Response:
    """The result of a read: the bytes of each sibling, or the JSON of a set or map."""

    data: list[bytes] = field(default_factory=list)
    elements: Any = None
    context: str = ""
    expires_at: datetime | None = None


@dataclass
class Found:
    """The attributes of ``kvorum.Found`` that programs use."""

    values: tuple
    value: Any
    context: str
    expires_at: datetime | None

    @property
    def context_text(self):
        return self.context

    def __bool__(self):
        return bool(self.values)


class Written(NamedTuple):
    value: Any = None


def bytes_of(document):
    """Decode the JSON form of a byte string."""
    return document["text"].encode() if "text" in document else base64.b64decode(document["base64"])


def _needs_python(context):
    """Other interfaces take a context only as text, and treat an empty one as none."""
    return isinstance(context, bytes) or context == ""


def _seconds(lifetime):
    return round(lifetime.total_seconds()) if isinstance(lifetime, timedelta) else lifetime


class _Fallback:
    """Passes the calls that a subclass does not define to an object of the Python client."""

    def __init__(self, native, interface):
        self.native, self._interface = native, interface

    def __getattr__(self, name):
        return getattr(self.native, name)


class InterfaceClient(_Fallback):
    def table(self, name, values):
        return _Table(self.native.table(name, values=values), self._interface, name, values)

    def sets(self, name, values):
        return _Elements(self.native.sets(name, values=values), self._interface, name, values)

    def maps(self, name, values):
        return _Elements(self.native.maps(name, values=values), self._interface, name, values)

    def counters(self, name):
        return _Elements(self.native.counters(name), self._interface, name, kvorum.JSON)

    def _described(self, name):
        return next(table for table in self.native.tables() if table.name == name)

    def create_table(self, name, **settings):
        self._interface.create_table(name, settings)
        return self._described(name)

    def set_table(self, name, **settings):
        self._interface.set_table(name, settings)
        return self._described(name)

    def drop_table(self, name):
        self._interface.drop_table(name)

    def tables(self):
        names = self._interface.table_names()
        return [table for table in self.native.tables() if table.name in names]


class _Table(_Fallback):
    def __init__(self, native, interface, name, values):
        super().__init__(native, interface)
        self._name, self._codec = name, codec_of(values)

    def _element(self, document):
        if self._codec.content_type == "application/json":
            return self._codec.decode(json.dumps(document).encode())
        is_text = isinstance(document, str)
        return self._codec.decode(document.encode() if is_text else bytes_of(document))

    def document(self, element):
        """Return an element as the interface shows it."""
        data = self._codec.encode(element)
        if self._codec.content_type == "application/json":
            return json.loads(data)
        try:
            return data.decode()
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(data).decode()}

    def _found(self, response):
        if isinstance(response.elements, dict):
            value = {name: self._element(one) for name, one in response.elements.items()}
            values = tuple(value.values())
        elif isinstance(response.elements, list):
            value = values = tuple(map(self._element, response.elements))
        else:
            values = tuple(map(self._codec.decode, response.data))
            value = values[0] if values else None
        return Found(values, value, response.context, response.expires_at)

    def get(self, key, sort_key="", after=None):
        if isinstance(after, bytes):
            return self.native.get(key, sort_key=sort_key, after=after)
        return self._found(self._interface.get(Place(self._name, key, sort_key), after))

    def get_many(self, keys, return_exceptions=False):
        places = [Place(self._name, *([key] if isinstance(key, str) else key)) for key in keys]
        return list(map(self._found, self._interface.get_many(places)))

    def _write(self, method, key, *arguments, sort_key="", ttl_seconds=None, **options):
        """Send a write, and fetch the state that a ``Conflict`` reports."""
        options.pop("retry", None)
        if ttl_seconds is not None:
            options["ttl_seconds"] = _seconds(ttl_seconds)
        try:
            return method(Place(self._name, key, sort_key), *arguments, **options)
        except kvorum.Conflict as conflict:
            raise kvorum.Conflict(str(conflict), self.get(key, sort_key)) from None

    def put(self, key, value, replace=False, **options):
        if _needs_python(options.get("context")):
            return self.native.put(key, value, **options)
        data, kind = self._codec.encode(value), self._codec.content_type
        return self._write(self._interface.put, key, data, kind, replace=replace, **options)

    def set(self, key, value, **options):
        return self.put(key, value, replace=True, **options)

    def delete(self, key, **options):
        if _needs_python(options.get("context")):
            return self.native.delete(key, **options)
        return self._write(self._interface.delete, key, **options)

    def touch(self, key, ttl_seconds=None, **options):
        is_found = self._write(self._interface.touch, key, ttl_seconds=ttl_seconds, **options)
        return Written() if is_found else None

    def add(self, key, number, **options):
        total = self._write(self._interface.add_to_number, key, number, **options)
        if total is NotImplemented:
            return self.native.add(key, number, **options)
        return Written(self._codec.decode(total))

    def keys(self, prefix):
        return self._interface.keys(self._name, prefix)

    def range(self, key, **options):
        rows = self._interface.range(self._name, key, **options)
        return [_Record(key, sort_key, self.get(key, sort_key)) for sort_key in rows]

    def __getitem__(self, key):
        return self.native[key]


class _Record(NamedTuple):
    key: str
    sort_key: str
    found: Found


class _Elements(_Fallback):
    def __init__(self, native, interface, name, values):
        super().__init__(native, interface)
        self._table = _Table(None, interface, name, values)

    def __getitem__(self, key):
        place = Place(self._table._name, *([key] if isinstance(key, str) else key))
        return _Collection(self.native[key], self._interface, self._table, place)


class _Collection(_Fallback):
    """A set, map or counter."""

    def __init__(self, native, interface, table, place):
        super().__init__(native, interface)
        self._table, self._place = table, place

    def read(self, after=None):
        if isinstance(after, bytes):
            return self.native.read(after=after)
        value = self._table.get(self._place.key, self._place.sort_key, after).value
        if not isinstance(value, tuple):
            return value
        # Unlike the Python client, an interface shows each stored form of an element.
        return [one for index, one in enumerate(value) if one not in value[:index]]

    def change(self, written=(), removed=(), **options):
        document, is_map = self._table.document, isinstance(self.native, kvorum.Map)
        is_json = self._table._codec.content_type == "application/json"
        result = NotImplemented
        # Other interfaces store elements as JSON, and need an element to change.
        if (is_json or not written) and (written or removed) and "extend_only" not in options:
            result = self._interface.change(
                self._place,
                {name: document(written[name]) for name in written}
                if is_map
                else list(map(document, written)),
                list(removed) if is_map else self._stored_forms(removed),
                _seconds(options.get("ttl_seconds")),
            )
        if result is NotImplemented:
            return self.native.change(dict(written) if is_map else written, removed, **options)
        return Written()

    def _stored_forms(self, elements):
        """A user removes an element by naming it as a read shows it."""
        shown = self._interface.get(self._place, None).elements or []
        return [one for one in shown if self._table._element(one) in elements] or list(
            map(self._table.document, elements)
        )

    def add(self, element):
        if isinstance(self.native, kvorum.Counter):
            return self._interface.add_to_counter(self._place, element)
        return self.change([element])

    def discard(self, element):
        return self.change(removed=[element])

    def clear(self):
        self._interface.delete(self._place)
