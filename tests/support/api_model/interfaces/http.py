"""The requests of a program as HTTP requests; see ``client.py``.

HTTP has several spellings of most requests, and each class of this module uses another.
"""

import base64
import json
import time
import uuid
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from http.client import HTTPConnection
from urllib.parse import quote, urlencode

import kvorum
from kvorum import triggers
from tests.support.api_model.interfaces.client import (
    Change,
    Interface,
    Response,
    Sibling,
    Unsupported,
    bytes_of,
    stored_of,
)
from tests.support.api_model.model.history import Mismatch

ERRORS = {
    "conflict": kvorum.Conflict,
    "unknown_table": kvorum.UnknownTable,
    "too_many_siblings": kvorum.TooManySiblings,
    "too_large": kvorum.TooLarge,
    "throttled": kvorum.Throttled,
    "bad_context": kvorum.BadContext,
    **dict.fromkeys(("bad_request", "bad_query", "bad_body", "table_exists"), kvorum.BadRequest),
}
NO_VALUE = ("not_found", "deleted")
NOT_MODIFIED, THROTTLED = 304, 429
# The type that HTTP shows for a value that has none.
BYTES_TYPE = "application/octet-stream"
PAGE_ROWS = 2


def _path(place):
    parts = (place.key, place.sort_key) if place.sort_key else (place.key,)
    return f"/tables/{place.table}/keys/" + "/".join(quote(part, safe="") for part in parts)


def _text(value):
    return json.dumps(value) if isinstance(value, bool) else value


def _error_of(problem):
    return ERRORS.get(problem["code"], kvorum.KvorumError)(json.dumps(problem))


def _sibling(data, content_type):
    return Sibling(data, "" if content_type == BYTES_TYPE else content_type)


def _siblings(documents):
    return [
        _sibling(bytes_of(one["value"]), one.get("content_type", ""))
        for one in documents
        if "value" in one
    ]


def _response_of(outcome):
    """Translate the result of a get in a batch or in a listing."""
    if "replicas" not in outcome:
        raise Mismatch(f"wrong result: {outcome} lacks the result of a read")
    expires = outcome.get("expires")
    return Response(
        _siblings(outcome.get("siblings", [outcome])),
        outcome.get("elements"),
        outcome.get("context", ""),
        expires and datetime.fromisoformat(expires),
        outcome["replicas"],
    )


def _acks_of(header):
    for node, level, *flags in (one.strip().split(";") for one in header.split(",")):
        yield {"node": node, "level": level.removeprefix("level="), "fallback": bool(flags)}


def _new_put_id():
    return f"{time.time_ns() // 10**6}-{uuid.uuid4().hex}"


class Http(Interface):
    triggers = triggers

    def __init__(self, address, type_of):
        """``type_of`` returns the type of a table."""
        self._address, self._type_of = address, type_of
        # The ETag that came with each context.
        self._etags = {}

    def exchange(self, method, path, query, headers, body):
        """Send one request. ``body`` is bytes or a JSON document."""
        if isinstance(body, dict):
            body = json.dumps(body).encode()
            headers = headers | {"Content-Type": "application/json"}
        query = {name: _text(value) for name, value in query.items()}
        target = f"{path}?{urlencode(query, quote_via=quote)}" if query else path
        with closing(HTTPConnection(self._address, timeout=60)) as connection:
            connection.request(method, target, body, {"Accept": "application/json"} | headers)
            response = connection.getresponse()
            return response, response.read()

    def _send(self, method, path, body=None, headers=None, **query):
        """Return the response and its body, which is None if the key has no value."""
        query = {name: value for name, value in query.items() if value is not None}
        response, data = self._exchange_checked(method, path, query, headers or {}, body)
        if response.status < 400:
            return response, data
        if (problem := json.loads(data))["code"] in NO_VALUE:
            return response, None
        raise _error_of(problem)

    def _exchange_checked(self, *request):
        return self.exchange(*request)

    def _document(self, *request, **query):
        return json.loads(self._send(*request, **query)[1])

    def create_table(self, name, settings):
        return self._document("PUT", f"/tables/{name}", settings)

    def set_table(self, name, settings):
        return self._document("PATCH", f"/tables/{name}", settings)

    def table(self, name):
        return self._document("GET", f"/tables/{name}")

    def drop_table(self, name, table_id):
        self._send("DELETE", f"/tables/{name}", id=table_id)

    def table_names(self):
        return [table["name"] for table in self._document("GET", "/tables")["tables"]]

    def get(self, place, after, **options):
        return self._read(place, {"X-Kvorum-After": after} if after else {}, **options)

    def wait(self, place, context, seconds, **options):
        if context and context not in self._etags:
            raise Unsupported
        headers = {"If-None-Match": self._etags[context]} if context else {}
        result = self._read(place, headers, wait=seconds, **options)
        return Http.get(self, place, None, **options) if result is None else result

    def _read(self, place, headers, **options):
        response, data = self._send("GET", _path(place), None, headers, **options)
        if response.status == NOT_MODIFIED:
            return None
        result = Response(
            context=response.getheader("X-Kvorum-Context", ""),
            replicas=response.getheader("X-Kvorum-Replicas").split(", "),
        )
        if expires := response.getheader("X-Kvorum-Expires"):
            result.expires_at = datetime.fromisoformat(expires)
        if data is None:
            return result
        self._etags[result.context] = response.getheader("ETag")
        if response.status == 300:
            result.siblings = _siblings(json.loads(data)["siblings"])
        elif self._type_of(place.table) in ("set", "map"):
            result.elements = json.loads(data)
        else:
            result.siblings = [_sibling(data, response.getheader("Content-Type"))]
        return result

    def _condition(self, method, place, context):
        if method == "PATCH":
            return self._if_match(context)
        return {"X-Kvorum-Context": context}

    def _if_match(self, context):
        if context not in self._etags:
            raise Unsupported
        return {"If-Match": self._etags[context]}

    def _write(self, method, place, body=None, headers=None, context=None, **options):
        options.pop("retry", None)
        headers = (headers or {}) | (self._condition(method, place, context) if context else {})
        response, data = self._send(method, _path(place), body, headers, **options)
        if data is None:
            return None
        context, acks, w = (
            response.getheader(f"X-Kvorum-{one}") for one in ("Context", "Acks", "W")
        )
        return stored_of(context, _acks_of(acks), int(w), data or None)

    def put(self, place, data, content_type, replace, if_absent=False, **options):
        headers = {"Content-Type": content_type} if content_type else {}
        if if_absent:
            headers["If-None-Match"] = "*"
        return self._write("PUT", place, data, headers, replace=replace, **options)

    def delete(self, place, **options):
        return self._write("DELETE", place, **options)

    def touch(self, place, **options):
        return self._write("PATCH", place, **options)

    def add_to_number(self, place, number, ttl_seconds=None, **bounds):
        return self._write("POST", place, {"add": number} | bounds, ttl_seconds=ttl_seconds)

    def add_to_counter(self, place, amount):
        return self._write("POST", place, {"add": amount})

    def change(self, place, written, removed, **options):
        body = {"set" if isinstance(written, dict) else "add": written, "remove": removed}
        return self._write("POST", place, body, **options)

    def _listing(self, table, **query):
        document = self._document("GET", f"/tables/{table}/keys", **query)
        if "problem" in document:
            raise _error_of(document["problem"])
        return document

    def _rows(self, table, **query):
        return self._listing(table, **query)["keys"]

    def keys(self, table, prefix, **options):
        rows = self._rows(table, prefix=prefix or None, **options)
        # A key is listed once for each of its records.
        return list(dict.fromkeys(bytes_of(row["key"]) for row in rows))

    def range(self, table, key, **options):
        return [
            (bytes_of(row.get("sort_key", {"text": ""})).decode(), _response_of(row))
            for row in self._rows(table, key=key, values=True, **options)
        ]

    def changes(self, table, codec, name, timeout_seconds, anew=False):
        if name:
            raise Unsupported
        return self._feed(f"/tables/{table}/changes", codec, timeout_seconds)

    def _feed_position(self, event_id):
        """Return the headers and the parameters with which a feed continues after an event."""
        return {"Last-Event-ID": event_id}, {}

    @contextmanager
    def _feed(self, path, codec, seconds):
        def read(position, **query):
            headers, in_url = self._feed_position(position) if position else ({}, {})
            query |= in_url
            lines = self._send("GET", path, None, headers, **query)[1].decode().splitlines()
            fields = [line.partition(": ")[::2] for line in lines]
            return [json.loads(text) for name, text in fields if name == "data"], dict(fields)["id"]

        def changes(position):
            while True:
                began = time.monotonic()
                events, position = read(position, wait=seconds)
                if not events and time.monotonic() < began + 0.9 * seconds:
                    raise Mismatch("early return: a change feed has not waited for a change")
                if not events:
                    return
                for one in events:
                    key, sort_key = one["key"]["text"], one.get("sort_key", {"text": ""})["text"]
                    value = codec.decode(bytes_of(one["value"])) if "value" in one else None
                    yield Change(key, sort_key, value, "deleted" in one)

        yield changes(read(None)[1])


class CarefulHttp(Http):
    """Uses the optional features: put ids, traces, ETags, HEAD, and the cursors of listings."""

    def _exchange_checked(self, method, path, query, headers, body):
        if "/keys/" not in path:
            return self.exchange(method, path, query, headers, body)
        is_read = method == "GET"
        is_traced = "wait" not in query and "X-Kvorum-After" not in headers
        headers = headers | ({"X-Kvorum-Trace": "1"} if is_traced else {})
        if not is_read:
            headers["X-Kvorum-Put-Id"] = _new_put_id()
        first, _ = self.exchange("HEAD" if is_read else method, path, query, headers, body)
        # The model knows of one write, so it notices if the second request is applied too.
        response, data = self.exchange(method, path, query, headers, body)
        if THROTTLED in (first.status, response.status):
            return response, data
        for name in ("X-Kvorum-Put-Id", "ETag"):
            if first.status < 400 and first.getheader(name) != response.getheader(name):
                raise Mismatch(f"wrong result: two responses to {method} differ in {name}")
        for one in (first, response) if is_read else (first,):
            if one.status < 300 and is_traced and not one.getheader("X-Kvorum-Trace"):
                raise Mismatch(f"wrong result: a traced {method} has no trace")
        if is_read and first.status != response.status:
            raise Mismatch(f"wrong result: HEAD has {first.status}, and GET has {response.status}")
        return response, data

    def delete(self, place, **options):
        if self._type_of(place.table) == "atomic" and self.get(place, None).siblings:
            with suppress(kvorum.Conflict):
                self._write("DELETE", place, headers={"If-None-Match": "*"})
                raise Mismatch("not refused: a DELETE with If-None-Match: * has found a value")
        return super().delete(place, **options)

    def _condition(self, method, place, context):
        if self._type_of(place.table) == "atomic" and context in self._etags:
            return self._if_match(context)
        return super()._condition(method, place, context)

    def _feed_position(self, event_id):
        return {}, {"last_event_id": event_id}

    def _rows(self, table, limit=None, **query):
        rows, cursor = [], None
        # No table of a program has this many records, so a cursor that does not advance ends here.
        while (size := min(PAGE_ROWS, (limit or 100) - len(rows))) > 0:
            page = self._listing(table, limit=size, after=cursor, **query)
            if len(page["keys"]) > size or any(row in rows for row in page["keys"]):
                raise Mismatch(f"wrong listing: a page of {size} rows after {rows} is {page}")
            rows, cursor = rows + page["keys"], page["cursor"]
            if cursor is None:
                break
        return rows


class BatchHttp(Http):
    """Sends each get, put, touch and delete in a batch, and each write twice with one id."""

    def _feed_position(self, event_id):
        return {}, {"lastEventId": event_id}

    def _operation(self, op, place, data=None, content_type="", replace=None, **options):
        if options.pop("if_absent", False) or (op == "get" and data):
            raise Unsupported  # A batch has neither ``If-None-Match`` nor ``X-Kvorum-After``.
        options.pop("retry", None)
        if op == "put":
            value = {"base64": base64.b64encode(data).decode()}
            options |= {"value": value, "content_type": content_type}
            options |= {} if replace is None else {"replace": replace}
        if op != "get":
            options["put_id"] = _new_put_id()
        return {"op": op, "key": place.key, "sort_key": place.sort_key} | options

    def many(self, op, requests):
        operations = [self._operation(op, *arguments, **options) for arguments, options in requests]
        places = [arguments[0] for arguments, _ in requests]
        # A batch is not empty, and does not order the writes of one record.
        if not places or len(set(places)) < len(places):
            raise Unsupported
        for _ in range(1 if op == "get" else 2):
            document = self._document(
                "POST", f"/tables/{places[0].table}/batch", {"requests": operations}
            )
        return [
            self._result(operation, result)
            for operation, result in zip(operations, document["results"], strict=True)
        ]

    def _result(self, operation, result):
        if "problem" in result and result["problem"]["code"] not in NO_VALUE:
            return _error_of(result["problem"])
        if operation["op"] == "get":
            if "problem" not in result:
                self._etags[result["context"]] = result["etag"]
            return _response_of(result)
        if "problem" in result:
            return None
        if result["put_id"] != operation["put_id"]:
            raise Mismatch(f"wrong result: {result} does not have the id of {operation}")
        return stored_of(result["context"], result["acks"], result["w"])

    def _one(self, op, *arguments, **options):
        (result,) = self.many(op, [(arguments, options)])
        if isinstance(result, kvorum.KvorumError):
            raise result
        return result

    def get(self, *arguments, **options):
        return self._one("get", *arguments, **options)

    def put(self, *arguments, **options):
        return self._one("put", *arguments, **options)

    def delete(self, place, **options):
        return self._one("delete", place, **options)

    def touch(self, place, **options):
        return self._one("touch", place, **options)
