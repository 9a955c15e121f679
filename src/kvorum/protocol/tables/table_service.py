"""Keeps this node's copy of the tables and users, and merges it with those of other members.

Tables and users are kept in registries whose versions can be merged (``model/tables.py``,
``model/users.py``). Each node stores them under metadata keys. Gossip delivers a change to the
members that were unavailable when it was sent (``pending_changes.py``).
"""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from kvorum.errors import QUORUM_NOT_MET, UNKNOWN_TABLE, Overloaded, QuorumNotMet, UnknownTable
from kvorum.model.keyspace import SPACE_SWEPT, SPACE_TABLES, SPACE_USERS
from kvorum.model.quorum import Resolution
from kvorum.model.rate_limits import limit_error, subject_of
from kvorum.model.tables import (
    DEFAULT_TABLE_ID,
    NO_TABLE,
    TableSettings,
    encode_settings,
    settings_error,
    without_upgrade_state,
)
from kvorum.model.users import SALT_BYTES, AclRegister, UserRegistry, register_error, salt_from
from kvorum.protocol.background.scheduler import BackgroundScheduler
from kvorum.protocol.clock_monitor import ClockLease
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.protocol.replicas.version_writer import VersionWriter
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.drop_cleanup import DropCleanup
from kvorum.protocol.tables.long_names import LongNames
from kvorum.protocol.tables.name_claims import NameClaims
from kvorum.protocol.tables.pending_changes import PendingChanges
from kvorum.protocol.tables.record_counts import RecordCounter
from kvorum.protocol.tables.table_voters import TableVoters
from kvorum.protocol.tables.upgrade import Upgrade
from kvorum.storage.store import Store
from kvorum.wire.messages import TableAnswer, TablesUpdate, TablesUpdated

BEYOND_IDS: Final = b"\xff" * 9  # Sorts after every table id and every user name.
ROWS_PER_READ: Final = 10_000  # Number of settings that are read at a time when a node starts.

_decode = msgspec.msgpack.Decoder(TableSettings).decode
_decode_register = msgspec.msgpack.Decoder(AclRegister).decode


class Tables:
    """Maintains this node's copy of the tables and users."""

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        version_writer: VersionWriter,
        lease: ClockLease,
        hints: Hints,
        background: BackgroundScheduler,
    ) -> None:
        self._shared = shared
        self._version_writer = version_writer
        self._lease = lease
        store = shared.store
        self._confirmation = shared.confirmation
        self.users = UserRegistry()
        for _, encoded in _read_space(store, SPACE_USERS):
            self.users.merge(_decode_register(encoded))
        self._registry = shared.registry
        self.dropped = DropCleanup(shared, records, hints, background)
        self.counting = RecordCounter(shared, records)
        self.long_names = LongNames(shared)
        self.voters = TableVoters(shared)
        self.claims = NameClaims(shared.registry)
        self.changes = PendingChanges(shared, self.voters, self.learn)
        self.upgrade = Upgrade(shared, self.adopt)
        for _, encoded in _read_space(store, SPACE_TABLES):
            self._merge(_decode(encoded))
        for key, _ in _read_space(store, SPACE_SWEPT):
            self.dropped.ids.pop(key[len(SPACE_SWEPT) :], None)
        self.dropped.wake()
        self.upgrade.start()

    # The local registries.

    @property
    def version(self) -> int:
        """A hash of all table settings, users, rights and limits known here."""
        return self._registry.version ^ self.users.version

    def live(self, table_id: bytes) -> TableSettings:
        """Return a table's settings, or raise the error that ``refusal_for`` describes."""
        settings = self._registry.live(table_id)
        if settings is None:
            code, text = self.refusal_for(table_id)
            raise UnknownTable(text) if code == UNKNOWN_TABLE else QuorumNotMet(text)
        return settings

    def refusal_for(self, table_id: bytes) -> tuple[int, str]:
        """Return the error code and text for a request with an id that no live table has here.

        A client reacts to ``UNKNOWN_TABLE`` by looking up the table's name again.
        """
        if self.is_unheard_of(table_id):
            doubt = self.voters.doubt(cannot_tell(table_id.hex()))
            if doubt is not None:
                return QUORUM_NOT_MET, str(doubt)
        return UNKNOWN_TABLE, no_table(table_id)

    def is_unheard_of(self, table_id: bytes) -> bool:
        return table_id != NO_TABLE and self._registry.by_id(table_id) is None

    def everything(self) -> tuple[list[TableSettings], list[AclRegister]]:
        """Return all tables and users, including dropped tables and removed users."""
        return self._registry.all_settings(), self.users.all()

    def next_version(self, current: TableSettings | AclRegister | None) -> tuple[int, int]:
        """Return the version for a change by this node, higher than the version of ``current``."""
        shared = self._shared
        clock = self._version_writer.plain_clock.tick(shared.env.wall)
        return max(clock, current.version[0] + 1 if current is not None else 0), shared.me

    def _merge(self, settings: TableSettings) -> bool:
        """Merge settings into the registry, and return whether they were new."""
        changed = self._registry.merge(settings)
        if changed and settings.dropped:
            self.dropped.ids[settings.id] = None
        return changed

    def adopt(self, settings: TableSettings) -> bool:
        """Merge settings. If they are new, store and broadcast them, and return True."""
        is_new = self._registry.by_id(settings.id) is None
        if not self._merge(settings):
            return False
        merged = self._registry.by_id(settings.id)
        assert merged is not None
        if is_new:
            self.voters.on_new_table(merged.id)
        self.claims.on_table(merged)
        if merged.id == DEFAULT_TABLE_ID:
            self.upgrade.on_default_changed()
        self._shared.store.put(SPACE_TABLES + merged.id, encode_settings(merged))
        self._shared.broadcasts.enqueue(merged.id, merged)
        self._lease.renew()
        self.dropped.wake()
        for feature in self._shared.features:
            feature.on_table(merged)
        return True

    # Messages from members.

    def on_version(self, member: int, version: int) -> None:
        """Note the ``version`` of a member's tables."""
        if version == self.version:
            self._confirmation.on_equal_tables(member)
            self.voters.on_equal_tables(member)

    def on_update(self, update: TablesUpdate) -> TablesUpdated:
        """Merge a member's update, and return the confirmation."""
        self.learn(update.tables, update.users)
        if update.wants_sizes:
            return self.counting.report(update.number)
        rivals = self._rivals(update) if update.number else []
        vote = None if update.claim is None else self.claims.vote(update.claim)
        return TablesUpdated(update.number, rivals=rivals, vote=vote)

    def _rivals(self, update: TablesUpdate) -> list[TableSettings]:
        """Return the settings known here that compete with those in a merged update."""
        registry = self._registry
        if update.wanted is not None:
            names, ids = update.wanted
            found = [*map(registry.by_name, names), *map(registry.by_id, ids)]
            return [known for known in found if known is not None]
        return [
            known
            for sent in update.tables
            for known in dict.fromkeys((registry.by_id(sent.id), registry.by_name(sent.name)))
            if known is not None and known != sent
        ]

    def learn(self, tables: Sequence[TableSettings], users: Sequence[AclRegister] = ()) -> None:
        """Merge table settings and user records, and store and broadcast those that are new."""
        shared = self._shared
        for settings in tables:
            if settings == self._registry.by_id(settings.id):
                continue  # A member may send thousands of tables, of which few have changed.
            if problem := settings_error(settings, shared.ring.n):
                # Do not store invalid settings. They would make every request for the table fail,
                # and would prevent this node from starting again.
                shared.env.report("table_refused", table=settings.name, reason=str(problem))
            elif self.adopt(settings):
                shared.env.report("table_learned", table=settings.name, dropped=settings.dropped)
        for register in users:
            if problem := register_error(register):
                shared.env.report("user_refused", reason=str(problem))
            elif self.users.merge(register):
                current = self.users.right(register.user, register.tables)
                assert current is not None
                name = f"{register.user}\0{register.tables}".encode()
                shared.store.put(SPACE_USERS + name, msgspec.msgpack.encode(current))
                shared.broadcasts.enqueue(name, current)

    # What the handlers of client requests share.

    @property
    def changing(self) -> bool:
        """Whether any client is waiting for a change or for the list of tables."""
        return bool(self.changes.open or self._confirmation.has_waiters or self.counting.busy)

    def limits_of(self, tables: Sequence[TableSettings]) -> list[AclRegister]:
        """Return the rate limits of these tables."""
        limited = [table.id for table in tables if table.id in self.users.limited_tables]
        return [limit for table_id in limited for limit in self.users.limits(subject_of(table_id))]

    def described(
        self,
        client: ClientChannel,
        request: int,
        tables: list[TableSettings],
        unreached: Sequence[int] = (),
    ) -> TableAnswer:
        """Return the response that describes some tables to a client.

        If the client has not declared a table's conflict resolution mode in ``Hello.resolutions``,
        the table is described as one that keeps siblings.
        """
        conflicts = dict.fromkeys(
            [settings.name for settings in tables if self._registry.conflicts(settings.name)]
        )
        compatible = [
            table
            if client.resolutions >> table.resolution & 1
            else replace(table, resolution=Resolution.SIBLINGS)
            for table in map(without_upgrade_state, tables)
        ]
        return TableAnswer(
            request,
            compatible,
            list(unreached),
            list(conflicts),
            self.limits_of(tables),
            self.counting.sizes_of(tables),
            self.counting.is_estimate,
        )

    def as_dropped(self, current: TableSettings) -> tuple[TableSettings, list[AclRegister]]:
        """Return the settings and rate limits that drop a table."""
        version = self.next_version(current)
        # Reset the conflict resolution mode, so that a dropped table needs no optional feature.
        settings = replace(
            current, dropped=True, version=version, resolution=Resolution.SIBLINGS, extra=()
        )
        limits = [(limit.tables, 0) for limit in self.limits_of([current])]
        return settings, self.new_limits(current.id, limits)

    def new_limits(self, table_id: bytes, wanted: list[tuple[str, int]]) -> list[AclRegister]:
        """Return new versions of a table's rate limits. Raises ``BadRequest`` if one is invalid."""
        limits: list[AclRegister] = []
        for kind, limit in wanted:
            if problem := limit_error(kind, limit):
                raise problem
            subject = subject_of(table_id)
            version = self.next_version(self.users.right(subject, kind))
            limits.append(AclRegister(subject, kind, last=limit, version=version))
        return limits

    def new_salt(self) -> int:
        """Return the salt for a new access key."""
        return salt_from(self._shared.env.entropy(SALT_BYTES))

    def check_writable(self) -> None:
        """Raise ``Overloaded`` if the store currently refuses writes."""
        if refusal := self._shared.store.refusal:
            raise Overloaded(str(refusal))


def _read_space(store: Store, space: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield all keys and values in ``space``, whose keys end in table ids or user names."""
    scanner = Scanner(store, space, space + BEYOND_IDS)
    while rows := scanner.read(ROWS_PER_READ):
        yield from rows


def cannot_tell(table: str) -> str:
    return f"this node cannot tell whether the table {table} exists"


def no_table(table_id: bytes) -> str:
    return (
        f"there is no table with the id {table_id.hex()}; it was dropped, or this node has "
        "not heard of it"
    )
