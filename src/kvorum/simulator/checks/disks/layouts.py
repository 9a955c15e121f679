"""Checks the layout of a machine's files, whatever the node believes about it.

- ``layout``: A conversion finishes once the faults have ended, and leaves every record in its
  target.
- ``no rollback``: A directory that release 0.5.0 would open has no record under a table key, and
  no entry in its write-ahead log that the release would misread.
"""

from collections.abc import Iterable

from kvorum.model.keyspace import SPACE_BY_TABLE, SPACE_RECORDS
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import FORMAT_WITH_LAYOUT, read_identity
from kvorum.storage.stored_keys import Layout
from kvorum.storage.wal_replay import DROP_TABLE_RANGE, apply_segment, read_segment, segment_number


def unfinished_conversion(disk: FileSystem, places: Iterable[bytes]) -> str:
    """Describe how intact files, and the keys in their engine, differ from the wanted layout."""
    identity = read_identity(disk)
    assert identity is not None
    is_by_table = identity.layout is Layout.TABLE
    source = SPACE_RECORDS if is_by_table else SPACE_BY_TABLE
    if any(place.startswith(source) for place in places):
        return f"has records outside the {identity.layout} layout"
    if (identity.format == FORMAT_WITH_LAYOUT) != is_by_table:
        return f"has the {identity.layout} layout and format {identity.format}"
    return ""


def misread_after_rollback(disk: FileSystem, places: Iterable[bytes]) -> str:
    """Describe what release 0.5.0 would misread in intact files that it accepts, if anything."""
    identity = read_identity(disk)
    if identity is None or identity.format == FORMAT_WITH_LAYOUT:
        return ""
    if any(place.startswith(SPACE_BY_TABLE) for place in places):
        return "has records under table keys"
    operations: set[int] = set()
    for name in disk.names():
        content = disk.read(name) if segment_number(name) >= 0 else b""
        if segment := read_segment(name, content, identity.data_id):
            apply_segment(segment, content, lambda operation, *_: operations.add(operation))
    return "has the drop of a table's range in its log" if DROP_TABLE_RANGE in operations else ""
