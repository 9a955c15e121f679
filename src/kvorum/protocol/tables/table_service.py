"""Creates, changes and drops tables for clients, and keeps tables and users equal on all members.

Both form registries whose versions merge (``model/tables.py``, ``model/users.py``); this node
stores them under meta keys. A change is sent to every member at once, and gossip brings it to those
that were away. The client has its answer when the change is on this node's disk and every connected
member has confirmed it, or after one second. The answer names the members that have not confirmed.
"""

from collections.abc import Callable, Container, Sequence
from functools import partial
from typing import Final

import msgspec

from kvorum.config import RECORD_BYTES
from kvorum.errors import BadRequest, Overloaded, QuorumNotMet, Refused, UnknownTable
from kvorum.model.cluster.regions import home_of, region_name
from kvorum.model.key_hashing import blake2b
from kvorum.model.keyspace import SPACE_SWEPT, SPACE_TABLES, SPACE_USERS
from kvorum.model.quorum import FIRST_RESOLUTIONS, Durability, Resolution
from kvorum.model.rate_limits import limit_problem, limit_text, subject_of
from kvorum.model.tables import (
    DEFAULT_TABLE,
    DEFAULT_TABLE_ID,
    FIXED,
    FIXED_TEXT,
    MAX_ELEMENTS,
    TableSettings,
    difference,
    settings_problem,
    with_options,
)
from kvorum.model.users import Register, UserRegistry, register_problem
from kvorum.protocol.background_scheduler import BackgroundScheduler
from kvorum.protocol.clock_monitor import ClockLease
from kvorum.protocol.environment import ClientPort
from kvorum.protocol.feature import UNSUPPORTED_KIND, UnsupportedKind
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import Scanner
from kvorum.protocol.replicas.version_writer import VersionWriter
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.drop_cleanup import DropCleanup
from kvorum.protocol.tables.record_counts import Counting
from kvorum.storage.store import Store
from kvorum.wire.codec import encode
from kvorum.wire.messages import (
    Message,
    TableAnswer,
    TableCreate,
    TableDrop,
    TableList,
    TableQuery,
    TableSet,
    TablesUpdate,
    TablesUpdated,
)

BEYOND_IDS: Final = b"\xff" * 9  # above every table id, and every name of a user
CONFIRM_PATIENCE: Final = 1_000_000  # for the other members
TELLERS_MAX: Final = 3  # Gossip asks as many members after a start.
TABLES_MAX: Final = 10_000  # without dropped ones
PATH_STEPS: Final = (".", "..")  # names that URLs cannot carry
START_SLICE: Final = 10_000  # settings read at a time when a node starts

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(TableSettings).decode
_decode_register = msgspec.msgpack.Decoder(Register).decode


class _Change:
    """A client's change of tables or users, until the client has its answer."""

    __slots__ = ("answer", "client", "on_disk", "update", "waiting")

    def __init__(
        self,
        client: ClientPort,
        update: TablesUpdate,
        answer: Callable[[list[int]], Message],
        waiting: dict[int, None],
    ) -> None:
        self.client = client
        self.update = update  # what the other members are told
        self.answer = answer  # made of the members that have not confirmed in time
        self.waiting = waiting  # members that have not confirmed yet
        self.on_disk = False  # of this node


class Tables:
    """The tables and users as this node knows them.

    While a node was down, tables and users may have been added, and others removed. So after a
    start it asks other members first, and creates tables and lets clients log in when so many have
    answered that, with itself, they are more than half of all, or after a second. Else it could
    create a second table of one name, and the two would hide each other's records.
    """

    __slots__ = (
        "_awaiting",
        "_changes",
        "_lease",
        "_missing",
        "_number",
        "_records",
        "_registry",
        "_shared",
        "_tellers",
        "_version_writer",
        "counting",
        "dropped",
        "users",
    )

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
        self._records = records
        self._version_writer = version_writer
        self._lease = lease
        store, ring = shared.store, shared.ring
        self._number = 0
        self._changes: dict[int, _Change] = {}
        self._missing = min(len(ring.member_ids) // 2, TELLERS_MAX)  # answers after this start
        self._tellers: dict[int, None] = {}
        self._awaiting: list[Callable[[], None]] = []
        if self._missing:
            shared.timers.at(shared.env.now + CONFIRM_PATIENCE, self.wait_no_longer)
        self.users = UserRegistry()
        for _, encoded in _all_below(store, SPACE_USERS):
            self.users.merge(_decode_register(encoded))
        self._registry = shared.registry
        self.dropped = DropCleanup(shared, records, hints, background)
        self.counting = Counting(shared, records)
        for _, encoded in _all_below(store, SPACE_TABLES):
            self._merge(_decode(encoded))
        for key, _ in _all_below(store, SPACE_SWEPT):
            self.dropped.ids.pop(key[len(SPACE_SWEPT) :], None)
        self.dropped.wake()

    # After a start.

    @property
    def are_known(self) -> bool:
        """Whether enough members have told their tables and users, or time is up."""
        return not self._missing

    def when_known(self, go_on: Callable[[], None]) -> None:
        """Call ``go_on`` as soon as tables and users are known; at once if they are."""
        if self._missing:
            self._awaiting.append(go_on)
        else:
            go_on()

    def on_told(self, member: int) -> None:
        """Note that a member has sent all tables and users that are new here."""
        self._tellers[member] = None
        if self._missing and len(self._tellers) >= self._missing:
            self.wait_no_longer()

    def wait_no_longer(self) -> None:
        """Take what this node knows for all tables and users that there are."""
        self._missing = 0
        awaiting, self._awaiting = self._awaiting, []
        for go_on in awaiting:
            go_on()

    # What this node knows.

    @property
    def version(self) -> int:
        """A hash of all table settings, users, rights and limits known here."""
        return self._registry.version ^ self.users.version

    def live(self, table_id: bytes) -> TableSettings:
        """Return a table's settings. Raises ``UnknownTable`` if there is none, or none any more."""
        settings = self._registry.live(table_id)
        if settings is None:
            raise UnknownTable(no_table(table_id))
        return settings

    def everything(self) -> tuple[list[TableSettings], list[Register]]:
        """Return all tables and users, dropped and removed ones included."""
        return self._registry.all_settings(), self.users.all()

    def next_version(self, held: TableSettings | Register | None) -> tuple[int, int]:
        """Return a version for what this node changes, above that of what is there."""
        shared = self._shared
        clock = self._version_writer.plain_clock.tick(shared.env.wall)
        return max(clock, held.version[0] + 1 if held is not None else 0), shared.me

    def _merge(self, settings: TableSettings) -> bool:
        """Merge settings into the registry; return whether they were new."""
        changed = self._registry.merge(settings)
        if changed and settings.dropped:
            self.dropped.ids[settings.id] = None
        return changed

    def _adopt(self, settings: TableSettings) -> bool:
        """Merge settings; if they are new, store them, pass them on and return True."""
        if not self._merge(settings):
            return False
        self._shared.store.put(SPACE_TABLES + settings.id, _encode(settings))
        self._shared.broadcasts.enqueue(settings.id, settings)
        self._lease.renew()
        self.dropped.wake()
        return True

    # Messages of members.

    def on_open(self, member: int) -> None:
        """Send a newly connected member the changes that wait for it."""
        for change in self._changes.values():
            if member in change.waiting:
                self._shared.env.send(member, change.update)

    def send_all(self, member: int) -> None:
        """Send a member the settings of all tables, and all users."""
        self._number += 1
        self._shared.env.send(member, TablesUpdate(self._number, *self.everything()))

    def on_update(self, update: TablesUpdate) -> TablesUpdated:
        """Merge a member's settings; return the confirmation."""
        self.learn(update.tables, update.users)
        if not update.counts:
            return TablesUpdated(update.number)
        inventory = self._records.table_stats
        return TablesUpdated(update.number, inventory.sizes(), inventory.is_estimate)

    def learn(self, tables: Sequence[TableSettings], users: Sequence[Register] = ()) -> None:
        """Merge settings and registers, and store and pass on those that are new."""
        shared = self._shared
        for settings in tables:
            problem = settings_problem(settings, shared.ring.n)
            if problem:
                # Stored, it would fail every request for the table, and the next start.
                shared.env.report("table_refused", table=settings.name, reason=problem)
            elif self._adopt(settings):
                shared.env.report("table_learned", table=settings.name, dropped=settings.dropped)
        for register in users:
            problem = register_problem(register)
            if problem:
                shared.env.report("user_refused", reason=problem)
            elif self.users.merge(register):
                held = self.users.right(register.user, register.tables)
                assert held is not None
                name = f"{register.user}\0{register.tables}".encode()
                shared.store.put(SPACE_USERS + name, _encode(held))
                shared.broadcasts.enqueue(name, held)

    def on_updated(self, member: int, updated: TablesUpdated) -> None:
        """Take a member's confirmation.

        It also confirms all earlier changes: they were sent before on the same connection, and a
        new connection begins with all that wait for the member.
        """
        if not updated.number:
            self.counting.on_told(member, updated)
        for change in list(self._changes.values()):
            if change.update.number <= updated.number:
                change.waiting.pop(member, None)
                self.finish_if_ready(change)

    # Requests of clients.

    @property
    def changing(self) -> bool:
        """Whether any client waits for a change, or for a list."""
        return bool(self._changes or self._awaiting or self.counting.busy)

    def limits_of(self, tables: Sequence[TableSettings]) -> list[Register]:
        """Return the limits that hold for these tables."""
        limited = [table.id for table in tables if table.id in self.users.limited_tables]
        return [limit for table_id in limited for limit in self.users.limits(subject_of(table_id))]

    def on_query(self, client: ClientPort, query: TableQuery) -> None:
        """Answer with the table of a name."""
        settings = self._registry.by_name(query.name)
        if settings is None:
            raise UnknownTable(f"{_no_table_named(query.name)}; create it first")
        tables = list(self._registry.conflicts(query.name)) or [settings]
        client.send(encode(self.described(client, query.request, tables)))

    def on_list(self, client: ClientPort, query: TableList) -> None:
        """Answer with all tables, when their records are counted."""
        client.begin_request()
        self.counting.count(partial(self._answer_list, client, query.request))

    def _answer_list(self, client: ClientPort, request: int) -> None:
        client.answer(encode(self.described(client, request, self._registry.tables())))

    def described(
        self,
        client: ClientPort,
        request: int,
        tables: list[TableSettings],
        unreached: Sequence[int] = (),
    ) -> TableAnswer:
        """Return all that a client is told of tables.

        An older one, which could not read a new resolution, is told that siblings are kept.
        """
        conflicts = dict.fromkeys(
            [settings.name for settings in tables if self._registry.conflicts(settings.name)]
        )
        told = [
            table
            if client.resolutions >> table.resolution & 1
            else msgspec.structs.replace(table, resolution=Resolution.SIBLINGS)
            for table in tables
        ]
        return TableAnswer(
            request,
            told,
            list(unreached),
            list(conflicts),
            self.limits_of(tables),
            self.counting.sizes_of(tables),
            self.counting.is_about,
        )

    def on_create(self, client: ClientPort, wish: TableCreate) -> None:
        """Create a table. An existing one that has what the client asks for is returned as it is.

        What the client does not ask about may have been changed by somebody else, whose affair it
        is: a program that creates its tables at each start must not stop over that.
        """
        default = self._registry.live(DEFAULT_TABLE_ID)
        assert default is not None
        try:
            options = {"ttl_seconds": 0} | wish.options
            if wish.options.get("resolution") in ("set", "map"):
                options.setdefault("max_siblings", MAX_ELEMENTS)
            settings = msgspec.structs.replace(
                with_options(default, options),
                name=wish.name,
                id=self._shared.env.entropy(8),
                version=self.next_version(None),
            )
        except ValueError as error:
            raise BadRequest(str(error)) from None
        if settings.resolution == Resolution.ATOMIC:
            settings = self._as_atomic(settings, wish)
        limits = self._new_limits(settings.id, wish.limits)
        held = self._registry.by_name(wish.name)
        if held is not None:
            unlike = difference(held, settings, wish.options)
            unlike = unlike or self._other_limits(held.id, wish.limits)
            if unlike:
                raise BadRequest(
                    f"table {wish.name!r} exists with other settings (set_table() or kvorum table "
                    f"set changes any but resolution): {unlike}"
                )
            client.send(encode(self.described(client, wish.request, [held])))
            return
        if text := _unfit_name(wish.name) or self._unknown_resolution(settings.resolution):
            raise BadRequest(text)
        if len(self._registry.tables()) >= TABLES_MAX:
            text = f"there are {TABLES_MAX} tables already, which is the limit"
            raise Overloaded(text)
        if absent := self._absent_home():
            raise QuorumNotMet(
                f"{absent} does not answer, and may have a table {wish.name} already; nothing was "
                "created"
            )
        if not self.are_known:
            client.begin_request()
            self.when_known(partial(self._create_late, client, wish))
            return
        self._change(client, wish.request, settings, limits)

    def _absent_home(self) -> str:
        """Return the region that is home if this is another one, and nobody there answers."""
        shared = self._shared
        topology = shared.ring.topology
        home = home_of(topology.members, topology.voters)
        if home == shared.ring.region:
            return ""
        there = [each.id for each in topology.members if each.region == home]
        return "" if any(map(shared.env.reaches, there)) else region_name(home)

    def _unknown_resolution(self, resolution: Resolution) -> str:
        """Return why no table may have a resolution yet; empty if all members know it.

        A member that does not would treat the table's values as plain ones.
        """
        if isinstance(self._shared.kinds.get(resolution), UnsupportedKind):
            return UNSUPPORTED_KIND
        for member in self._shared.ring.topology.members:
            known = self._shared.peer_features.resolutions_of(member.id)
            if member.id != self._shared.me and not (known | FIRST_RESOLUTIONS) >> resolution & 1:
                kind = resolution.name.lower()
                why = (
                    "runs an older kvorum, which does not know it: upgrade it first"
                    if known
                    else "has not said yet whether it knows it: start it first"
                )
                return f"resolution {kind!r}: {member.name} {why}"
        return ""

    def _as_atomic(self, settings: TableSettings, wish: TableCreate) -> TableSettings:
        """Return the settings of a new atomic table. Raises ``BadRequest`` for some that none has.

        Its id follows from its name. So if two programs create it at two nodes that do not hear
        each other, it is one table all the same, and nothing can be sold in both.
        """
        shared = self._shared
        number, name = 0, settings.name.encode()
        while True:
            hashed = blake2b(name, digest_size=8, key=shared.ring.hash_key, salt=b"%d" % number)
            held = self._registry.by_id(hashed.digest())
            if held is None or (held.name == settings.name and not held.dropped):
                break
            number += 1
        majority = shared.ring.n // 2 + 1
        made = msgspec.structs.replace(
            settings,
            id=hashed.digest(),
            r=majority,
            w=majority,
            durability=Durability.QUORUM,
            sloppy=False,
        )
        _check_fixed(made, settings, wish.options)
        return made

    def _create_late(self, client: ClientPort, wish: TableCreate) -> None:
        """Create a table that has waited until all tables are known."""
        client.end_request()
        if client.closed:
            return
        try:
            self.on_create(client, wish)
        except Refused as error:
            client.refuse(wish.request, error)

    def on_set(self, client: ClientPort, wish: TableSet) -> None:
        """Change the settings of a table."""
        held = self._registry.by_name(wish.name)
        if held is None:
            raise UnknownTable(_no_table_named(wish.name))
        if wish.new_name:
            if wish.name == DEFAULT_TABLE:
                text = f"table {DEFAULT_TABLE!r} is always there and keeps its name"
            elif self._registry.by_name(wish.new_name) is not None:
                text = f"there is a table {wish.new_name!r} already"
            else:
                text = _unfit_name(wish.new_name)
            if text:
                raise BadRequest(text)
        try:
            settings = msgspec.structs.replace(
                with_options(held, wish.options),
                name=wish.new_name or held.name,
                version=self.next_version(held),
            )
        except ValueError as error:
            raise BadRequest(str(error)) from None
        if held.resolution == Resolution.ATOMIC:
            _check_fixed(held, settings, wish.options)
        limits = self._new_limits(held.id, wish.limits)
        self._change(client, wish.request, settings, limits)

    def on_drop(self, client: ClientPort, wish: TableDrop) -> None:
        """Drop a table."""
        held = self._registry.by_name(wish.name)
        conflicts = self._registry.conflicts(wish.name)
        if wish.table_id:
            held = self._registry.live(wish.table_id)
        elif conflicts:
            ids = ", ".join(settings.id.hex() for settings in conflicts)
            text = f"two tables carry the name {wish.name!r}; say which by its id: {ids}"
            raise BadRequest(text)
        if held is None or held.name != wish.name:
            raise UnknownTable(_no_table_named(wish.name))
        if held.name == DEFAULT_TABLE:
            text = f"table {DEFAULT_TABLE!r} is always there and cannot be dropped"
            raise BadRequest(text)
        # Older members must be able to read what is left of it.
        settings = msgspec.structs.replace(
            held, dropped=True, version=self.next_version(held), resolution=Resolution.SIBLINGS
        )
        limits = [(limit.tables, 0) for limit in self.limits_of([held])]
        self._change(client, wish.request, settings, self._new_limits(held.id, limits))

    def _new_limits(self, table_id: bytes, wanted: list[tuple[str, int]]) -> list[Register]:
        """Return new versions of limits. Raises ``BadRequest`` for one that there cannot be."""
        made: list[Register] = []
        for kind, limit in wanted:
            if problem := limit_problem(kind, limit):
                raise BadRequest(problem)
            subject = subject_of(table_id)
            version = self.next_version(self.users.right(subject, kind))
            made.append(Register(subject, kind, last=limit, version=version))
        return made

    def _other_limits(self, table_id: bytes, wanted: list[tuple[str, int]]) -> str:
        """Return which of some limits a table does not have, as text."""
        subject = subject_of(table_id)
        return ", ".join(
            f"its limit is {limit_text(kind, held) if held else 'none'}, "
            f"not {limit_text(kind, limit)}"
            for kind, limit in wanted
            if (held := self.users.limit(subject, kind)) != limit
        )

    def _change(
        self,
        client: ClientPort,
        request: int,
        settings: TableSettings,
        limits: Sequence[Register] = (),
    ) -> None:
        """Store new settings and limits and send them to all members, unless they are invalid."""
        problem = settings_problem(settings, self._shared.ring.n)
        held = self._registry.by_id(settings.id)
        wanted = settings.max_record_bytes
        stands = 0 if held is None else held.max_record_bytes  # another node may permit more
        allowed = self._shared.config.record_bytes_max
        if wanted > max(allowed, RECORD_BYTES, stands):
            problem = (
                f"max_record_bytes={wanted}: this node's settings allow {allowed}, "
                "so that other nodes can be sent the record; a larger value_bytes_max, on all "
                "nodes, allows more"
            )
        if problem:
            raise BadRequest(problem)
        self.check_writable()
        changed = [settings]
        if (
            limits
            and held is not None
            and held == msgspec.structs.replace(settings, version=held.version)
        ):
            # A new version of the same settings would undo what others change meanwhile.
            settings, changed = held, []
        else:
            self._adopt(settings)
        self.learn([], limits)
        self.tell(client, changed, limits, partial(self.described, client, request, [settings]))

    def check_writable(self) -> None:
        """Raise ``Overloaded`` if nothing can be changed now."""
        if refusal := self._shared.store.refusal:
            raise Overloaded(refusal)

    def tell(
        self,
        client: ClientPort,
        tables: list[TableSettings],
        users: Sequence[Register],
        answer: Callable[[list[int]], Message],
    ) -> None:
        """Tell all members of a change that this node has made, and answer the client then.

        ``answer`` returns the answer, given the members that have not confirmed.
        """
        shared = self._shared
        self._number += 1
        update = TablesUpdate(self._number, tables, list(users))
        change = _Change(client, update, answer, dict.fromkeys(shared.peer_ids))
        for member in change.waiting:
            shared.env.send(member, update)
        self._changes[self._number] = change
        client.begin_request()
        shared.timers.at(shared.env.now + CONFIRM_PATIENCE, partial(self.finish, change))
        shared.when_durable.then(partial(self._on_durable, change))

    def _on_durable(self, change: _Change) -> None:
        change.on_disk = True
        self.finish_if_ready(change)

    def on_lost(self) -> None:
        """Answer the changes that have only waited for a member that is unreachable now."""
        for change in list(self._changes.values()):
            self.finish_if_ready(change)

    def finish_if_ready(self, change: _Change) -> None:
        """Answer a change that is on disk and confirmed by all connected members."""
        if change.on_disk and not any(map(self._is_in_reach, change.waiting)):
            self.finish(change)

    def _is_in_reach(self, member: int) -> bool:
        shared = self._shared
        if member in shared.env.on_demand:
            return member not in shared.members.gone
        link = shared.env.links.get(member)
        return link is not None and link.connected  # Else it has left the cluster meanwhile.

    def finish(self, change: _Change) -> None:
        """Answer a change, unless that has been done."""
        if self._changes.pop(change.update.number, None) is None:
            return
        unreached = [each for each in change.waiting if self._shared.ring.member(each) is not None]
        change.client.answer(encode(change.answer(unreached)))


def _all_below(store: Store, space: bytes) -> list[tuple[bytes, bytes]]:
    """Return all rows under the prefix ``space``, which ids of tables or names of users follow."""
    found: list[tuple[bytes, bytes]] = []
    walk = Scanner(store, space, space + BEYOND_IDS)
    while rows := walk.read(START_SLICE):
        found += rows
    return found


def _check_fixed(table: TableSettings, wanted: TableSettings, given: Container[str]) -> None:
    """Raise ``BadRequest`` if a setting is given that no atomic table can have."""
    fixed = [name for name in FIXED if name in given]
    unlike = [name for name in fixed if getattr(table, name) != getattr(wanted, name)]
    if unlike:
        raise BadRequest(f"{' and '.join(unlike)}: {FIXED_TEXT}")


def _unfit_name(name: str) -> str:
    """Return why no new table may have a valid name; empty if it may."""
    if name in PATH_STEPS:
        return f"table name {name!r}: a step in the path of a URL, so HTTP cannot name it"
    return ""


def _no_table_named(name: str) -> str:
    return f"there is no table {name!r}"


def no_table(table_id: bytes) -> str:
    return f"there is no table with the id {table_id.hex()}; it was dropped, or never created here"
