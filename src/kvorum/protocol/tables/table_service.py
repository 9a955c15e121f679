"""Creates, changes and drops tables, and replicates tables and users to all members.

Tables and users are kept in registries whose versions can be merged (``model/tables.py``,
``model/users.py``). Each node stores them under metadata keys. A change is sent to every member
immediately, and gossip delivers it later to members that were unavailable. The client gets its
response once the change is on this node's disk and every connected member has confirmed it, or
after one second. The response lists the members that have not confirmed.

A creation or a drop needs a majority of the voters (``table_voters.py``). So does the response that
a table does not exist, unless this node knows that it was dropped.

**One name is one table.** Several nodes can create a name at once. They all derive the same id from
the name, the resolution and the number of such tables that were dropped before, and the earliest
settings win. A member that confirms a creation also reports what it knows under that name. The
client is then answered as if the winning table had already existed, so it gets an error if it asked
for other settings.

The resolution is part of the id, because one table cannot hold the records of two resolutions. The
table that loses is dropped if it is still empty. Otherwise it is hidden (``hidden_tables.py``).
"""

from collections.abc import Callable, Container, Iterator, Sequence
from enum import Enum, auto
from functools import partial
from itertools import count
from typing import Final

import msgspec

from kvorum.base.config import RECORD_BYTES
from kvorum.base.durations import PEER_WAIT, QUERY_TIMEOUT
from kvorum.errors import (
    QUORUM_NOT_MET,
    UNKNOWN_TABLE,
    BadRequest,
    Overloaded,
    QuorumNotMet,
    Refused,
    UnknownTable,
)
from kvorum.model.cluster.regions import primary_region_of, region_name
from kvorum.model.key_hashing import blake2b
from kvorum.model.keyspace import SPACE_SWEPT, SPACE_TABLES, SPACE_USERS
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.rate_limits import limit_error, limit_text, subject_of
from kvorum.model.table_options import FIXED_AT_CREATION, FIXED_FOR_ATOMIC
from kvorum.model.tables import (
    DEFAULT_TABLE,
    DEFAULT_TABLE_ID,
    NO_TABLE,
    TableSettings,
    changed_at,
    creation_version,
    difference,
    encode_settings,
    extra_options_of,
    is_created_near,
    is_dynamodb_storage,
    is_internal,
    new_table,
    option_of,
    own_table_error,
    settings_error,
    table_name_error,
    with_extra_options,
    with_options,
)
from kvorum.model.users import AclRegister, UserRegistry, register_error
from kvorum.protocol.background.scheduler import BackgroundScheduler
from kvorum.protocol.clock_monitor import ClockLease
from kvorum.protocol.environment import ClientChannel, begin_request, end_request
from kvorum.protocol.feature import UNSUPPORTED_KIND, UnsupportedKind
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.internal_errors import contain, failure_frame
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.protocol.replicas.version_writer import VersionWriter
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.drop_cleanup import DropCleanup
from kvorum.protocol.tables.long_names import LongNames
from kvorum.protocol.tables.record_counts import RecordCounter
from kvorum.protocol.tables.table_voters import TableVoters
from kvorum.storage.store import Store
from kvorum.wire.client_frames import unknown_frame
from kvorum.wire.codec import encode
from kvorum.wire.messages import (
    Message,
    OptionsRestore,
    TableAnswer,
    TableCreate,
    TableDrop,
    TableList,
    TableQuery,
    TableSet,
    TablesUpdate,
    TablesUpdated,
)

BEYOND_IDS: Final = b"\xff" * 9  # Sorts after every table id and every user name.
TABLES_MAX: Final = 10_000  # Maximum number of tables in a cluster. Dropped tables do not count.
SETTINGS_BYTES_MAX: Final = 2048  # Limits unknown options, which a node cannot validate.
RESERVED_PATH_SEGMENTS: Final = (".", "..")  # Names that cannot be used as a segment of a URL path.
# Derived ids begin with these bytes. If a name has several tables, the lowest id is in use, so a
# new table does not hide one that an earlier release has created or that a restore has filled.
LATE_ID_PREFIX: Final = b"\xff\xff"
ROWS_PER_READ: Final = 10_000  # Number of settings that are read at a time when a node starts.

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(TableSettings).decode
_decode_register = msgspec.msgpack.Decoder(AclRegister).decode


class _Needs(Enum):
    """The members for whose confirmations a change waits."""

    REACHABLE = auto()  # All that are reachable, for a limited time.
    REACHABLE_AND_VOTERS = auto()  # The same, but longer if a majority of the voters is missing.
    VOTERS = auto()  # Only a majority of the voters, because nothing is changed.


class _PendingChange:
    """A change to tables or users whose client is still waiting for the response."""

    def __init__(
        self,
        update: TablesUpdate,
        on_finished: Callable[[list[int]], None],
        waiting: dict[int, None],
        needs: _Needs,
    ) -> None:
        self.update = update  # The message that is sent to the other members.
        # Responds to the client, given the members that did not confirm the change in time.
        self.on_finished = on_finished
        self.waiting = waiting  # The members that have not confirmed yet.
        self.confirmed: set[int] = set()
        self.needs = needs
        self.on_disk = needs is _Needs.VOTERS  # Whether the change is on this node's disk.


class Tables:
    """Maintains this node's copy of the tables and users, and handles requests to change them."""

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
        self._changes: dict[_PendingChange, None] = {}
        self._confirmation = shared.confirmation
        self.users = UserRegistry()
        for _, encoded in _read_space(store, SPACE_USERS):
            self.users.merge(_decode_register(encoded))
        self._registry = shared.registry
        self.dropped = DropCleanup(shared, records, hints, background)
        self.counting = RecordCounter(shared, records)
        self.long_names = LongNames(shared)
        self.voters = TableVoters(shared)
        for _, encoded in _read_space(store, SPACE_TABLES):
            self._merge(_decode(encoded))
        for key, _ in _read_space(store, SPACE_SWEPT):
            self.dropped.ids.pop(key[len(SPACE_SWEPT) :], None)
        self.dropped.wake()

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
        if self._is_unheard_of(table_id):
            doubt = self.voters.doubt(_cannot_tell(table_id.hex()))
            if doubt is not None:
                return QUORUM_NOT_MET, str(doubt)
        return UNKNOWN_TABLE, no_table(table_id)

    def _is_unheard_of(self, table_id: bytes) -> bool:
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
        self._shared.store.put(SPACE_TABLES + merged.id, encode_settings(merged))
        self._shared.broadcasts.enqueue(merged.id, merged)
        self._lease.renew()
        self.dropped.wake()
        for feature in self._shared.features:
            feature.on_table(merged)
        return True

    # Messages from members.

    def on_open(self, member: int) -> None:
        """Send a newly connected member the changes that the member has not confirmed yet."""
        for change in self._changes:
            if member in change.waiting:
                self._send_change(member, change)

    def on_version(self, member: int, version: int) -> None:
        """Note the ``version`` of a member's tables."""
        if version == self.version:
            self._confirmation.on_equal_tables(member)
            self.voters.on_equal_tables(member)

    def send_all(self, member: int) -> None:
        """Send a member the settings of all tables, and all users."""
        self._shared.env.send(member, TablesUpdate(0, *self.everything()))

    def on_update(self, update: TablesUpdate) -> TablesUpdated:
        """Merge a member's update, and return the confirmation."""
        self.learn(update.tables, update.users)
        if update.wants_sizes:
            return self.counting.report(update.number)
        return TablesUpdated(update.number, rivals=self._rivals(update) if update.number else [])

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
            problem = settings_error(settings, shared.ring.n)
            if problem:
                # Do not store invalid settings. They would make every request for the table fail,
                # and would prevent this node from starting again.
                shared.env.report("table_refused", table=settings.name, reason=str(problem))
            elif self.adopt(settings):
                shared.env.report("table_learned", table=settings.name, dropped=settings.dropped)
        for register in users:
            problem = register_error(register)
            if problem:
                shared.env.report("user_refused", reason=str(problem))
            elif self.users.merge(register):
                current = self.users.right(register.user, register.tables)
                assert current is not None
                name = f"{register.user}\0{register.tables}".encode()
                shared.store.put(SPACE_USERS + name, _encode(current))
                shared.broadcasts.enqueue(name, current)

    def _send_change(self, member: int, change: _PendingChange) -> None:
        """Ask a member to merge a change. If it is not connected, ``on_open`` asks again."""
        on_result = partial(self._on_confirmation, member, change)
        # The response waits for the member's disk, which may take longer than one round.
        timeout_us = self._shared.config.request_timeout_ms * 1000
        self._shared.queries.ask(member, change.update, TablesUpdated, on_result, timeout_us)

    def _on_confirmation(
        self, member: int, change: _PendingChange, result: TablesUpdated | NoResponse
    ) -> None:
        if isinstance(result, TablesUpdated):
            self.learn(result.rivals)
            change.waiting.pop(member, None)
            change.confirmed.add(member)
            for table in (*change.update.tables, *result.rivals):
                self.voters.on_known_by(member, table.id)
            self.finish_if_ready(change)

    # Client requests.

    @property
    def changing(self) -> bool:
        """Whether any client is waiting for a change or for the list of tables."""
        return bool(self._changes or self._confirmation.has_waiters or self.counting.busy)

    def limits_of(self, tables: Sequence[TableSettings]) -> list[AclRegister]:
        """Return the rate limits of these tables."""
        limited = [table.id for table in tables if table.id in self.users.limited_tables]
        return [limit for table_id in limited for limit in self.users.limits(subject_of(table_id))]

    def on_query(self, client: ClientChannel, query: TableQuery) -> None:
        """Respond with the table that has the requested name."""
        settings = self._registry.by_name(query.name)
        if settings is None:
            raise UnknownTable(f"{_no_table_named(query.name)}; create it first")
        tables = list(self._registry.conflicts(query.name)) or [settings]
        client.send(encode(self.described(client, query.request, tables)))

    def on_list(self, client: ClientChannel, query: TableList) -> None:
        """Respond with the tables that the client may see, once their records have been counted."""
        begin_request(client)
        send_list = partial(self._send_list, client, query.request)
        self._confirmation.after_sync(partial(self.counting.count, send_list))

    def _send_list(self, client: ClientChannel, request: int) -> None:
        tables, policy = self._registry.tables(), self._shared.caller_policy
        if (caller := client.caller) is not None:
            tables = [table for table in tables if policy.may_list_table(caller, table)]
        response = self.described(client, request, tables)
        heard = [voter for voter in self.voters.others if voter not in self.counting.silent]
        response.is_unconfirmed = self._confirmation.is_blank or not self.voters.are_majority(
            list(filter(self._shared.env.reaches, heard))
        )
        client.answer(encode(response))

    def described(
        self,
        client: ClientChannel,
        request: int,
        tables: list[TableSettings],
        unreached: Sequence[int] = (),
    ) -> TableAnswer:
        """Return the response that describes some tables to a client.

        If an older client does not support a table's conflict resolution mode, the table is
        described as one that keeps siblings.
        """
        conflicts = dict.fromkeys(
            [settings.name for settings in tables if self._registry.conflicts(settings.name)]
        )
        compatible = [
            table
            if client.resolutions >> table.resolution & 1
            else msgspec.structs.replace(table, resolution=Resolution.SIBLINGS)
            for table in tables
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

    def on_create(self, client: ClientChannel, create: TableCreate) -> None:
        """Create a table, or return the existing table if it has the requested settings.

        Only the settings that the client specifies are compared. An operator may have changed the
        others, and that must not break an application that creates its tables at every start.
        """
        settings = self._requested_table(create)
        limits = [
            msgspec.structs.replace(limit, version=settings.version)
            for limit in self._new_limits(settings.id, create.limits)
        ]
        began_at = self._shared.env.wall
        retry = partial(self.on_create, client, create)
        current = self._registry.by_name(create.name)
        if current is not None:
            outcome = f"the creation of table {create.name} cannot be completed"
            is_confirmed = self.voters.is_confirmed(current.id)
            if not is_confirmed or is_created_near(current, began_at, 2 * QUERY_TIMEOUT.us):
                # The creation may be unfinished, and may still lose to one on another node.
                on_finished = partial(self._conclude_creation, client, create, settings, began_at)
                if is_confirmed:
                    self._spread(client, [current], (), on_finished)
                elif self._has_voters(client, create.request, outcome, retry):
                    self._spread_to_majority(client, create.request, [current], (), on_finished)
            else:
                self._check_equal(current, settings, create)
                client.send(encode(self.described(client, create.request, [current])))
            return
        problem = _name_error(create.name) or own_table_error(settings)
        if problem := problem or self._resolution_error(settings.resolution):
            raise problem
        if self._registry.table_count >= TABLES_MAX:
            text = f"the cluster has reached its limit of {TABLES_MAX} tables"
            raise Overloaded(text)
        if absent := self._unreachable_primary():
            raise QuorumNotMet(
                f"table {create.name} was not created, because the primary region ({absent}) is "
                "unreachable and may already have a table of that name. Retry when it is "
                "reachable"
            )
        if self._confirmation.is_syncing:
            self._postpone(client, create.request, retry)
            return
        self._check_members_know(settings, create.options)
        self._check_change(settings)
        if not self._has_voters(
            client, create.request, f"table {create.name} was not created", retry
        ):
            return
        self.adopt(settings)
        self.learn([], limits)
        on_finished = partial(self._on_created, client, create, settings, began_at)
        self._spread_to_majority(client, create.request, [settings], limits, on_finished)

    def _requested_table(self, create: TableCreate) -> TableSettings:
        """Return the settings that a request would give to a new table. Raises ``BadRequest``."""
        shared = self._shared
        default = self._registry.live(DEFAULT_TABLE_ID)
        assert default is not None
        version = creation_version(shared.env.wall, shared.me)
        try:
            settings = new_table(default, create.name, b"", create.options, version)
        except ValueError as error:
            raise BadRequest(str(error)) from None
        if create.id_from_name:
            self._refuse_if_restored(create.name, create.began_at)
        if settings.resolution == Resolution.ATOMIC:
            return self._as_atomic(settings, create)
        table_id = (
            self._id_from_name(create.name) if create.id_from_name else self._new_id(settings)
        )
        return msgspec.structs.replace(settings, id=table_id)

    def _check_equal(self, held: TableSettings, wanted: TableSettings, create: TableCreate) -> None:
        """Raise ``BadRequest`` if an existing table lacks a setting that a request specifies."""
        differences = difference(held, wanted, create.options)
        if differences := differences or self._limit_differences(held.id, create.limits):
            advice = "set_table() or kvorum table set can change them"
            if difference(held, wanted, create.options.keys() & FIXED_AT_CREATION):
                advice = (
                    f"the {', '.join(FIXED_AT_CREATION)} cannot be changed, so use another name, "
                    "or drop the table, which deletes its records"
                )
            raise BadRequest(
                f"table {create.name!r} already exists with different settings ({advice}): "
                f"{differences}"
            )

    def _on_created(
        self,
        client: ClientChannel,
        create: TableCreate,
        created: TableSettings,
        began_at: int,
        unreached: list[int],
    ) -> None:
        """Withdraw a new table if it has lost its name and is certainly empty. Then respond."""
        conclude = partial(self._conclude_creation, client, create, created, began_at, unreached)

        def drop_if_empty() -> None:
            is_empty = self.counting.sizes_of([created]) == [(created.id, 0, 0)]
            if is_empty and not self.counting.is_estimate and self._is_hidden(created):
                dropped, limits = self._dropped(created)
                self.adopt(dropped)
                self.learn([], limits)
                end_request(client)
                self._spread(client, [dropped], limits, lambda _: conclude())
            else:
                conclude()

        # Records are counted in this region only.
        if self._is_hidden(created) and len(self._shared.ring.topology.regions) == 1:
            self.counting.count(drop_if_empty)
        else:
            conclude()

    def _is_hidden(self, table: TableSettings) -> bool:
        return table.id in self._registry.hidden_ids

    def _conclude_creation(
        self,
        client: ClientChannel,
        create: TableCreate,
        wanted: TableSettings,
        began_at: int,
        unreached: list[int],
    ) -> None:
        """Respond with the table that has the name, now that the members have reported theirs."""
        current, merged = self._registry.by_name(create.name), self._registry.by_id(wanted.id)
        if current is None and (merged is None or merged.version[0] < began_at):
            # This node had missed a drop, so the request has not created a table yet.
            self._resume(client, create.request, partial(self.on_create, client, create))
            return
        # Otherwise, a missing table was dropped or renamed during this request.
        table = current or wanted
        try:
            if current is not None:
                self._check_equal(current, wanted, create)
        except Refused as error:
            end_request(client)
            client.refuse(create.request, error)
        else:
            client.answer(encode(self.described(client, create.request, [table], unreached)))

    def _unreachable_primary(self) -> str | None:
        """Return the primary region's name if it is remote and unreachable."""
        shared = self._shared
        topology = shared.ring.topology
        primary = primary_region_of(topology.members, topology.voters)
        if primary == shared.ring.region:
            return None
        primary_members = [member.id for member in topology.members if member.region == primary]
        return None if any(map(shared.env.reaches, primary_members)) else region_name(primary)

    def _resolution_error(self, resolution: Resolution) -> BadRequest | None:
        """Return an error if this node runs without the feature that a resolution needs."""
        if isinstance(self._shared.kinds.get(resolution), UnsupportedKind):
            return BadRequest(UNSUPPORTED_KIND)
        return None

    def _as_atomic(self, settings: TableSettings, create: TableCreate) -> TableSettings:
        """Return the settings of a new atomic table.

        Raises ``BadRequest`` for unsupported settings.

        The table's id is derived from its name. Two applications that create the table on nodes
        that cannot reach each other therefore still get the same table. With two separate tables,
        conflicting conditional writes could both succeed.
        """
        majority = self._shared.ring.n // 2 + 1
        atomic = msgspec.structs.replace(
            settings,
            id=self._id_from_name(settings.name),
            r=majority,
            w=majority,
            durability=Durability.QUORUM,
            sloppy=False,
        )
        _check_fixed(atomic, settings, create.options)
        return atomic

    def _refuse_if_restored(self, name: str, began_at: int) -> None:
        """Keep a late or repeated request from creating a restore's temporary table again."""
        for table in map(self._registry.by_id, self._derived_ids(name)):
            if table is None:
                return
            if not table.dropped and table.name != name:
                raise BadRequest(
                    f"an earlier attempt has already restored the table {table.name!r}; if other "
                    "tables remain to be restored, run the same command again"
                )
            if table.dropped and 0 < began_at < changed_at(table) <= self._shared.env.wall:
                raise BadRequest(
                    f"the table {name!r} was dropped after this restore began; if the restore has "
                    "not finished, run the same command again"
                )

    def _derived_ids(self, name: str) -> Iterator[bytes]:
        key = self._shared.ring.hash_key
        for number in count():
            yield blake2b(name.encode(), digest_size=8, key=key, salt=b"%d" % number).digest()

    def _new_id(self, settings: TableSettings) -> bytes:
        """Return the id that every node gives to the next table of this name and resolution."""
        derived = self._derived_ids(f"{settings.name}/{int(settings.resolution)}")
        ids = (LATE_ID_PREFIX + table_id[len(LATE_ID_PREFIX) :] for table_id in derived)
        return next(table_id for table_id in ids if self._registry.by_id(table_id) is None)

    def _id_from_name(self, name: str) -> bytes:
        """Return the first id derived from a name that no dropped or renamed table has."""
        return next(self.ids_from_name(name))

    def ids_from_name(self, name: str) -> Iterator[bytes]:
        """Yield the ids with which the current and future atomic tables of a name are created."""
        for table_id in self._derived_ids(name):
            current = self._registry.by_id(table_id)
            if current is None or (current.name == name and not current.dropped):
                yield table_id

    def _postpone(self, client: ClientChannel, request: int, handle: Callable[[], None]) -> None:
        """Handle a request again once this node has fetched the tables after its start."""
        begin_request(client)
        self._confirmation.after_sync(partial(self._resume, client, request, handle))

    def _resume(self, client: ClientChannel, request: int, handle: Callable[[], None]) -> None:
        """Handle an open request again, now that this node knows more tables."""
        end_request(client)
        if client.closed:
            return
        try:
            handle()
        except Refused as error:
            client.refuse(request, error)
        except Exception as error:
            text = contain(self._shared, "a request that had waited for tables", error)
            client.send(failure_frame(request, text, may_have_written=True))

    def _has_voters(
        self, client: ClientChannel, request: int, outcome: str, retry: Callable[[], None]
    ) -> bool:
        """Return whether a request that needs a majority of the voters can go ahead now.

        If not, ``retry`` is called after a short wait, or the request is refused with ``outcome``.
        """

        def after_wait() -> None:
            if not self.voters.are_reachable:
                raise self.voters.refusal(outcome)
            retry()

        if self._confirmation.is_syncing:
            # This node may have been down when a table was created, or lost it in a power loss.
            self._postpone(client, request, retry)
            return False
        if self.voters.are_reachable:
            return True
        begin_request(client)
        resume = partial(self._resume, client, request, after_wait)
        self._shared.timers.at(self._shared.env.now + PEER_WAIT.us, resume)
        return False

    def ask_voters(
        self,
        client: ClientChannel,
        request: int,
        names: list[str],
        ids: list[bytes],
        handle: Callable[[], None],
        outcome: str = "",
    ) -> None:
        """Learn what a majority of the voters knows of some tables, and then handle a request.

        ``handle`` may raise ``Refused``, and so may this method. ``outcome`` says in the error
        what is impossible without the voters.
        """
        outcome = outcome or _cannot_tell(names[0] if names else ids[0].hex())
        retry = partial(self.ask_voters, client, request, names, ids, handle, outcome)
        if not self._has_voters(client, request, outcome, retry):
            return
        if self.voters.are_majority(()):
            handle()
            return

        def on_finished(silent: list[int]) -> None:
            if self._has_majority(change):
                self._resume(client, request, handle)
            else:
                end_request(client)
                client.refuse(request, self.voters.refusal(outcome, silent))

        update = TablesUpdate(0, [], wanted=(names, ids))
        waiting = dict.fromkeys(self.voters.others)
        change = _PendingChange(update, on_finished, waiting, _Needs.VOTERS)
        self._begin(client, change)

    def deny(
        self,
        client: ClientChannel,
        message: Message,
        error: UnknownTable,
        retry: Callable[[], None],
    ) -> None:
        """Refuse a request whose table is unknown here, unless a voter knows the table.

        Raises ``Refused``.
        """
        registry, request = self._registry, getattr(message, "request", 0)
        table_id: bytes = getattr(message, "table_id", b"")

        def deny_name(name: str) -> None:
            if registry.by_name(name) is None and self._confirmation.is_blank:
                raise self.voters.refusal_of_new_disk(_cannot_tell(name))
            retry()

        def deny_id() -> None:
            if self._is_unheard_of(table_id) and self._confirmation.is_blank:
                raise self.voters.refusal_of_new_disk(_cannot_tell(table_id.hex()))
            if registry.live(table_id) is None:
                raise error
            # The request cannot simply be repeated, because its access rights were not checked.
            raise QuorumNotMet(f"this node has only now heard of the table {table_id.hex()}; retry")

        if isinstance(message, TableQuery | TableSet | OptionsRestore | TableDrop):
            ids = [table_id] if table_id else []
            self.ask_voters(client, request, [message.name], ids, partial(deny_name, message.name))
        elif table_id and self._is_unheard_of(table_id):
            self.ask_voters(client, request, [], [table_id], deny_id)
        else:
            raise error

    def on_set(self, client: ClientChannel, update: TableSet) -> None:
        """Change the settings of a table."""
        current = self._registry.by_name(update.name)
        if current is None or is_internal(current):
            raise UnknownTable(_no_table_named(update.name))
        if update.new_name:
            if update.name == DEFAULT_TABLE:
                raise BadRequest(f"the built-in table {DEFAULT_TABLE!r} cannot be renamed")
            if self._registry.by_name(update.new_name) is not None:
                raise BadRequest(f"table {update.new_name!r} already exists")
            if problem := _name_error(update.new_name):
                raise problem
        try:
            settings = msgspec.structs.replace(
                with_options(current, update.options, self.next_version(current)),
                name=update.new_name or current.name,
            )
        except ValueError as error:
            raise BadRequest(str(error)) from None
        for name in FIXED_AT_CREATION:
            if option_of(settings, name) != option_of(current, name):
                raise BadRequest(f"the {name} of an existing table cannot be changed")
        self._check_members_know(settings, update.options)
        if current.resolution == Resolution.ATOMIC:
            _check_fixed(current, settings, update.options)
        limits = self._new_limits(current.id, update.limits)
        self._change(client, update.request, settings, limits)

    def _check_members_know(self, settings: TableSettings, specified: Container[str]) -> None:
        """Refuse to enable an option that some member would not enforce.

        A member that is connected only on demand is skipped, because it may have been upgraded
        since its last handshake.
        """
        shared = self._shared
        for name in extra_options_of(settings):
            outdated = [
                member.name
                for member in shared.ring.topology.members
                if member.id not in shared.env.on_demand
                and shared.peer_features.lacks_option(member.id, name)
            ]
            if outdated and name in specified:
                raise BadRequest(
                    f"{name} cannot be set yet, because some nodes would not enforce it. Upgrade "
                    f"these nodes first: {', '.join(outdated)}"
                )

    def on_restore(self, client: ClientChannel, restore: OptionsRestore) -> None:
        """Replace a table's extra options with those from a backup, even with unknown ones."""
        current = self._registry.by_name(restore.name)
        if current is None or is_internal(current):
            raise UnknownTable(_no_table_named(restore.name))
        if is_dynamodb_storage(current):
            raise BadRequest(
                f"table {restore.name!r} belongs to the DynamoDB API, so its settings cannot be "
                "changed"
            )
        options = dict.fromkeys(extra_options_of(current)) | restore.options
        settings = with_extra_options(current, options, self.next_version(current))
        if len(encode_settings(settings)) > SETTINGS_BYTES_MAX:
            raise BadRequest(
                f"the settings of table {restore.name!r} must not exceed {SETTINGS_BYTES_MAX} bytes"
            )
        self._change(client, restore.request, settings)

    def on_drop(self, client: ClientChannel, drop: TableDrop) -> None:
        """Drop a table."""
        current = self._registry.by_name(drop.name)
        conflicts = self._registry.conflicts(drop.name)
        if drop.table_id:
            current = self._registry.live(drop.table_id)
        elif conflicts:
            ids = ", ".join(settings.id.hex() for settings in conflicts)
            text = (
                f"several tables have the name {drop.name!r}; specify which to drop by its "
                f"id: {ids}"
            )
            raise BadRequest(text)
        if current is None or current.name != drop.name or is_internal(current):
            raise UnknownTable(_no_table_named(drop.name))
        if current.name == DEFAULT_TABLE:
            text = f"the built-in table {DEFAULT_TABLE!r} cannot be dropped"
            raise BadRequest(text)
        settings, limits = self._dropped(current)
        self._check_change(settings)
        retry = partial(self.on_drop, client, drop)
        if not self._has_voters(client, drop.request, f"table {drop.name} was not dropped", retry):
            return
        self.adopt(settings)
        self.learn([], limits)
        respond = partial(self.described, client, drop.request, [settings])
        self.replicate_to_majority(client, drop.request, [settings], limits, respond)

    def _dropped(self, current: TableSettings) -> tuple[TableSettings, list[AclRegister]]:
        """Return the settings and rate limits that drop a table."""
        # Reset the conflict resolution mode, so that a dropped table needs no optional feature.
        settings = msgspec.structs.replace(
            current,
            dropped=True,
            version=self.next_version(current),
            resolution=Resolution.SIBLINGS,
            extra=(),
        )
        limits = [(limit.tables, 0) for limit in self.limits_of([current])]
        return settings, self._new_limits(current.id, limits)

    def _new_limits(self, table_id: bytes, wanted: list[tuple[str, int]]) -> list[AclRegister]:
        """Return new versions of a table's rate limits.

        Raises ``BadRequest`` if a limit is invalid.
        """
        limits: list[AclRegister] = []
        for kind, limit in wanted:
            if problem := limit_error(kind, limit):
                raise problem
            subject = subject_of(table_id)
            version = self.next_version(self.users.right(subject, kind))
            limits.append(AclRegister(subject, kind, last=limit, version=version))
        return limits

    def _limit_differences(self, table_id: bytes, wanted: list[tuple[str, int]]) -> str:
        """Describe how a table's rate limits differ from ``wanted``.

        Returns an empty string if they match.
        """
        subject = subject_of(table_id)
        return ", ".join(
            f"its limit is {limit_text(kind, current) if current else 'none'}, "
            f"not {limit_text(kind, limit)}"
            for kind, limit in wanted
            if (current := self.users.limit(subject, kind)) != limit
        )

    def _change(
        self,
        client: ClientChannel,
        request: int,
        settings: TableSettings,
        limits: Sequence[AclRegister] = (),
    ) -> None:
        """Validate and store new settings and limits, and send them to all members."""
        self._check_change(settings)
        current = self._registry.by_id(settings.id)
        changed = [settings]
        if (
            limits
            and current is not None
            and current == msgspec.structs.replace(settings, version=current.version)
        ):
            # Only the rate limits change, so do not create a new version of the table's settings. A
            # new version could overwrite other clients' concurrent changes to the settings.
            settings, changed = current, []
        else:
            self.adopt(settings)
        self.learn([], limits)
        self.replicate(
            client, changed, limits, partial(self.described, client, request, [settings])
        )

    def _check_change(self, settings: TableSettings) -> None:
        """Raise ``Refused`` if settings are invalid, or cannot be stored now."""
        problem = settings_error(settings, self._shared.ring.n)
        current = self._registry.by_id(settings.id)
        wanted = settings.max_record_bytes
        # Always accept the table's current record size limit, even if the limit is above this
        # node's maximum. The limit might have been set through a node that allows larger records.
        current_max = 0 if current is None else current.max_record_bytes
        allowed = self._shared.config.record_bytes_max
        if wanted > max(allowed, RECORD_BYTES, current_max):
            problem = BadRequest(
                f"max_record_bytes={wanted} is too large: this node's settings allow {allowed}, "
                "because larger records could not be sent to other nodes. To allow more, raise "
                "value_bytes_max on all nodes"
            )
        if problem:
            raise problem
        self.check_writable()

    def check_writable(self) -> None:
        """Raise ``Overloaded`` if the store currently refuses writes."""
        if refusal := self._shared.store.refusal:
            raise Overloaded(str(refusal))

    def replicate(
        self,
        client: ClientChannel,
        tables: list[TableSettings],
        users: Sequence[AclRegister],
        respond: Callable[[list[int]], Message],
    ) -> None:
        """Send a local change to all members, and respond to the client once they confirm it.

        ``respond`` builds the response from the list of members that did not confirm.
        """
        self._spread(
            client, tables, users, lambda unreached: client.answer(encode(respond(unreached)))
        )

    def replicate_to_majority(
        self,
        client: ClientChannel,
        request: int,
        tables: list[TableSettings],
        users: Sequence[AclRegister],
        respond: Callable[[list[int]], Message],
    ) -> None:
        """Like ``replicate``, for a creation or a drop."""

        def on_finished(unreached: list[int]) -> None:
            client.answer(encode(respond(unreached)))

        self._spread_to_majority(client, request, tables, users, on_finished)

    def _spread(
        self,
        client: ClientChannel,
        tables: list[TableSettings],
        users: Sequence[AclRegister],
        on_finished: Callable[[list[int]], None],
    ) -> None:
        """Send settings to all members. ``on_finished`` must end the client's request."""
        update, waiting = TablesUpdate(0, tables, list(users)), dict.fromkeys(self._shared.peer_ids)
        self._begin(client, _PendingChange(update, on_finished, waiting, _Needs.REACHABLE))

    def _spread_to_majority(
        self,
        client: ClientChannel,
        request: int,
        tables: list[TableSettings],
        users: Sequence[AclRegister],
        on_confirmed: Callable[[list[int]], None],
    ) -> None:
        """Like ``_spread``, but the outcome is unknown unless most voters confirm the settings."""

        def on_finished(unreached: list[int]) -> None:
            if self._has_majority(change):
                on_confirmed(unreached)
                return
            late = unreached if change.on_disk else [*unreached, self._shared.me]
            text = (
                "the change has not reached a majority of the voters, because these did not "
                f"store it in time: {self.voters.names(late)}. It can still take effect; repeat it "
                "when they are available"
            )
            client.answer(unknown_frame(request, text, QUORUM_NOT_MET))

        update, waiting = TablesUpdate(0, tables, list(users)), dict.fromkeys(self._shared.peer_ids)
        change = _PendingChange(update, on_finished, waiting, _Needs.REACHABLE_AND_VOTERS)
        self._begin(client, change)

    def _begin(self, client: ClientChannel, change: _PendingChange) -> None:
        shared = self._shared
        self._changes[change] = None
        begin_request(client)
        self._send_round(change, shared.env.now + shared.config.request_timeout_ms * 1000)
        if not change.on_disk:
            shared.when_durable.then(partial(self._on_durable, change))

    def _send_round(self, change: _PendingChange, deadline: int) -> None:
        for member in change.waiting:
            self._send_change(member, change)
        end = self._shared.env.now + QUERY_TIMEOUT.us
        self._shared.timers.at(end, partial(self._on_round_end, change, deadline))

    def _on_round_end(self, change: _PendingChange, deadline: int) -> None:
        """Finish a change, unless it needs voters that are only slow, as after a pause."""
        voters = self.voters
        lacks_voters = change.needs is not _Needs.REACHABLE and not self._has_majority(change)
        has_time = self._shared.env.now + QUERY_TIMEOUT.us < deadline
        if change in self._changes and lacks_voters and has_time and voters.are_reachable:
            self._send_round(change, deadline)
        else:
            self.finish(change)

    def _has_majority(self, change: _PendingChange) -> bool:
        return self.voters.are_majority(change.confirmed, with_me=change.on_disk)

    def _on_durable(self, change: _PendingChange) -> None:
        change.on_disk = True
        self.finish_if_ready(change)

    def on_lost(self) -> None:
        """Finish the changes that were waiting only for members that are now unreachable."""
        for change in list(self._changes):
            self.finish_if_ready(change)

    def finish_if_ready(self, change: _PendingChange) -> None:
        """Finish a change if it is on disk and has all confirmations that it can wait for."""
        has_enough = change.needs is _Needs.VOTERS and self._has_majority(change)
        if has_enough or (change.on_disk and not any(map(self._is_reachable, change.waiting))):
            self.finish(change)

    def _is_reachable(self, member: int) -> bool:
        shared = self._shared
        if member in shared.env.on_demand:
            return member not in shared.members.gone
        link = shared.env.links.get(member)
        # ``link`` is None if the member has left the cluster since the change was sent.
        return link is not None and link.connected

    def finish(self, change: _PendingChange) -> None:
        """Respond to the client that requested a change, unless it already has its response."""
        if change not in self._changes:
            return
        del self._changes[change]
        unreached = [
            member for member in change.waiting if self._shared.ring.member(member) is not None
        ]
        change.on_finished(unreached)


def _read_space(store: Store, space: bytes) -> list[tuple[bytes, bytes]]:
    """Return all keys and values in ``space``, whose keys end in table ids or user names."""
    all_rows: list[tuple[bytes, bytes]] = []
    scanner = Scanner(store, space, space + BEYOND_IDS)
    while rows := scanner.read(ROWS_PER_READ):
        all_rows += rows
    return all_rows


def _check_fixed(table: TableSettings, wanted: TableSettings, specified: Container[str]) -> None:
    """Raise ``BadRequest`` if the client tries to change a fixed setting of an atomic table."""
    fixed = [name for name in FIXED_FOR_ATOMIC if name in specified]
    differences = [name for name in fixed if option_of(table, name) != option_of(wanted, name)]
    if differences:
        raise BadRequest(
            f"{' and '.join(differences)}: an atomic table always writes to the disks of a "
            "majority of owners; omit this setting"
        )


def _name_error(name: str) -> BadRequest | None:
    """Return an error if this name is not allowed for a new table, or else None."""
    if name in RESERVED_PATH_SEGMENTS:
        return BadRequest(
            f"{name!r} cannot be used as a table name, because it has a special meaning in "
            "URL paths"
        )
    return table_name_error(name)


def _no_table_named(name: str) -> str:
    return f"there is no table {name!r}"


def _cannot_tell(table: str) -> str:
    return f"this node cannot tell whether the table {table} exists"


def no_table(table_id: bytes) -> str:
    return (
        f"there is no table with the id {table_id.hex()}; it was dropped, or this node has "
        "not heard of it"
    )
