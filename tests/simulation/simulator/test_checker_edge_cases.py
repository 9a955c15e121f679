"""Edge cases of the simulator's checkers.

Each test builds a state in which a checker could go wrong, either by reporting a node that kept
every guarantee or by missing a real violation.
"""

import pytest
from msgspec import structs

from kvorum.model.cluster.topology import PartitionEntry
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks
from kvorum.model.records.hint import Hint
from kvorum.model.records.merge import dot_set_of, values_by_dot
from kvorum.model.records.reapable import without_actors
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas.partition_state import NOT_READY
from kvorum.simulator.checks.requests.writability import WritabilityChecker
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.run import run_seed
from kvorum.simulator.runtime.ledger import Cause, Loss
from kvorum.simulator.runtime.process import Process
from kvorum.simulator.simulation import World
from tests.support.scripts import Stage


def test_healing_simulated_faults_does_not_resume_a_node_meant_to_stay_down() -> None:
    stage = Stage()
    stage.do("cluster a b c n=3 r=2 w=2")
    world = stage.world
    machine = world.machines[2]
    machine.pause()
    world.until_healed(1_000_000, machine.resume)
    machine.should_run = False
    world.heal("all else")
    assert machine.paused
    machine.should_run = True
    world.heal()
    assert not machine.paused


def drop_on_one_owner(value: str) -> World:
    """Replicate a key (a tombstone if ``value`` is empty), drop it on one owner, and run the
    checks.
    """
    stage = Stage()
    stage.play("cluster a b c n=3 r=2 w=3", f"put a k={value} as first", "pass 60ms")
    if not value:
        stage.do("delete a k with first")
        stage.do("pass 60ms")
    (key,) = stage.world.history.keys
    process = stage.world.process(1)
    process.store.delete(key)
    stage.world.checks.check_final_state()
    return stage.world


def test_checker_accepts_a_tombstone_that_only_one_owner_has_removed() -> None:
    """A reap round removes the tombstone one owner at a time, and the run may end in between."""
    assert drop_on_one_owner("").failures == []


def deleted_everywhere() -> tuple[Stage, bytes, bytes, bytes]:
    """Write and delete a key. Return the stage, the engine key, the old record and
    the tombstone.
    """
    stage = Stage()
    stage.play("cluster a b c d n=3 r=2 w=3", "put a k=1 as first", "pass 60ms")
    (key,) = stage.world.history.keys
    owner = stage.world.process(stage.world.ring.owners_of_engine_key(key)[0])
    old = owner.store.get(key) or b""
    stage.play("delete a k with first", "pass 60ms")
    assert stage.world.failures == []
    return stage, key, old, owner.store.get(key) or b""


def remove_tombstone_everywhere(reaped: bool) -> tuple[Stage, bytes, Process, Hint]:
    """Remove a tombstone from all owners. Also return a fallback node and a hint of the delete.

    If ``reaped`` is false, the checker does not regard the removal as a valid reap.
    """
    stage, key, _, deleted = deleted_everywhere()
    ring = stage.world.ring
    owners = ring.owners_of_engine_key(key)
    for owner in owners:
        process = stage.world.process(owner)
        process.store.delete(key)
    if not reaped:
        stage.world.history.keys[key].reaped = 0
    fallback = stage.world.process(ring.fallbacks(ring.partition_of_engine_key(key))[0])
    return stage, key, fallback, Hint(2, 2, 0, owners[:1], deleted)


@pytest.mark.parametrize("reaped", [True, False])
def test_checker_allows_evicting_a_tombstone_hint_once_the_tombstone_is_purged(
    reaped: bool,
) -> None:
    """After a valid reap, no node needs to keep the tombstone."""
    stage, key, fallback, hint = remove_tombstone_everywhere(reaped)
    stage.world.history._check_evicted_hint(fallback, key, hint)
    shed = ["hint shed"] if not reaped else []
    assert stage.failed_checkers == shed


def test_checker_allows_evicting_a_hint_for_a_dropped_table() -> None:
    """The owners may drop the table after they have confirmed that they have the record."""
    stage, key, fallback, hint = remove_tombstone_everywhere(reaped=False)
    stage.world.checks.drop_begun["default"] = 0
    stage.world.history._check_evicted_hint(fallback, key, hint)
    assert stage.world.failures == []


@pytest.mark.parametrize("now", ["last_owners", "keepers", "fallbacks"])
def test_checker_allows_hint_eviction_if_a_previous_owner_holds_the_record(now: str) -> None:
    """The partition may move between an owner's confirmation and the eviction of the hint."""
    stage, key, _, deleted = deleted_everywhere()
    ring = stage.world.ring = stage.world.ring.copy(0)
    number = ring.partition_of_engine_key(key)
    owners, newcomer = ring.owners(number), ring.fallbacks(number)[0]
    entries = list(entries_with_fallbacks(ring.topology))
    entries[number] = PartitionEntry((newcomer,), epoch=2, **{now: owners})
    ring.apply_topology(
        structs.replace(ring.topology, format=2, epoch=2, partitions=tuple(entries))
    )
    hint = Hint(2, 0, 0, owners[:1], deleted)
    stage.world.history._check_evicted_hint(stage.world.process(newcomer), key, hint)
    assert stage.failed_checkers == (["hint shed"] if now == "fallbacks" else [])


@pytest.mark.parametrize("since", [True, False])
def test_checker_tolerates_record_loss_on_an_in_memory_node_after_hint_eviction(
    since: bool,
) -> None:
    """A volatile owner loses all data when it restarts, which may happen before the eviction."""
    stage, key, fallback, original_hint = remove_tombstone_everywhere(reaped=False)
    hint = Hint(2, 0, 0, original_hint.owners, original_hint.copy)
    fallback.node.hint_eviction.queried_at = fallback.steady()
    for owner in stage.world.ring.owners_of_engine_key(key):
        process = stage.world.process(owner)
        process.machine.volatile = True
        stopped_at = stage.world.schedule.now + (1 if since else -1)
        stage.world.ledger.record(process.machine, Loss(Cause.MEMORY, stopped_at))
    stage.world.history._check_evicted_hint(fallback, key, hint)
    shed = [] if since else ["hint shed"]
    assert stage.failed_checkers == shed


@pytest.mark.parametrize("volatile", [True, False])
@pytest.mark.parametrize("ended", [True, False])
def test_only_a_restarted_in_memory_node_may_quarantine_records(
    volatile: bool, ended: bool
) -> None:
    """A reap may have happened in the meantime, while every node that knows of it is paused."""
    stage, key, _, _ = deleted_everywhere()
    process = stage.world.process(stage.world.ring.owners_of_engine_key(key)[0])
    process.machine.volatile = volatile
    if ended:
        process.machine._note_stop(process)
    process.node.partitions.current[stage.world.ring.partition_of_engine_key(key)] = NOT_READY
    process.store.delete(key)
    expected = [] if volatile and ended else ["set aside"]
    assert stage.failed_checkers == expected


@pytest.mark.parametrize("rolled_back", [True, False])
def test_only_a_rolled_back_node_may_store_a_deleted_value_again(rolled_back: bool) -> None:
    """The node may be isolated and not know of the reap."""
    stage, key, old, _ = deleted_everywhere()
    history = stage.world.history.keys[key]
    process = stage.world.process(stage.world.ring.owners_of_engine_key(key)[0])
    history.reap(history.mask_of_record(record_of(old)), stage.world.schedule.now)
    process.store.delete(key)
    stage.world.failures.clear()
    if rolled_back:
        process.machine.note_loss(Cause.ROLLBACK)
    stage.world.history._records.clear()
    process.store.put(key, old)
    undead = [] if rolled_back else ["undead"]
    assert stage.failed_checkers == undead


def test_checker_does_not_assume_that_a_superseded_version_reached_disk() -> None:
    """A version that arrived already superseded must not be assumed to be on disk from an earlier
    run.
    """
    stage = Stage()
    stage.play("cluster a b c n=3 r=2 w=3", "put a k=1 as first", "pass 60ms")
    (key,) = stage.world.history.keys
    stage.play("put a k=2 with first", "pass 60ms")
    process = stage.world.process(2)
    first, second = stage.world.history.keys[key].versions
    position = process.dot_positions[second.dot]
    assert stage.world.history.position_of(process, second) == position
    del process.dot_positions[first.dot]
    assert stage.world.history.position_of(process, first) == position
    process.dot_positions.clear()
    assert stage.world.history.position_of(process, first) == -1


def test_rewritten_hint_is_not_mistaken_for_an_evicted_hint() -> None:
    """The eviction counter may have risen because of a damaged hint, which the
    checker cannot see.
    """
    stage, key, fallback, original_hint = remove_tombstone_everywhere(reaped=False)
    hint = original_hint.encode()
    fallback.store.put(SPACE_HINTS + key[1:], hint)
    fallback.env.counters.hints_shed += 1
    fallback.store.put(SPACE_HINTS + key[1:], hint)
    assert stage.world.failures == []
    fallback.env.counters.hints_shed += 1
    fallback.store.delete(SPACE_HINTS + key[1:])
    assert stage.failed_checkers == ["hint shed"]


@pytest.mark.parametrize("rolled_back", [True, False])
def test_checker_accepts_tombstone_removal_that_a_rolled_back_replica_missed(
    rolled_back: bool,
) -> None:
    """The tombstone may be reaped while another owner runs on data restored from a backup."""
    stage, key, old, _ = deleted_everywhere()
    first, second, _ = stage.world.ring.owners_of_engine_key(key)
    process, dropping = stage.world.process(first), stage.world.process(second)
    if rolled_back:
        process.machine.note_loss(Cause.ROLLBACK)
    process.store.put(key, old)
    # A different checker reports the older record, which is not the subject here.
    stage.world.failures.clear()
    dropping.store.delete(key)
    unproven = [] if rolled_back else ["reaped unproven"]
    assert stage.failed_checkers == unproven


def test_checker_lets_reads_omit_deleted_versions_that_a_backup_later_restores() -> None:
    stage, key, _, _ = deleted_everywhere()
    history = stage.world.history.keys[key]
    machines = list(stage.world.machines.values())
    history.reap(1, 100)
    history.reap(2, 300)
    for machine in machines:
        stage.world.ledger.record(machine, Loss(Cause.ROLLBACK, 400, kept_until=200))
    history.forget_reaps(machines, [], 400)
    assert history.reaped & 3 == 1
    assert [history.reaped_since(moment) & 3 for moment in (250, 400, 401)] == [3, 3, 1]


def test_previous_owner_remembers_tombstone_removal_after_the_owner_is_rolled_back() -> None:
    stage, key, _, _ = deleted_everywhere()
    history = stage.world.history.keys[key]
    owner, keeper, *_ = stage.world.machines.values()
    history.reap(1, 100)
    stage.world.ledger.record(owner, Loss(Cause.ROLLBACK, 400, kept_until=0))
    history.forget_reaps([owner], [keeper], 400)
    assert history.reaped & 1, "so no get need show it"
    assert history.brought_back & 1, "but the owner's backup may bring it back"


def test_checker_reports_a_live_value_that_one_owner_has_lost() -> None:
    checkers = [failure.partition(":")[0] for failure in drop_on_one_owner("1").failures]
    assert checkers[:2] == ["reaped alive", "unequal"]


def test_checker_accepts_a_writer_id_that_only_one_owner_has_retired() -> None:
    """The other owners may not have retired the actor yet."""
    stage = Stage()
    stage.play(
        "cluster a b c n=3 r=2 w=3",
        "put a k=1 as first",
        "pass 60ms",
        "put b k=2 with first",
        "pass 60ms",
    )
    (key,) = stage.world.history.keys
    process = stage.world.process(3)
    copy = process.store.get(key) or b""
    record = record_of(copy)
    (dot,) = values_by_dot(record)
    retired = [actor for actor in dot_set_of(record).runs if actor != dot[:12]]
    assert len(retired) == 1
    less = without_actors(record, retired)
    assert less != record
    process.store.put(key, copy[: -len(record)] + less)
    stage.world.checks.check_final_state()
    assert stage.world.failures == []


def test_writability_checker_accepts_a_lost_table_despite_slow_responses() -> None:
    """All disks with the table's settings were lost, so the checker accepts the refusal."""
    stage = Stage()
    stage.play("cluster a b c n=3 r=2 w=2", "table latest lww", "put a latest:k=1", "pass 1s")
    for node in "abc":
        stage.play(f"wipe {node}")
    for node in "abc":
        stage.play(f"start {node}")
    world = stage.world
    checker = WritabilityChecker(world)
    client = checker._connect()
    for member in world.machines:
        world.network.path(member, client.host).distance = 2_000_000
    checker.check_fully_healed()
    assert world.counts["puts after a heal"]
    assert world.failures == []


def test_wiped_region_may_refuse_puts_until_the_other_region_is_declared_lost() -> None:
    """Only the destroyed region knew the reap generation, and it has not been declared lost."""
    stage = Stage()
    stage.play("cluster a b c d n=2 r=2 w=2 regions=eu,us", "put a k=1", "pass 1s")
    checker = WritabilityChecker(stage.world)
    stage.play("wipe a", "wipe c")
    (write,) = checker._choose([])
    assert not checker._exemption(stage.world.ring, write, []), "eu can ask us for the generation"
    for node in (2, 4):
        stage.world.machines[node].kill()
        stage.world.machines[node].should_run = False
    assert checker._exemption(stage.world.ring, write, []) is Exemption.EMPTY_REPLICAS


def test_checker_does_not_expect_a_destroyed_region_to_accept_writes() -> None:
    stage = Stage()
    stage.play("cluster a b c d n=2 r=2 w=2 regions=eu,us", "put a k=1", "pass 1s")
    checker = WritabilityChecker(stage.world)
    assert checker._choose([])
    for node in (1, 3):
        stage.world.machines[node].kill()
        stage.world.machines[node].should_run = False
    assert not checker._choose([])


@pytest.mark.long
def test_hint_does_not_need_the_quorum_of_a_write_that_its_node_has_handed_over() -> None:
    """An owner acknowledges a write with w=3, and after a move evicts a hint with w=1."""
    assert not run_seed(97100019).failures
