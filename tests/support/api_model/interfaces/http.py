"""The requests of a program as HTTP requests; see ``client.py``."""

import json
from contextlib import closing
from datetime import datetime
from http.client import HTTPConnection
from urllib.parse import quote, urlencode

import kvorum
from tests.support.api_model.interfaces.client import Response, bytes_of

ERRORS = {
    "conflict": kvorum.Conflict,
    "unknown_table": kvorum.UnknownTable,
    "too_many_siblings": kvorum.TooManySiblings,
    "bad_request": kvorum.BadRequest,
    "table_exists": kvorum.BadRequest,
}
NO_VALUE = ("not_found", "deleted")


def _path(place):
    parts = (place.key, place.sort_key) if place.sort_key else (place.key,)
    return f"/tables/{place.table}/keys/" + "/".join(quote(part, safe="") for part in parts)


def _text(value):
    return json.dumps(value) if isinstance(value, bool) else value


class Http:
    def __init__(self, address, type_of):
        """``type_of`` returns the type of a table."""
        self._address, self._type_of = address, type_of

    def _send(self, method, path, body=None, headers=None, **query):
        """Return the response and its body, which is None if the key has no value."""
        headers = {"Accept": "application/json"} | (headers or {})
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        query = {name: _text(value) for name, value in query.items() if value is not None}
        target = f"{path}?{urlencode(query, quote_via=quote)}" if query else path
        with closing(HTTPConnection(self._address, timeout=60)) as connection:
            connection.request(method, target, body, headers)
            response = connection.getresponse()
            data = response.read()
        if response.status < 400:
            return response, data
        code = json.loads(data)["code"]
        if code in NO_VALUE:
            return response, None
        raise ERRORS.get(code, kvorum.KvorumError)(f"{method} {target}: {data.decode()}")

    def create_table(self, name, settings):
        self._send("PUT", f"/tables/{name}", settings)

    def set_table(self, name, settings):
        self._send("PATCH", f"/tables/{name}", settings)

    def drop_table(self, name):
        self._send("DELETE", f"/tables/{name}")

    def table_names(self):
        return [table["name"] for table in json.loads(self._send("GET", "/tables")[1])["tables"]]

    def get(self, place, after):
        headers = {"X-Kvorum-After": after} if after else {}
        response, data = self._send("GET", _path(place), headers=headers)
        result = Response(context=response.getheader("X-Kvorum-Context", ""))
        if expires := response.getheader("X-Kvorum-Expires"):
            result.expires_at = datetime.fromisoformat(expires)
        if data is None:
            return result
        if response.status == 300:
            siblings = json.loads(data)["siblings"]
            result.data = [bytes_of(one["value"]) for one in siblings if "value" in one]
        elif self._type_of(place.table) in ("set", "map"):
            result.elements = json.loads(data)
        else:
            result.data = [data]
        return result

    def get_many(self, places):
        table = places[0].table
        if self._type_of(table) not in ("lww", "atomic"):
            return [self.get(place, None) for place in places]
        requests = [{"op": "get", "key": one.key, "sort_key": one.sort_key} for one in places]
        _, data = self._send("POST", f"/tables/{table}/batch", {"requests": requests})
        return [
            Response(
                [bytes_of(one["value"])] if one["status"] == 200 else [],
                expires_at=datetime.fromisoformat(one["expires"]) if "expires" in one else None,
            )
            for one in json.loads(data)["results"]
        ]

    def put(self, place, data, content_type, replace, context=None, if_absent=False, **options):
        headers = {"Content-Type": content_type} if content_type else {}
        if context:
            headers["X-Kvorum-Context"] = context
        if if_absent:
            headers["If-None-Match"] = "*"
        self._send("PUT", _path(place), data, headers, replace=replace or None, **options)

    def delete(self, place, context=None, **options):
        headers = {"X-Kvorum-Context": context} if context else {}
        self._send("DELETE", _path(place), None, headers, **options)

    def touch(self, place, **options):
        return self._send("PATCH", _path(place), **options)[1] is not None

    def add_to_number(self, place, number, **options):
        return NotImplemented

    def add_to_counter(self, place, amount):
        self._send("POST", _path(place), {"add": amount})

    def change(self, place, written, removed, ttl_seconds):
        body = {"set" if isinstance(written, dict) else "add": written, "remove": removed}
        self._send("POST", _path(place), body, ttl_seconds=ttl_seconds)

    def _listing(self, table, **query):
        return json.loads(self._send("GET", f"/tables/{table}/keys", **query)[1])["keys"]

    def keys(self, table, prefix):
        rows = self._listing(table, prefix=prefix or None)
        # A key is listed once for each of its records.
        return list(dict.fromkeys(bytes_of(row["key"]) for row in rows))

    def range(self, table, key, **options):
        rows = self._listing(table, key=key, **options)
        return [bytes_of(row.get("sort_key", {"text": ""})).decode() for row in rows]
