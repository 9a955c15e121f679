"""A client whose calls go through another interface: ``http.py`` or ``command_line.py``.

An interface has one method for each kind of request. It takes stored bytes and JSON values, and
raises the Python client's exceptions. It raises ``Unsupported`` for a request that it lacks.
"""

import base64
import json
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import wraps
from typing import Any, NamedTuple

import kvorum
from kvorum.client.arguments import codec_of
from kvorum.errors import error_of_batch
from tests.support.api_model.model.history import Mismatch


class Unsupported(Exception):
    """The interface cannot express a request, and has sent nothing."""


class Place(NamedTuple):
    table: str
    key: str
    sort_key: str = ""


class Sibling(NamedTuple):
    value: Any
    content_type: str


@dataclass
class Response:
    """The result of a read: the siblings with their bytes, or the JSON of a set or map."""

    siblings: list[Sibling] = field(default_factory=list)
    elements: Any = None
    context: str = ""
    expires_at: datetime | None = None
    replicas: list[str] = field(default_factory=list)
    fallback_read: bool = False


@dataclass
class Found:
    """The attributes of ``kvorum.Found`` that programs use."""

    values: tuple
    value: Any
    siblings: list[Sibling]
    context: str
    expires_at: datetime | None
    replicas: list[str] = field(compare=False)
    fallback_read: bool = field(compare=False)
    # No node restarts in the programs that use an interface.
    may_miss_acknowledged = False

    @property
    def context_text(self):
        return self.context

    def __bool__(self):
        return bool(self.values)


class Record(NamedTuple):
    key: str
    sort_key: str
    found: Found


class Change(NamedTuple):
    key: str
    sort_key: str
    value: Any
    deleted: bool


class Changes(list):
    """The changes that a finished command or request has returned."""

    def __enter__(self):
        return self

    def __exit__(self, *error):
        pass


def bytes_of(document):
    """Decode the JSON form of a byte string."""
    return document["text"].encode() if "text" in document else base64.b64decode(document["base64"])


def stored_of(context, acks, w, value=None):
    """Return the result of a write. ``acks`` are JSON documents."""
    acks = tuple(kvorum.Ack(ack["node"], ack["level"], ack["fallback"]) for ack in acks)
    return kvorum.Stored(base64.urlsafe_b64decode(f"{context}=="), acks, w, 0, b"", value)


def _as_text(context):
    """Other interfaces take a context only as text, and treat an empty one as none."""
    if isinstance(context, bytes) or context == "":
        raise Unsupported
    return context


def _seconds(lifetime):
    if lifetime is kvorum.FOREVER:
        return "forever"
    return round(lifetime.total_seconds()) if isinstance(lifetime, timedelta) else lifetime


def or_python(method):
    """Let the Python client make a call that the interface cannot express."""

    @wraps(method)
    def call(self, *arguments, **options):
        with suppress(Unsupported):
            return method(self, *arguments, **options)
        return getattr(self.native, method.__name__)(*arguments, **options)

    return call


class _Fallback:
    """Passes the calls that a subclass does not define to an object of the Python client."""

    def __init__(self, native, interface):
        self.native, self.interface = native, interface

    def __getattr__(self, name):
        return getattr(self.native, name)


class InterfaceClient(_Fallback):
    def table(self, name, values):
        return _Table(self.native.table(name, values=values), self.interface, name, values)

    def sets(self, name, values):
        return _Elements(self.native.sets(name, values=values), self.table(name, values))

    def maps(self, name, values):
        return _Elements(self.native.maps(name, values=values), self.table(name, values))

    def counters(self, name):
        return _Elements(self.native.counters(name), self.table(name, kvorum.JSON))

    @property
    def triggers(self):
        return self.interface.triggers

    def _described(self, document):
        """Check a table's JSON against the Python client's description, and return the latter."""
        table = next(one for one in self.native.tables() if one.name == document["name"])
        for shown in (document, self.interface.table(table.name)):
            if any(shown[name] != value for name, value in table.options.items()):
                raise Mismatch(f"wrong settings: {shown} contradicts {table.options}")
        return table

    def create_table(self, name, **settings):
        return self._described(self.interface.create_table(name, settings))

    def set_table(self, name, **settings):
        return self._described(self.interface.set_table(name, settings))

    def drop_table(self, name, table_id=None):
        self.interface.drop_table(name, table_id.hex() if type(table_id) is bytes else table_id)

    def tables(self):
        names = self.interface.table_names()
        return [table for table in self.native.tables() if table.name in names]

    @or_python
    def consumers(self, table=None):
        return self.interface.consumers(table)

    @or_python
    def drop_consumer(self, table, name):
        self.interface.drop_consumer(table, name)


class _Table(_Fallback):
    def __init__(self, native, interface, name, values):
        super().__init__(native, interface)
        self.name, self.codec = name, codec_of(values)

    def element(self, document):
        if self.codec.content_type == "application/json":
            return self.codec.decode(json.dumps(document).encode())
        is_text = isinstance(document, str)
        return self.codec.decode(document.encode() if is_text else bytes_of(document))

    def document(self, element):
        """Return an element as the interface shows it."""
        data = self.codec.encode(element)
        if self.codec.content_type == "application/json":
            return json.loads(data)
        try:
            return data.decode()
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(data).decode()}

    def _place(self, key):
        return Place(self.name, *([key] if isinstance(key, str) else key))

    def _found(self, response):
        siblings = [Sibling(self.codec.decode(data), kind) for data, kind in response.siblings]
        if isinstance(response.elements, dict):
            value = {name: self.element(one) for name, one in response.elements.items()}
            values = tuple(value.values())
        elif isinstance(response.elements, list):
            value = values = tuple(map(self.element, response.elements))
        else:
            values = tuple(sibling.value for sibling in siblings)
            value = values[0] if values else None
        state = response.context, response.expires_at, response.replicas, response.fallback_read
        return Found(values, value, siblings, *state)

    @or_python
    def get(self, key, sort_key="", after=None, **options):
        place = Place(self.name, key, sort_key)
        return self._found(self.interface.get(place, _as_text(after), **options))

    @or_python
    def wait(self, key, found, seconds, sort_key="", **options):
        context = None if found is None else _as_text(found.context)
        place = Place(self.name, key, sort_key)
        return self._found(self.interface.wait(place, context, seconds, **options))

    def _many(self, method, requests, return_exceptions):
        """``requests`` are the arguments of ``method`` for each item."""
        results = self.interface.many(method, requests)
        errors = [one for one in results if isinstance(one, kvorum.KvorumError)]
        if errors and not return_exceptions:
            raise errors[0] if method == "get" else error_of_batch(results)
        return [self._found(one) if isinstance(one, Response) else one for one in results]

    @or_python
    def get_many(self, keys, return_exceptions=False, after=None, **options):
        contexts = {key: _as_text(context) for key, context in (after or {}).items()}
        requests = [((self._place(key), contexts.get(key)), options) for key in keys]
        return self._many("get", requests, return_exceptions)

    def _put_request(self, key, value, replace, content_type="", **options):
        data, kind = self.codec.encode(value), content_type or self.codec.content_type
        return (self._place(key), data, kind, replace), _write_options(options)

    @or_python
    def set_many(self, items, return_exceptions=False, **options):
        items = items.items() if isinstance(items, dict) else items
        requests = [self._put_request(key, value, True, **options) for key, value in items]
        return self._many("put", requests, return_exceptions)

    @or_python
    def delete_many(self, keys, return_exceptions=False, **options):
        requests = [((self._place(key),), options) for key in keys]
        return self._many("delete", requests, return_exceptions)

    def _write(self, method, arguments, options):
        """Send a write, and fetch the state that a ``Conflict`` reports."""
        try:
            return method(*arguments, **_write_options(options))
        except kvorum.Conflict as conflict:
            _, key, sort_key = arguments[0]
            raise kvorum.Conflict(str(conflict), self.get(key, sort_key=sort_key)) from None

    @or_python
    def put(self, key, value, sort_key="", **options):
        # None leaves it to the interface's default.
        replace = False if options.get("context", "omitted") is None else None
        request = self._put_request((key, sort_key), value, replace, **options)
        return self._write(self.interface.put, *request)

    @or_python
    def set(self, key, value, sort_key="", **options):
        request = self._put_request((key, sort_key), value, True, **options)
        return self._write(self.interface.put, *request)

    @or_python
    def delete(self, key, sort_key="", **options):
        return self._write(self.interface.delete, [Place(self.name, key, sort_key)], options)

    @or_python
    def touch(self, key, ttl_seconds=None, sort_key="", **options):
        options["ttl_seconds"] = ttl_seconds
        return self._write(self.interface.touch, [Place(self.name, key, sort_key)], options)

    @or_python
    def add(self, key, number=1, sort_key="", **options):
        arguments = Place(self.name, key, sort_key), number
        stored = self._write(self.interface.add_to_number, arguments, options)
        value = self.codec.decode(stored.value)
        return kvorum.Stored(stored.context, stored.acks, stored.w, 0, b"", value)

    @or_python
    def keys(self, prefix="", first_page_size=None, **options):
        # The other interfaces choose their own pages, which changes no result.
        return self.interface.keys(self.name, prefix, **options)

    @or_python
    def range(self, key, first_page_size=None, **options):
        if options.get("limit") == 0:
            raise Unsupported
        rows = self.interface.range(self.name, key, **options)
        return [Record(key, sort_key, self._found(response)) for sort_key, response in rows]

    @or_python
    def changes(self, name="", **options):
        return self.interface.changes(self.name, self.codec, name, **options)

    @or_python
    def follow(self, name, **options):
        return self.interface.follow(self.name, self.codec, name, **options)

    def __getitem__(self, key):
        return self.native[key]

    def __setitem__(self, key, value):
        self.set(key, value)


def _write_options(options):
    _as_text(options.get("context"))
    given = options | {"ttl_seconds": _seconds(options.get("ttl_seconds"))}
    return {name: value for name, value in given.items() if value is not None}


class _Elements(_Fallback):
    def __init__(self, native, table):
        super().__init__(native, table.interface)
        self._table = table

    def __getitem__(self, key):
        return _Collection(self.native[key], self.interface, self._table, self._table._place(key))


class _Collection(_Fallback):
    """A set, map or counter."""

    def __init__(self, native, interface, table, place):
        super().__init__(native, interface)
        self._table, self._place = table, place

    @or_python
    def read(self, after=None):
        value = self._table._found(self.interface.get(self._place, _as_text(after))).value
        if not isinstance(value, tuple):
            return value
        # Unlike the Python client, an interface shows each stored form of an element.
        return [one for index, one in enumerate(value) if one not in value[:index]]

    @or_python
    def change(self, written=(), removed=(), **options):
        document, is_map = self._table.document, isinstance(self.native, kvorum.Map)
        is_json = self._table.codec.content_type == "application/json"
        # Other interfaces store elements as JSON, and need an element to change.
        if (written and not is_json) or not (written or removed) or "extend_only" in options:
            raise Unsupported
        return self.interface.change(
            self._place,
            {name: document(written[name]) for name in written}
            if is_map
            else list(map(document, written)),
            list(removed) if is_map else self._stored_forms(removed),
            **_write_options(options),
        )

    def _stored_forms(self, elements):
        """A user removes an element by naming it as a read shows it."""
        shown = self.interface.get(self._place, None).elements or []
        return [one for one in shown if self._table.element(one) in elements] or list(
            map(self._table.document, elements)
        )

    def add(self, element=1):
        if isinstance(self.native, kvorum.Counter):
            return self.interface.add_to_counter(self._place, element)
        return self.change([element])

    @or_python
    def clear(self):
        self.interface.delete(self._place)


class Interface:
    """The requests that only some interfaces have."""

    def _lacks(self, *arguments, **options):
        raise Unsupported

    add_to_number = many = changes = follow = consumers = drop_consumer = _lacks
