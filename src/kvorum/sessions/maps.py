"""Reads and writes the maps of a session table, so that one failed node fails no request.

The client does not move an ordinary change of a map to another node, because the change could then
be applied twice. For a session, that is better than an error page. These writes therefore move as
a put with ``retry=True`` does: within the client's timeout, and after the last attempt has expired.
"""

from collections.abc import Iterable, Mapping

from kvorum.client.api.crdt_types import map_change, parts_of
from kvorum.client.arguments import Codec, PutOptions, ttl_microseconds
from kvorum.client.ops.requests import make_change, make_delete
from kvorum.client.sync_client import Client
from kvorum.model.records.crdt_set_map import EXACT_LIFETIME, with_option


class SessionMaps:
    """The maps of one table, with encoded fields."""

    def __init__(self, client: Client, table: str, content_type: str) -> None:
        self._maps = client.maps(table, values=Codec[bytes](bytes, bytes, content_type))
        self._runtime, self._table, self._values = parts_of(self._maps)

    def read(self, key: str) -> dict[str, bytes]:
        return self._maps[key].read()

    def change(
        self,
        key: str,
        write: Mapping[str, bytes],
        remove: Iterable[str],
        ttl_seconds: float,
        *,
        extend_only: bool,
    ) -> bool:
        """Do what ``Map.change`` does. Return whether the change may have been applied twice."""
        change = map_change(self._values, write, remove)
        if not extend_only:
            change = with_option(change, EXACT_LIFETIME)
        options = PutOptions(ttl=ttl_microseconds(ttl_seconds), content_type=b"map", retry=True)
        put = make_change(self._table, key, b"", change, options)
        self._runtime.run(put)
        return put.in_doubt

    def clear(self, key: str) -> None:
        self._runtime.run(make_delete(self._table, key, options=PutOptions(retry=True)))
