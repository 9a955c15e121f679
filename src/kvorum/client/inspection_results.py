"""Tables and copies in detail, as the clients give them to those who look closer."""

from dataclasses import dataclass, field
from typing import cast

from kvorum.client.results import Sibling, sibling_of
from kvorum.errors import KvorumError
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SORT_KEY_OFFSET, TABLE_ID_OFFSET
from kvorum.model.records.record import (
    RecordInvalid,
    Value,
    check_record,
    record_digest,
    split_values,
)
from kvorum.model.tables import OPTION_TYPES, TableOptions, options_of
from kvorum.model.users import limits_by_table
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.messages import LocalAnswer, StatusAnswer, TableAnswer
from kvorum.wire.messages.stale_copies import AsideAnswer

# By the name of each node, its status, or why it does not answer.
Statuses = dict[str, StatusAnswer | KvorumError]


def answers_in(statuses: Statuses) -> dict[str, StatusAnswer]:
    """Return the status of each node that answers."""
    return {name: one for name, one in statuses.items() if isinstance(one, StatusAnswer)}


@dataclass(frozen=True, slots=True)
class LocalCopy:
    """One node's own copy of a key, read without asking other nodes and without repair."""

    values: tuple[bytes, ...]  # alive, in no order that means anything
    known: bool  # it holds a record, if only of a delete
    damaged: bool  # its copy is damaged; the next good one heals it
    on_disk: bool  # all that it holds is on its disk
    hint_for: tuple[int, ...] = ()  # owners for whom it keeps what follows, beside its own copy
    hint_values: tuple[bytes, ...] = ()
    hint_seconds: float = 0.0  # how long that has waited


@dataclass(frozen=True, slots=True)
class AsideCopy:
    """A copy that a node has set aside, because it had missed that deletes were forgotten.

    It is never served. Whether what it holds is still wanted only a person can say.
    """

    table_id: bytes
    key: bytes
    sort_key: bytes
    siblings: tuple[Sibling, ...]  # deletes included
    hint_for: tuple[int, ...]  # owners for whom the node kept it; empty: its own copy
    position: bytes  # among all that are set aside there
    digest: bytes  # of what it holds, so that no other copy is discarded in its place

    @property
    def values(self) -> tuple[bytes, ...]:
        return tuple(one.value for one in self.siblings if one.value is not None)


@dataclass(frozen=True, slots=True)
class TableDescription:
    """A table and its settings, as a node told them."""

    name: str
    table_id: bytes
    r: int
    w: int
    resolution: str
    durability: str
    sloppy: bool
    ttl_seconds: int  # 0: values do not expire
    max_siblings: int
    max_record_bytes: int
    unreached: tuple[int, ...] = ()  # members that have not confirmed the change yet
    conflict: bool = False  # another table carries the same name; drop one of them
    # "requests" and "bytes" a second at each node, for all clients together, if there are limits.
    limits: dict[str, int] = field(default_factory=dict, hash=False)
    # How many records the table has, and the bytes of one copy of each; None if the node that was
    # asked does not know.
    records: int | None = field(default=None, compare=False)
    record_bytes: int | None = field(default=None, compare=False)
    about: bool = field(default=True, compare=False)  # These figures may be somewhat wrong.

    @property
    def options(self) -> TableOptions:
        """The settings, as ``create_table`` takes them."""
        return cast(TableOptions, {name: getattr(self, name) for name in OPTION_TYPES})


def describe_tables(answer: TableAnswer) -> list[TableDescription]:
    conflicts = dict.fromkeys(answer.conflicts)
    limits = limits_by_table(answer.limits)
    sizes = {table_id: (records, size) for table_id, records, size in answer.sizes}
    unreached = tuple(answer.unreached)
    return [
        TableDescription(
            table.name,
            table.id,
            **options_of(table),
            unreached=unreached,
            conflict=table.name in conflicts,
            limits=limits.get(table.id, {}),
            records=sizes.get(table.id, (None, None))[0],
            record_bytes=sizes.get(table.id, (None, None))[1],
            about=answer.about,
        )
        for table in answer.tables
    ]


def decode_copies(answer: LocalAnswer) -> list[LocalCopy]:
    """Return one node's own copies. Raises ``MessageInvalid``."""
    return [
        LocalCopy(
            _alive(copy.record),
            copy.record is not None,
            copy.quarantined,
            copy.on_disk,
            tuple(copy.hint_for),
            _alive(copy.hint),
            copy.hint_age / 1_000_000,
        )
        for copy in answer.copies
    ]


def decode_aside(answer: AsideAnswer) -> list[AsideCopy]:
    """Return the copies that one node has set aside. Raises ``MessageInvalid``."""
    return [
        AsideCopy(
            copy.key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET],
            copy.partition_key,
            copy.key[SORT_KEY_OFFSET:],
            tuple(
                sibling_of(version, None if version.tombstone else version.data)
                for version in _versions(copy.record)
            ),
            tuple(copy.hint_for),
            copy.key,
            record_digest(copy.record),
        )
        for copy in answer.copies
    ]


def _alive(record: bytes | None) -> tuple[bytes, ...]:
    if record is None:
        return ()
    return tuple(value.data for value in _versions(record) if not value.tombstone)


def _versions(record: bytes) -> list[Value]:
    try:
        check_record(record)
    except RecordInvalid as error:
        raise MessageInvalid(f"a node holds something that is not a record: {error}") from None
    return [Value(encoded) for encoded in split_values(record)]
