"""Reads and writes the maps of a session table, so that one failed node fails no request.

The client does not move an ordinary change of a map to another node, because the change could then
be applied twice. For a session, that is better than an error page. These writes therefore move as
a put with ``retry=True`` does: within the client's timeout, and after the last attempt has expired.

The failed node may have stored the write too, and an ordinary removal does not affect a duplicate
that it has not seen. The field would reappear when that node returns. A field is therefore removed
by writing a *removal marker* as its value, which wins over the duplicate because it is later.
"""

import time
from collections.abc import Iterable, Mapping
from typing import Final

from kvorum.client.api.crdt_types import map_change, parts_of
from kvorum.client.arguments import Codec, PutOptions, ttl_microseconds
from kvorum.client.ops.requests import make_change, make_delete, make_get
from kvorum.client.results import may_be_outdated
from kvorum.client.sync_client import Client
from kvorum.model.records.crdt_set_map import EXACT_LIFETIME, with_option

# The start of a removal marker, which goes on with the time of the removal. A marker is valid JSON
# for other readers of the table, but no encoded value of a field starts with a space.
MARKER: Final = b' {"removed_at": '
# How many markers a session keeps, because they count toward the table's limit on fields.
MARKERS_MAX: Final = 100


class SessionMaps:
    """The maps of one table, with encoded fields."""

    def __init__(self, client: Client, table: str, content_type: str) -> None:
        self._maps = client.maps(table, values=Codec[bytes](bytes, bytes, content_type))
        self._runtime, self._table, self._values = parts_of(self._maps)

    def read(self, key: str) -> tuple[dict[str, bytes], list[str]]:
        """Return a map's fields, and the names of the oldest markers beyond ``MARKERS_MAX``."""
        found = self._runtime.run(make_get(self._table, key, b"", None, None, self._values))
        if may_be_outdated(found):
            # The table may have ``sloppy_reads``, but an outdated session could undo a logout. The
            # first get is not strict, so that it works while one of two machines is down.
            found = self._runtime.run(make_get(self._table, key, b"", None, False, self._values))
        fields = found.fields
        markers = {name: data for name, data in fields.items() if data.startswith(MARKER)}
        by_age = sorted(markers, key=lambda name: float(markers[name][len(MARKER) : -1]))
        for name in markers:
            del fields[name]
        return fields, by_age[:-MARKERS_MAX]

    def change(
        self,
        key: str,
        write: Mapping[str, bytes],
        remove: Iterable[str],
        ttl_seconds: float,
        *,
        extend_only: bool,
        surplus_markers: Iterable[str] = (),
    ) -> bool:
        """Do what ``Map.change`` does. Return whether the change may have been applied twice."""
        values = dict.fromkeys(remove, b"%b%f}" % (MARKER, time.time())) | dict(write)
        discarded = [name for name in surplus_markers if name not in values]
        change = map_change(self._values, values, discarded)
        if not extend_only:
            change = with_option(change, EXACT_LIFETIME)
        options = PutOptions(ttl=ttl_microseconds(ttl_seconds), content_type=b"map", retry=True)
        put = make_change(self._table, key, b"", change, options)
        self._runtime.run(put)
        return put.in_doubt

    def clear(self, key: str) -> None:
        self._runtime.run(make_delete(self._table, key, options=PutOptions(retry=True)))
