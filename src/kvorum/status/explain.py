"""Compares the replicas of a key with their merged result, for ``kvorum explain``."""

from typing import Final, Literal

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.api.openapi_schemas import Base64, Bytes, bytes_document
from kvorum.model.cluster.topology import Topology
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import unpack_field
from kvorum.model.records.merge import merge
from kvorum.model.records.record import LWW, Value, check_record, split_values
from kvorum.status.json_views import Version, instant_text, member_name, text_document, written_text
from kvorum.wire.messages import ExplainAnswer, LocalRecord

Durable = Literal["yes", "not yet", "never", "unknown"]
# For each conflict resolution mode, the noun that describes several values under one key.
PLURAL_NOUNS: Final = {
    Resolution.SET: "elements",
    Resolution.MAP: "fields",
    Resolution.COUNTER: "subtotals, which add up to the counter's value",
}


class ShownValue(Version, kw_only=True):
    """One version of a value with its content. A tombstone has no content."""

    field: str | UnsetType = UNSET  # The name of the field, if the table holds maps.
    text: str | UnsetType = UNSET
    base64: Base64 | UnsetType = UNSET


class ShownReplica(msgspec.Struct, forbid_unknown_fields=True):
    """One owner's replica of a key."""

    node: str
    # How the replica compares with the merged record of all replicas: "current", "behind", "behind,
    # holds nothing", "nothing", "damaged" or "no answer".
    state: str
    on_disk: bool
    # Whether the record is on disk. The value is "never" if the node uses in-memory storage.
    durability: Durable
    # The dot (unique version id) of the last write of the key that this node coordinated, or empty
    # if there is none.
    own_dot: str
    values: list[ShownValue]
    text: str  # The error message, if the node did not respond.


class ShownHint(msgspec.Struct, forbid_unknown_fields=True, rename={"owners": "for"}):
    """A hinted write that a fallback node holds for unavailable owners."""

    node: str
    owners: list[str]
    age_seconds: float
    values: list[ShownValue]


class Explained(msgspec.Struct, forbid_unknown_fields=True):
    """The owners of a key, and each owner's replica."""

    key: str | Bytes
    position: str  # The key's position on the ring.
    partition: int
    epoch: int
    owners: list[str]
    replicas: list[ShownReplica]
    hints: list[ShownHint]
    verdict: str


def explain_document(key: str, topology: Topology, answer: ExplainAnswer) -> Explained:
    """Return the JSON view of a key's owners, replicas and hints."""
    resolution = answer.resolution
    merged = _merged_of([*answer.replicas, *answer.fallbacks])
    replicas = [
        _replica_document(topology, replica, merged, resolution) for replica in answer.replicas
    ]
    return Explained(
        key=text_document(key),
        position=answer.position.hex(),
        partition=answer.partition,
        epoch=answer.epoch,
        owners=[member_name(topology, owner) for owner in answer.owners],
        replicas=replicas,
        hints=[
            ShownHint(
                member_name(topology, fallback.member),
                [member_name(topology, owner) for owner in fallback.hint_for],
                fallback.hint_age / 1_000_000,
                _values_of(fallback.hint, resolution),
            )
            for fallback in answer.fallbacks
            if fallback.hint is not None
        ],
        verdict=verdict(replicas, merged, resolution),
    )


def _merged_of(replicas: list[LocalRecord]) -> bytes | None:
    """Merge all replicas and hints of a record. Return None if no node has the record."""
    merged: bytes | None = None
    for replica in replicas:
        for record in (replica.record, replica.hint):
            if record is not None:
                check_record(record)
                merged = record if merged is None else merge(merged, record)
    return merged


def _replica_document(
    topology: Topology, replica: LocalRecord, merged: bytes | None, resolution: int
) -> ShownReplica:
    """Compare one owner's replica with the merged record."""
    record = replica.record
    durability: Durable = "unknown"
    values: list[ShownValue] = []
    if replica.text:
        state = "no answer"
    elif replica.quarantined:
        state = "damaged"
    elif record is None:
        state = "behind, holds nothing" if merged is not None else "nothing"
    else:
        state = "current" if record == merged else "behind"
        durability = "never" if replica.volatile else "yes" if replica.on_disk else "not yet"
        values = _values_of(record, resolution)
    return ShownReplica(
        member_name(topology, replica.member),
        state,
        durability == "yes",
        durability,
        replica.own_dot.hex(),
        values,
        replica.text,
    )


def _values_of(record: bytes, resolution: int) -> list[ShownValue]:
    return [_value_document(Value(value), resolution) for value in split_values(record)]


def verdict(replicas: list[ShownReplica], merged: bytes | None, resolution: int) -> str:
    """Return a summary of the merged record and of the replicas that differ from it."""
    absent = [replica.node for replica in replicas if replica.state == "no answer"]
    behind = [replica.node for replica in replicas if replica.state.startswith("behind")]
    damaged = [replica.node for replica in replicas if replica.state == "damaged"]
    parts = []
    if merged is None:
        parts.append("none of the replicas that responded has this key")
    else:
        values = [Value(value) for value in split_values(merged)]
        count = sum(not value.tombstone for value in values)
        plural_noun = PLURAL_NOUNS.get(Resolution(resolution), "siblings")
        content = f"{count} {plural_noun}" if count > 1 else "1 value" if count else "deleted"
        if resolution == Resolution.ATOMIC:
            content += " (atomic)"
        elif merged[1] & LWW:
            content += " (last write wins)"
        parts.append(f"merged from all replicas: {content}")
    for names, text in ((behind, "out of date"), (damaged, "corrupt"), (absent, "no response")):
        if names:
            parts.append(f"{text}: {', '.join(names)}")
    if merged is not None and len(parts) == 1:
        parts.append("all owners are up to date")
    return "; ".join(parts)


def _value_document(value: Value, resolution: int) -> ShownValue:
    """Return the JSON view of one version, with the field's name if it belongs to a map."""
    field, data = b"", value.data
    if resolution == Resolution.MAP and not value.tombstone:
        field, data = unpack_field(data)
    shown = Bytes() if value.tombstone else bytes_document(data)
    return ShownValue(
        deleted=value.tombstone,
        dot=value.dot.hex(),
        written_at=written_text(value.clock, resolution),
        expires_at=instant_text(value.expiry),
        content_type=value.content_type.decode("utf-8", "replace"),
        put_id=value.put_id.hex(),
        field=field.decode("utf-8", "replace") or UNSET,
        text=shown.text,
        base64=shown.base64,
    )
