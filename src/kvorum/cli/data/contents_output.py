"""Formats the contents that a key has in a backup, as text and as JSON."""

import msgspec

from kvorum.backup.undo.contents import Contents, Entry
from kvorum.cli.data.export import expiry_time, json_text
from kvorum.cli.framework.time_arguments import local_text
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import unpack_field


def contents_text(resolution: Resolution, contents: Contents) -> bytes:
    parts = []
    for data, _, expiry in contents:
        part = b"=".join(unpack_field(data)) if resolution is Resolution.MAP else data
        suffix = f" (expires {local_text(expiry_time(expiry))})" if expiry else ""
        parts.append(part + suffix.encode())
    return b", ".join(parts) if parts else b"(none)"


def entry_document(resolution: Resolution, is_item: bool, entry: Entry) -> dict[str, object]:
    if is_item:
        return {"item": msgspec.json.decode(entry.data)}
    document: dict[str, object] = {}
    data = entry.data
    if resolution is Resolution.MAP:
        name, data = unpack_field(data)
        document["field"] = json_text(name)
    document["value"] = json_text(data)
    if entry.content_type:
        document["content_type"] = json_text(entry.content_type)
    if entry.expiry:
        document["expires_at"] = expiry_time(entry.expiry).isoformat()
    return document
