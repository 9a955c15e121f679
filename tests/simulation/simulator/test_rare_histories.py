"""The checkers and the simulated operator cope with moments that few seeds reach."""

from kvorum.model.key_hashing import SPACE_HINTS
from kvorum.model.records.causal_context import context_of_dot
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas.partition_state import NOT_READY
from kvorum.simulator.checks.key_history import WrittenVersion
from kvorum.simulator.faults.membership_changes import DeclareLostRequest
from tests.support.scripts import NAMES, Stage


def written(cluster="cluster a b c n=3 r=2 w=3", *commands):
    """Return a stage on which one put has been acknowledged, and the version that it created."""
    stage = Stage()
    stage.play(cluster, *commands, "put a k=1", "pass 1s")
    (write,) = stage.world.history.writes.values()
    assert write.acked_at
    return stage, write.versions[0]


def test_node_that_missed_the_end_of_a_move_may_set_its_records_aside():
    stage, version = written("cluster a b c n=3 r=2 w=3", "propose a", "pass 2s")
    world, key = stage.world, version.write.key
    process, partition = world.process(1), world.ring.partition_of_engine_key(key)
    process.machine.released_in_epoch[partition] = world.ring.epoch
    del world.holders_of_topology(world.ring.epoch)[process.machine]
    process.node.partitions.current[partition] = NOT_READY
    process.store.delete(key)
    assert not world.failures


def test_sloppy_get_may_miss_a_write_that_a_damaged_owner_has_lost():
    stage, _ = written("cluster a b c n=3 r=2 w=2 checksums=off reads=sloppy", "cut c")
    stage.play("flush b", "stop b", "start b", "cut a b", "hide b k")
    stage.play("get b k r=1", "pass 3s", "get b k r=1", "pass 3s")
    assert "Found nothing" in stage.take_lines()[-1]
    assert not stage.world.failures


def test_owner_that_has_lost_a_delivered_hint_is_not_held_to_a_late_acknowledgment():
    stage, version = written("cluster a b c d n=3 r=2 w=3")
    world, key = stage.world, version.write.key
    owner = world.machines[world.ring.owners_of_engine_key(key)[0]]
    (fallback,) = world.ring.fallbacks(world.ring.partition_of_engine_key(key))
    delivery = owner, record_of(owner.process.stored(key)), world.schedule.now
    world.history.delivered_hints[fallback, key] = [delivery]
    stage.play("pass 1ms")
    owner.note_lost_record(key)
    assert world.checks._record_handed_off_copies(version.write, version, world.machines[fallback])
    assert not any(copy.alive for copy in owner.copies)


def test_put_acknowledges_the_attempt_that_its_node_had_first_if_timestamps_are_equal():
    stage, first = written()
    world, write = stage.world, first.write
    second = WrittenVersion(bytes(len(first.dot)), 1, first.encoded, write, 2, world.schedule.now)
    write.versions.append(second)
    context = context_of_dot(write.key, first.dot, first.order[0])
    assert world.checks._acknowledged_version(world.process(3), write, context) is first


def test_fallback_node_may_replace_a_hint_that_it_cannot_read():
    stage, version = written("cluster a b c d n=3 r=2 w=3")
    world, key = stage.world, version.write.key
    owners = world.ring.owners_of_engine_key(key)
    (fallback,) = world.ring.fallbacks(world.ring.partition_of_engine_key(key))
    first, second, down, name = (NAMES[member - 1] for member in (*owners, fallback))
    # The two owners do not see each other's writes, so the second hint lacks the first.
    stage.play(f"kill {down}", f"kill {second}", "pass 2s")
    stage.play(f"put {first} k=2 w=2", "pass 1s", f"flush {name}")
    machine, hint_key = world.machines[fallback], SPACE_HINTS + key[1:]
    assert hint_key in machine.engine.records
    machine.engine.unreadable.append((hint_key, hint_key + b"\0"))
    machine.has_damaged_files = True
    stage.play(f"kill {first}", f"start {second}", "pass 2s")
    for value in (3, 4):
        stage.play(f"put {second} k={value} w=2", "pass 2s")
    assert not world.failures


def test_operator_declares_a_region_lost_through_another_node_if_the_first_has_left():
    stage = Stage()
    stage.play("cluster a b c d n=1 r=1 w=1 regions=eu,us", "pass 3s", "leave c", "pass 20s")
    world = stage.world
    assert 3 not in world.machines
    stage.play("kill b", "kill d", "pass 10s")
    DeclareLostRequest(world, 3, ["us"], [world.machines[2], world.machines[4]])
    stage.play("pass 20s")
    assert list(world.ring.topology.regions) == ["eu"]
