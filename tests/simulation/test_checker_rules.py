"""Edge cases of the simulator's checkers.

Each test builds a state in which a checker could go wrong, either by reporting a node that kept
every guarantee or by missing a real violation.
"""

import pytest
from msgspec import structs

from kvorum.model.cluster.topology import PartitionEntry
from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.placement.legacy_fallbacks import entries_with_fallbacks
from kvorum.model.records.hint import Hint
from kvorum.model.records.merge import dot_set_of, values_by_dot
from kvorum.model.records.reapable import without_actors
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas.partition_state import NOT_READY
from kvorum.simulator.checks.writability import WritabilityChecker
from kvorum.simulator.runtime.process import Process
from kvorum.simulator.simulation import World
from tests.support.scripts import Stage


def test_who_is_to_stay_away_is_not_woken_by_the_end_of_an_earlier_pause() -> None:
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


def ended(value: str) -> World:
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


def test_a_tombstone_that_one_owner_has_reaped_is_as_good_as_nothing() -> None:
    """A reap round removes the tombstone one owner at a time, and the run may end in between."""
    assert ended("").failures == []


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


def let_go_everywhere(reaped: bool) -> tuple[Stage, bytes, Process, Hint]:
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
def test_a_hint_of_what_all_owners_have_let_go_of_is_owed_to_nobody(reaped: bool) -> None:
    """After a valid reap, no node needs to keep the tombstone."""
    stage, key, fallback, hint = let_go_everywhere(reaped)
    stage.world.history._check_evicted_hint(fallback, key, hint)
    shed = ["hint shed"] if not reaped else []
    assert stage.convicted == shed


def test_a_hint_of_a_dropped_table_is_owed_to_nobody() -> None:
    """The owners may drop the table after they have confirmed that they have the record."""
    stage, key, fallback, hint = let_go_everywhere(reaped=False)
    stage.world.checks.drop_begun["default"] = None
    stage.world.history._check_evicted_hint(fallback, key, hint)
    assert stage.world.failures == []


@pytest.mark.parametrize("now", ["last_owners", "keepers", "fallbacks"])
def test_who_was_asked_as_an_owner_counts_while_it_hands_over(now: str) -> None:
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
    assert stage.convicted == (["hint shed"] if now == "fallbacks" else [])


@pytest.mark.parametrize("since", [True, False])
def test_a_volatile_owner_may_forget_after_it_was_asked(since: bool) -> None:
    """A volatile owner loses all data when it restarts, which may happen before the eviction."""
    stage, key, fallback, told = let_go_everywhere(reaped=False)
    hint = Hint(2, 0, 0, told.owners, told.copy)
    fallback.node.eviction.queried_at = fallback.steady()
    for owner in stage.world.ring.owners_of_engine_key(key):
        process = stage.world.process(owner)
        process.machine.volatile = True
        process.began_at = stage.world.schedule.now + (1 if since else -1)
    stage.world.history._check_evicted_hint(fallback, key, hint)
    shed = [] if since else ["hint shed"]
    assert stage.convicted == shed


@pytest.mark.parametrize("volatile", [True, False])
@pytest.mark.parametrize("ended", [True, False])
def test_who_began_anew_in_memory_may_set_aside_what_it_took_in(
    volatile: bool, ended: bool
) -> None:
    """A reap may have happened in the meantime, while every node that knows of it is paused."""
    stage, key, _, _ = deleted_everywhere()
    process = stage.world.process(stage.world.ring.owners_of_engine_key(key)[0])
    process.machine.volatile = volatile
    process.machine.stopped_at = 0 if ended else -1
    process.node.partitions.current[stage.world.ring.partition_of_engine_key(key)] = NOT_READY
    process.store.delete(key)
    told = [] if volatile and ended else ["set aside"]
    assert stage.convicted == told


@pytest.mark.parametrize("rolled_back", [True, False])
def test_who_was_rolled_back_past_a_reap_may_write_what_it_still_has(rolled_back: bool) -> None:
    """The node may be isolated and not know of the reap."""
    stage, key, old, _ = deleted_everywhere()
    history = stage.world.history.keys[key]
    process = stage.world.process(stage.world.ring.owners_of_engine_key(key)[0])
    history.reap(history.mask_of_record(record_of(old)), stage.world.schedule.now)
    process.store.delete(key)
    stage.world.failures.clear()
    if rolled_back:
        process.machine._destroyed(since=0)
    stage.world.history._records.clear()
    process.store.put(key, old)
    undead = [] if rolled_back else ["undead"]
    assert stage.convicted == undead


def test_a_copy_that_was_never_alive_is_as_durable_as_what_covers_it() -> None:
    """A version that arrived already superseded must not be assumed to be on disk from an earlier
    run.
    """
    stage = Stage()
    stage.play("cluster a b c n=3 r=2 w=3", "put a k=1 as first", "pass 60ms")
    (key,) = stage.world.history.keys
    stage.play("put a k=2 with first", "pass 60ms")
    process = stage.world.process(2)
    first, second = stage.world.history.keys[key].mints
    position = process.dot_positions[second.dot]
    assert stage.world.history.position_of(process, second) == position
    del process.dot_positions[first.dot]
    assert stage.world.history.position_of(process, first) == position
    process.dot_positions.clear()
    assert stage.world.history.position_of(process, first) == -1


def test_a_hint_that_is_written_anew_is_not_taken_for_one_that_was_shed() -> None:
    """The eviction counter may have risen because of a damaged hint, which the
    checker cannot see.
    """
    stage, key, fallback, told = let_go_everywhere(reaped=False)
    hint = told.encode()
    fallback.store.put(SPACE_HINTS + key[1:], hint)
    fallback.env.counters.hints_shed += 1
    fallback.store.put(SPACE_HINTS + key[1:], hint)
    assert stage.world.failures == []
    fallback.env.counters.hints_shed += 1
    fallback.store.delete(SPACE_HINTS + key[1:])
    assert stage.convicted == ["hint shed"]


@pytest.mark.parametrize("rolled_back", [True, False])
def test_an_owner_whose_disk_was_put_back_may_know_less_than_it_stated(rolled_back: bool) -> None:
    """The tombstone may be reaped while another owner runs on data restored from a backup."""
    stage, key, old, _ = deleted_everywhere()
    first, second, _ = stage.world.ring.owners_of_engine_key(key)
    process, dropping = stage.world.process(first), stage.world.process(second)
    if rolled_back:
        process.machine._destroyed(since=0)
    process.store.put(key, old)
    # A different checker reports the older record, which is not the subject here.
    stage.world.failures.clear()
    dropping.store.delete(key)
    unproven = [] if rolled_back else ["reaped unproven"]
    assert stage.convicted == unproven


def test_a_get_may_lack_what_was_reaped_when_it_began_though_a_backup_brings_it_back() -> None:
    stage, key, _, _ = deleted_everywhere()
    history = stage.world.history.keys[key]
    machines = list(stage.world.machines.values())
    history.reap(1, 100)
    history.reap(2, 300)
    for machine in machines:
        machine.losses.append((200, 400))
    history.forget_reaps(machines, [], 400)
    assert history.reaped & 3 == 1
    assert [history.reaped_since(moment) & 3 for moment in (250, 400, 401)] == [3, 3, 1]


def test_who_holds_a_moving_partition_beside_its_owners_still_knows_what_was_reaped() -> None:
    stage, key, _, _ = deleted_everywhere()
    history = stage.world.history.keys[key]
    owner, keeper, *_ = stage.world.machines.values()
    history.reap(1, 100)
    owner.losses.append((0, 400))
    history.forget_reaps([owner], [keeper], 400)
    assert history.reaped & 1, "so no get need show it"
    assert history.brought_back & 1, "but the owner's backup may bring it back"


def test_a_value_that_one_owner_has_lost_is_still_missed() -> None:
    checkers = [failure.partition(":")[0] for failure in ended("1").failures]
    assert checkers[:2] == ["reaped alive", "unequal"]


def test_an_actor_that_one_owner_has_retired_is_not_missed() -> None:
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


def test_a_far_client_hears_that_nobody_knows_its_table_though_each_answer_is_late() -> None:
    """All disks with the table's settings were lost, so the checker accepts the refusal."""
    stage = Stage()
    stage.play("cluster a b c n=3 r=2 w=2", "table latest lww", "put a latest:k=1", "pass 1s")
    for node in "abc":
        stage.play(f"wipe {node}")
    for node in "abc":
        stage.play(f"start {node}")
    world = stage.world
    judge = WritabilityChecker(world)
    client = judge._connect()
    for member in world.machines:
        world.network.path(member, client.host).distance = 2_000_000
    judge.check_fully_healed()
    assert world.counts["puts after a heal"]
    assert world.failures == []


def test_a_region_of_new_disks_need_not_take_puts_until_a_lost_one_is_given_up() -> None:
    """Only the destroyed region knew the reap generation, and it has not been declared lost."""
    stage = Stage()
    stage.play("cluster a b c d n=2 r=2 w=2 regions=eu,us", "put a k=1", "pass 1s")
    judge = WritabilityChecker(stage.world)
    stage.play("wipe a", "wipe c")
    assert judge._choose([]), "it learns the generation from the other one"
    for node in (2, 4):
        stage.world.machines[node].kill()
        stage.world.machines[node].should_run = False
    assert not judge._choose([])


def test_no_put_is_expected_of_a_region_whose_machines_are_destroyed() -> None:
    stage = Stage()
    stage.play("cluster a b c d n=2 r=2 w=2 regions=eu,us", "put a k=1", "pass 1s")
    judge = WritabilityChecker(stage.world)
    assert judge._choose([])
    for node in (1, 3):
        stage.world.machines[node].kill()
        stage.world.machines[node].should_run = False
    assert not judge._choose([])
