"""Tests the hint store: accepting hints, loading them after a restart, and handling corruption."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import (
    NO_LOCAL_DOT,
    encode_stored_record,
    local_dot_of,
    record_of,
)
from kvorum.protocol.hints.hint_store import AGE_SHIFT, HINTS_PER_LOAD_STEP
from kvorum.storage.engine import EngineFailed, EngineFull
from kvorum.storage.flush import drain
from kvorum.wire.batch_client import (
    LATER,
    NOT_ASSIGNED,
    NOT_READY,
    OK,
    OP_HEADER_BYTES,
    RECORD_DAMAGED,
    STALE_GENERATION,
    UNWRITABLE,
    pack_hint,
)
from tests.support.fakes.hints import HintHolder
from tests.support.members import with_entry
from tests.support.records import BOOK, PEN, value

OUTAGE_ERROR = "the server is gone"


def test_hint_is_accepted_only_by_a_fallback_node_and_only_for_an_owner() -> None:
    keeper = HintHolder(hints=0)
    assert keeper.keep(keeper.owned_key(False), owner=1) == NOT_ASSIGNED
    assert "member 1 does not own" in keeper.hints.refusal
    assert keeper.keep(keeper.owned_key(), owner=2) == NOT_ASSIGNED
    assert "not a fallback node" in keeper.hints.refusal
    assert keeper.hints.count == 0


def test_hints_are_checked_for_missed_tombstone_removals_just_like_records() -> None:
    keeper = HintHolder()
    (name,) = keeper.hinted
    key, partition = keeper.key(name), keeper.partition_of(name)

    def sent(generation: int) -> int:
        entry = pack_hint(
            key, 2, 2, 1, encode_stored_record(NO_LOCAL_DOT, name, BOOK), 0, generation
        )
        keeper.node.replica_handler.begin()
        return keeper.node.replica_handler.on_hint(
            key, entry[OP_HEADER_BYTES + len(key) :], 0, generation
        )

    assert sent(5 << 16) == LATER
    keeper.node.reap_generations.enter(partition, 1 << 16 | 2, 0)
    assert sent(0) == STALE_GENERATION
    assert sent(1 << 16 | 2) == OK
    keeper.node.partitions.current[partition] = -1
    assert sent(0) == NOT_READY


def test_hint_index_is_rebuilt_incrementally_in_age_order_after_restart() -> None:
    keeper = HintHolder(hints=0)
    names = keeper.owned_keys(2 * HINTS_PER_LOAD_STEP, owned=False)
    for name in names:
        assert keeper.keep(name) == OK
        keeper.env.wall += 1 << AGE_SHIFT

    def index() -> tuple[int, int, list[bytes]]:
        backlog = keeper.hints.backlog(2)
        return keeper.hints.bytes, backlog.bytes, backlog.oldest_keys(0, 1000)

    before, partition = index(), keeper.partition_of(names[0])
    partition_keys = sorted(keeper.hints.keys_of(partition))
    keeper.sync()
    keeper.restart()
    assert not keeper.hints.loaded
    assert sorted(keeper.hints.keys_of(partition)) == partition_keys, (
        "the keys are available during loading"
    )
    while not keeper.hints.loaded:
        keeper.hints.load()
    assert index() == before
    assert sorted(keeper.hints.keys_of(partition)) == partition_keys


def damage(keeper: HintHolder) -> bytes:
    """Flip a bit of the first hint in the engine, and return the hint's key."""
    key = keeper.key(keeper.hinted[0])
    assert drain(keeper.store.buffer)
    damaged = bytearray(keeper.engine.records[SPACE_HINTS + key[1:]])
    damaged[-1] ^= 1
    keeper.engine.records[SPACE_HINTS + key[1:]] = bytes(damaged)
    return key


def test_corrupt_hint_is_not_served_and_its_replacement_keeps_its_owners() -> None:
    keeper = HintHolder()
    keeper.sync()
    keeper.restart()
    key = damage(keeper)
    assert keeper.node.replica_handler.on_get(key, 0, 0, False) == RECORD_DAMAGED
    assert keeper.hints.read(key, keeper.hinted[0]) == b""
    assert keeper.keep(keeper.hinted[0], PEN, owner=3) == OK
    hint = keeper.hints.hint(key)
    assert hint.owners == (2, 3)


def test_corrupt_hint_is_discarded_only_when_the_disk_is_writable() -> None:
    """Otherwise the hint would reappear at the next start, without being in any index."""
    keeper = HintHolder(hints=2)
    keeper.sync()
    keeper.restart()
    key = damage(keeper)
    keeper.restart()
    keeper.disk.free_bytes = 0
    keeper.store.put(b"\0x", b"x")
    assert not keeper.store.end_turn()
    for _ in range(3):
        keeper.hints.load()
    assert not keeper.hints.loaded
    assert keeper.hints.holds(key)
    keeper.disk.free_bytes = 1 << 30
    assert keeper.store.end_turn()
    keeper.hints.load()
    assert keeper.hints.loaded
    assert not keeper.hints.holds(key)
    assert keeper.hints.holds(keeper.key(keeper.hinted[1]))


def test_node_renews_its_identity_if_a_hint_shows_that_it_lost_its_own_write() -> None:
    """Rule 4 of ``version_writer.py`` also applies to hints, which have their own local actor."""
    keeper = HintHolder(hints=0)
    for owner in (3, 4):
        keeper.disconnect(owner)
    name = keeper.owned_key(False)
    keeper.put(key=name, w=1, durability=0)
    local_dot = local_dot_of(keeper.node.records.get_hinted(keeper.key(name)) or b"")
    assert local_dot[:8] == keeper.store.store_id
    later = local_dot[:12] + (9).to_bytes(4, "big")
    assert keeper.keep(name, first_record(value(later, b"from the future"))) == OK
    assert keeper.store.store_id != local_dot[:8]
    assert keeper.env.counters.incarnations_ended == 1


# If the engine's server becomes unavailable during a read, no hint is lost or treated as corrupt.


class EngineOutageScenario(HintHolder):
    """A node with a hint that has been flushed to the engine, which can become unavailable."""

    def __init__(self, n: int = 3) -> None:
        super().__init__(hints=0, n=n)
        self.name = next(key for key in self.owned_keys(99, False) if 1 in self.fallbacks_of(key))
        self.owner = self.owners_of(self.name)[0]
        assert self.keep(self.name, owner=self.owner) == OK
        self.held = self.stored()
        self.store.put(b"\x09", b"another")
        drain(self.store.buffer)

    def stored(self) -> bytes | None:
        return self.store.get(SPACE_HINTS + self.key(self.name)[1:])

    @contextmanager
    def engine_outage(self, returns: bool = False) -> Iterator[None]:
        """Make the next engine read fail.

        The engine recovers at the end of the block, or right after that read if ``returns`` is
        true.
        """

        def leave(_: bytes) -> bytes | None:
            if returns:
                patch.undo()
                raise EngineFull(OUTAGE_ERROR)
            self.engine.away = OUTAGE_ERROR
            raise EngineFailed(OUTAGE_ERROR)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.store.buffer, "_engine_get", leave)
            yield
        self.engine.away = ""
        assert self.store.writable

    def move(self, owners: tuple[int, ...], fallbacks: tuple[int, ...], returns: bool) -> None:
        """Move the partition to other owners while the engine is unavailable."""
        topology = with_entry(
            self.node.ring.topology,
            self.partition_of(self.name),
            owners=owners,
            fallbacks=fallbacks,
        )
        self.learn(topology)
        with self.engine_outage(returns):
            self.node.handoff.work_for(1000)
            assert self.hints.outdated
        self.node.handoff.work_for(1000)
        assert not self.hints.outdated


def test_hint_is_neither_changed_nor_discarded_during_engine_outage() -> None:
    keeper = EngineOutageScenario()
    with keeper.engine_outage():
        assert keeper.keep(keeper.name, PEN, owner=keeper.owner) == UNWRITABLE
        assert keeper.hints.refusal == OUTAGE_ERROR
        keeper.hints.discard_damaged(keeper.key(keeper.name))
        keeper.disconnect(3)
        keeper.disconnect(4)
        keeper.put(keeper.name, w=1, durability=0)
        assert keeper.client.refused().text.startswith(OUTAGE_ERROR), "puts are refused too"
    assert keeper.stored() == keeper.held
    assert keeper.env.counters.hints_damaged == 0


@pytest.mark.parametrize("returns", [False, True])
def test_hint_is_readdressed_to_new_owners_after_engine_outage(returns: bool) -> None:
    keeper = EngineOutageScenario()
    others = tuple(member for member in (2, 3, 4) if member != keeper.owner)
    keeper.move(others, (1,), returns)
    hint = keeper.hints.hint(keeper.key(keeper.name))
    assert hint.owners == others


@pytest.mark.parametrize("returns", [False, True])
def test_sole_owner_turns_its_hint_into_a_record_once_storage_recovers(returns: bool) -> None:
    keeper = EngineOutageScenario(n=1)
    keeper.move((1,), (2, 3, 4), returns)
    assert record_of(keeper.store.get(keeper.key(keeper.name)) or b"") == BOOK
