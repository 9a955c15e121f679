"""Replicas of one key without a network: the real code that creates and merges versions, on a dict.

A test can apply the events that happen to real nodes: puts, gets, replication of a record, dropped
replicas, wiped or rolled-back disks, clean and unclean restarts, and a cloned data directory.
"""

from types import SimpleNamespace
from typing import cast

from hypothesis import strategies as st

from kvorum.base.config import NodeConfig
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Resolution
from kvorum.model.records.causal_context import check_context, context_of_dots, context_of_record
from kvorum.model.records.hybrid_clock import HybridClock
from kvorum.model.records.merge import context_after_put, dot_set_of
from kvorum.model.records.record import LWW as LWW_RECORD
from kvorum.model.records.record import check_record, first_record, highest_clock
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record, record_of
from kvorum.model.records.version_vector import make_dot
from kvorum.model.request_settings import RequestSettings
from kvorum.model.tables import TableSettings
from kvorum.protocol.background.scheduler import BackgroundScheduler
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.health.conditions import Conditions
from kvorum.protocol.hints.hint_store import Hints
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.merge_remote import Merger
from kvorum.protocol.replicas.partition_state import Partitions
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.version_writer import CreatedVersion, NotWritten, VersionWriter
from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.storage.removed_values import RemovedValues
from kvorum.storage.store import Store
from kvorum.wire.client_frames import TOMBSTONE, PutRequest, put_frame
from kvorum.wire.framing import LENGTH_BYTES
from tests.support.fakes.recording import RecordingEnvironment, core_on
from tests.support.records import HASH_KEY, TABLE_ID, dot, value

PARTITION_KEY = b"alice"
KEY = engine_key(HASH_KEY, TABLE_ID, PARTITION_KEY, b"cart")
SIBLINGS = TableSettings("carts", TABLE_ID, 2, 2)
LWW = TableSettings("carts", TABLE_ID, 2, 2, Resolution.LWW)
NOBODY = b"\0" * 16
MINTED = 0  # Returned instead of an error code if the version was created.


class OneStore:
    """The part of a store that creating versions needs: records, a store id and increasing stamps.

    All stores of a test take their ids from the shared list ``tape``, so no id is used twice.
    """

    def __init__(self, tape: list[int]) -> None:
        self._tape = tape
        self.buffer = self
        self.removed_values = RemovedValues()
        self.freeze_bytes = self.limit_bytes = 0
        self.log = None
        self.start_count = 2
        self.nonce = bytes(8)
        self.writable = True
        self.volatile = False
        self.clean_start = False
        self.records: dict[bytes, bytes] = {}
        self.get = self.records.get
        self.put = self.records.__setitem__
        self.is_in_memory = self.records.__contains__
        self.identity = SimpleNamespace(earlier=())
        self.renew("new")

    def delete(self, key: bytes) -> None:
        self.records.pop(key, None)

    def scan(self, lo: bytes, hi: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        return [row for row in sorted(self.records.items()) if lo <= row[0] < hi][:limit]

    def drop_log_readers(self) -> None:
        """Do nothing, because this store has no write-ahead log."""

    def renew(self, reason: str) -> None:
        self._tape.append(len(self._tape) + 1)
        self.store_id = self._tape[-1].to_bytes(8, "big")
        self.stamp = 0

    @property
    def upcoming_stamp(self) -> int:
        return self.stamp + 1

    def next_stamp(self) -> int:
        self.stamp += 1
        return self.stamp


def mint(
    minter: VersionWriter,
    key: bytes,
    partition_key: bytes,
    table: TableSettings,
    context: bytes,
    tombstone: bool,
    ttl: int,
    put_id: bytes,
    content_type: bytes,
    value: bytes,
) -> CreatedVersion:
    """Create a version as a put with these fields would."""
    client, counter = put_id[:8], int.from_bytes(put_id[8:], "little")
    frame = put_frame(
        1,
        TOMBSTONE if tombstone else 0,
        table.id,
        partition_key,
        b"",
        context if table.resolution == Resolution.LWW else b"",
        value,
        content_type,
        client,
        counter,
        0,
        0,
        0,
        0,
        0,
        0,
    )
    return minter.create_version(
        key, RequestSettings(table), context, ttl, PutRequest(frame[LENGTH_BYTES:])
    )


class OneReplica:
    """One node's replica of the test key, across restarts and disk replacements."""

    def __init__(
        self,
        tape: list[int],
        minting: type[VersionWriter] = VersionWriter,
        table: TableSettings = SIBLINGS,
    ) -> None:
        self.tape = tape
        self.minting = minting
        self.table = table
        self.environment = RecordingEnvironment(1, (1,), NodeConfig(), iter(()))
        self.store = OneStore(tape)
        self.version = CreatedVersion(b"", 0, b"")  # The most recently created version.
        self.refusal = ""  # The error text of the most recently refused put.
        self._start()

    def _start(self) -> None:
        store = cast(Store, self.store)
        core = core_on(store, self.environment)
        core.clock = HybridClock(0, 60_000_000)
        core.clock.extend_lease(1 << 62)
        core.peer_clocks = PeerClocks(self.environment, 60_000_000, core.ring)
        core.background = BackgroundScheduler(core)
        partitions = core.partitions = Partitions(core)
        catch_up = core.catch_up = CatchUp(core, partitions, b"")
        records = core.records = RecordStore(core, catch_up, core.peer_clocks)
        generations = ReapGenerations(core, partitions, records, lambda *stale: None)
        core.reap_generations = generations
        core.version_writer = self.minter = self.minting(core, records, catch_up, core.peer_clocks)
        core.merger = self.merger = Merger(core, records, generations, self.minter)
        core.hints = Hints(core, records, self.minter, lambda: None, lambda _: None)
        conditions = Conditions(partitions.forbidden, partitions.bitmap, str)
        self.replica = ReplicaHandler(
            core,
            records,
            partitions,
            generations,
            self.merger,
            core.hints,
            conditions,
            lambda _: True,
        )
        core.replica_handler = self.replica

    @property
    def copy(self) -> bytes | None:
        return self.store.get(KEY)

    @property
    def record(self) -> bytes | None:
        copy = self.copy
        return None if copy is None else record_of(copy)

    def mint(
        self,
        key: bytes,
        partition_key: bytes,
        table: TableSettings,
        context: bytes,
        tombstone: bool,
        ttl: int,
        put_id: bytes,
        content_type: bytes,
        value: bytes,
    ) -> int:
        """Create a version. Returns ``MINTED``, or the error code if the put is refused."""
        try:
            self.version = mint(
                self.minter,
                key,
                partition_key,
                table,
                context,
                tombstone,
                ttl,
                put_id,
                content_type,
                value,
            )
        except NotWritten as refusal:
            self.refusal = refusal.text
            return refusal.code
        return MINTED

    def put(
        self, data: bytes, context: bytes = b"", tombstone: bool = False, put_id: bytes = NOBODY
    ) -> tuple[bytes, bytes]:
        """Write a value, and return its dot and the context that the writer receives."""
        if context:
            check_context(KEY, context)
        outcome = self.mint(
            KEY, PARTITION_KEY, self.table, context, tombstone, 0, put_id, b"", data
        )
        assert outcome == MINTED, self.refusal
        check_record(self.version.record)
        after = context_after_put(self.version.record, self.version.dot)
        return self.version.dot, context_of_dots(KEY, after, self.version.clock)

    def read(self) -> bytes:
        """Return the context of a get on this replica, which is empty if there is no record."""
        record = self.record
        return b"" if record is None else context_of_record(KEY, record, highest_clock(record))

    def receive(self, record: bytes | None) -> None:
        """Merge a record that another replica sent."""
        if record is not None:
            self.merger.merge_received(
                KEY, encode_stored_record(NO_LOCAL_DOT, PARTITION_KEY, record)
            )
            assert self.record is not None
            check_record(self.record)

    def restore(self, record: bytes) -> None:
        """Restore a record from a backup."""
        self.minter.restore_record(KEY, PARTITION_KEY, record)

    def drop(self) -> None:
        """Drop the record. The caller must have handed it to another replica first."""
        self.store.records.pop(KEY, None)

    def wipe(self) -> None:
        """Replace the disk with an empty one."""
        self.store = OneStore(self.tape)
        self._start()

    def restart(self, clean: bool, copy: bytes | None) -> None:
        """Restart with ``copy`` on disk, which must be the latest record after a clean stop."""
        store = OneStore(self.tape)
        if copy is not None:
            store.put(KEY, copy)
        if clean:
            store.store_id, store.stamp = self.store.store_id, self.store.stamp
            store.clean_start = True
        self.store = store
        self._start()


def dot_after_a_seen_one(store_id: bytes, record: bytes) -> bytes:
    """Break rule 3 on purpose: reuse any actor of this store that occurs in the record."""
    runs = dot_set_of(record).runs if record and not record[1] & LWW_RECORD else {}
    mine = [actor for actor in sorted(runs) if actor[:8] == store_id]
    return make_dot(mine[-1], runs[mine[-1]][-1][1] + 1) if mine else b""


@st.composite
def histories(draw: st.DrawFn) -> list[bytes]:
    """Generate a valid history of three replicas, and return every record that they held in it."""
    tape: list[int] = []
    replicas = [OneReplica(tape) for _ in range(3)]
    contexts = [b""]
    records: list[bytes] = []
    for action, target, source, which in draw(
        st.lists(
            st.tuples(st.integers(0, 3), st.integers(0, 2), st.integers(0, 2), st.integers(0, 9)),
            min_size=1,
            max_size=16,
        )
    ):
        replica = replicas[target]
        if action == 0:
            replica.receive(replicas[source].record)
        elif action == 1:
            contexts.append(replica.read())
        else:
            context = contexts[which % len(contexts)] if action == 2 else replica.read()
            contexts.append(replica.put(b"%d" % len(records), context, tombstone=which == 0)[1])
        if replica.record is not None:
            records.append(replica.record)
    return records or [first_record(value(dot(1, 1)))]
