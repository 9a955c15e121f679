"""Scripted scenarios in which replicated stores are known to go wrong. Each tests one rule.

At the end of a scenario all faults are healed, the replicas must converge without a read, every key
is read from all its owners, and the checkers verify the final state. Most scenarios run twice: with
the real code, where they must pass, and with a deliberate mistake that breaks the rule, which must
be caught.
"""

import copy
from collections.abc import Callable

import pytest

from kvorum.base.thresholds import REAP_KEYS_MAX
from kvorum.features.tombstones.reap_rounds import ReapRound, ReapRounds
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.protocol.replicas import merge_remote
from kvorum.protocol.replicas.due_index import REAP
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.replicas.version_writer import VersionWriter
from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.wire.messages.reaping import GenerationQuery, ReapPrepare, ReapPrepareResponse
from tests.simulation.mistakes.core import (
    Mistake,
    Patch,
    applies_changes_to_any_topology,
    decides_with_one_vote,
    founds_its_cluster_at_every_start,
    misses_a_disk_rollback,
    never_catches_up,
    never_hands_off,
    never_runs_anti_entropy,
    pops_abandoned_entries_early,
    reaps_lww_tombstones_too_early,
    reuses_one_actor_stamp,
    reuses_the_store_id,
    waits_for_a_sync_that_never_comes,
)
from tests.support.fakes.replicas import dot_after_a_seen_one
from tests.support.scripts import NAMES, Stage, scenario_failures

Scenario = Callable[[Stage], None]


def values(stage: Stage, name: str = "k") -> dict[str, list[str]]:
    """Return the values of a key on each running owner. A tombstone appears as ``deleted``."""
    by_node: dict[str, list[str]] = {}
    key = stage._engine_key(name)
    for member in stage.world.ring.owners_of_engine_key(key):
        machine = stage.world.machines[member]
        if machine.process is not None:
            stored = machine.process.store.get(key)
            packed_values = split_values(record_of(stored)) if stored else ()
            siblings = [Value(packed) for packed in packed_values]
            by_node[machine.name] = sorted(
                "deleted" if sibling.tombstone else sibling.data.decode() for sibling in siblings
            )
    return by_node


def all_owners_have(stage: Stage, expected: list[str], name: str = "k") -> bool:
    """Return whether every owner is running and stores exactly the expected values."""
    by_node = values(stage, name)
    return len(by_node) == stage.run.plan.n and all(
        stored == expected for stored in by_node.values()
    )


def enable_anti_entropy(stage: Stage) -> None:
    """Turn anti-entropy back on, which takes a rolling restart."""
    stage._exchange = ""
    for machine in stage.world.machines.values():
        stage.play(f"stop {machine.name}", f"start {machine.name}")


def acknowledged(stage: Stage) -> dict[str, list[str]]:
    """Return the values of the acknowledged puts, by key."""
    values_by_key: dict[str, list[str]] = {}
    for write in stage.world.history.writes.values():
        if write.acked_at >= 0:
            values_by_key.setdefault(write.name.partition("/")[2], []).append(write.value.decode())
    return values_by_key


def counter_total(stage: Stage, counter: str) -> int:
    """Return the sum of a counter over all running nodes."""
    return sum(getattr(process.env.counters, counter) for process in stage.world.running)


# Deliberate mistakes. The others are imported from ``tests/simulation/mistakes/core.py``.


def reaps_without_unreachable_owners(patch: Patch) -> None:
    """A reap round includes only the owners that are connected."""

    def begin(self: ReapRounds, partition: int) -> int:
        core = self._core
        keys, read = self._candidates(REAP, partition, REAP_KEYS_MAX.value)
        links, ring, me = core.env.links, core.ring, self.me
        owners = [
            owner for owner in ring.owners(partition) if owner == me or links[owner].connected
        ]
        others = [owner for owner in owners if owner != me]
        if keys and others:
            round_ = ReapRound(
                partition,
                ring.partition_epoch(partition),
                keys,
                tuple(owners),
                others,
                core.env.now,
            )
            self._rounds[partition] = round_
            for member in others:
                core.env.send(member, GenerationQuery(partition))
        return read

    patch.setattr(ReapRounds, "_begin", begin)


def accepts_puts_of_old_generations(patch: Patch) -> None:
    """A replica accepts puts from old reap generations as if they were current."""
    original = ReplicaHandler.on_put

    def on_put(self: ReplicaHandler, key: bytes, stored: bytes, epoch: int, generation: int) -> int:
        return original(
            self, key, stored, epoch, self._current[self._ring.partition_of_engine_key(key)]
        )

    patch.setattr(ReplicaHandler, "on_put", on_put)


def reports_its_versions_late(patch: Patch) -> None:
    """An owner enters a reap generation at once, but reads its versions only a second later."""

    def state(self: ReapRounds, raiser: int, request: ReapPrepare) -> None:
        def answer() -> None:
            expired_by = self._core.peer_clocks.expired_by
            keys = [self._statement_of(key, True, expired_by) for key in request.keys]
            statement = ReapPrepareResponse(
                request.partition, request.generation, request.epoch, keys
            )
            self._respond(raiser, statement)

        core = self._core
        core.reap_generations.enter(request.partition, request.generation, request.dropped)
        core.timers.at(core.env.now + 1_000_000, answer)

    patch.setattr(ReapRounds, "_prepare", state)


def continues_an_actor_after_a_drop(patch: Patch) -> None:
    """A store reuses any of its actors that appears in a record, even after losing its own copy."""
    original = VersionWriter._next_dot

    def live_dot(self: VersionWriter, own: bytes, record: bytes, context: bytes) -> bytes:
        seen = dot_after_a_seen_one(self._store.store_id, record)
        return seen or original(self, own, record, context)

    patch.setattr(VersionWriter, "_next_dot", live_dot)


def accepts_reaped_tombstones(patch: Patch) -> None:
    """A node that missed a reap keeps its old records, and no node remembers reaped versions."""
    original = ReapGenerations.learn

    def learn(self: ReapGenerations, partition: int, generation: int, dropped: int) -> bool:
        return original(self, partition, generation, 0)

    patch.setattr(ReapGenerations, "learn", learn)
    patch.setattr(ReapGenerations, "was_reaped", lambda self, key, record: False)


def acknowledges_unwritten_puts(patch: Patch) -> None:
    """Most event loop iterations do not write the WAL, so a killed process loses their writes."""
    original = WriteBuffer.end_turn
    patch.setattr(
        WriteBuffer, "end_turn", lambda buffer: buffer.position % 7 != 0 or original(buffer)
    )


def drops_a_concurrent_record(patch: Patch) -> None:
    """The greater of two concurrent records wins, as if they were ordered."""
    patch.setattr(merge_remote, "merge", max)


def never_delivers_missed_writes(patch: Patch) -> None:
    """Neither anti-entropy nor hinted handoff delivers missed writes."""
    never_runs_anti_entropy(patch)
    never_hands_off(patch)


# Scenarios.


def zombie(stage: Stage) -> None:
    """A key is deleted while an owner is down, and that owner returns with the old value."""
    stage.play("cluster a b c n=3 r=2 w=2", "put a k=1 as first", "pass 60ms", "kill c", "pass 3s")
    stage.play("delete a k with first", "pass 90s")
    assert values(stage) == {"a": ["deleted"], "b": ["deleted"]}, "the reap did not wait for c"
    stage.play("start c")
    stage.play("pass 90s")
    assert all_owners_have(stage, []), "the tombstone was not reaped"
    stage.play("get c k", "pass 60ms")
    assert stage.take_lines()[-1].startswith("c → client Found nothing")


def doomstone(stage: Stage) -> None:
    """A fallback node delivers an old tombstone for a key that was reaped and written again."""
    stage.play("cluster a b c d n=3 r=2 w=2", "put a L=1 as first w=3", "pass 60ms")
    stage.play("kill c", "pass 3s", "delete a L with first w=3", "pass 60ms", "kill d", "save d")
    stage.play("start c", "pass 20s")
    assert all_owners_have(stage, ["deleted"], "L"), "the reap did not wait for the fallback"
    stage.play("start d", "pass 90s")
    assert all_owners_have(stage, [], "L")
    stage.play("put a L=2", "pass 60ms", "restore d", "start d", "pass 90s")
    assert all_owners_have(stage, ["2"], "L"), "the old delete is back"
    assert counter_total(stage, "partitions_set_aside"), "d did not set its old records aside"


def fast_clock(stage: Stage) -> None:
    """A last-write-wins key is deleted on a node with a fast clock, then rewritten on another node.

    If the tombstone were reaped too early, the new write could get a lower timestamp, and would
    lose against an owner that still has the tombstone.
    """
    # The clocks stay apart only if neither a third node nor an earlier agreement can correct them.
    stage.play("cluster a b n=2 r=2 w=2", "table latest lww", "pass 1s", "kill a", "kill b")
    stage.play("skew b 8s", "start a", "start b", "pass 12s")
    stage.play("put b latest:k=1 as first", "pass 60ms", "delete b latest:k with first")
    stage.play("pass 3s")
    held = values(stage, "latest:k")
    stage.play("put a latest:k=2 as second", "pass 3s")
    assert all_owners_have(stage, ["2"], "latest:k")
    assert set(map(tuple, held.values())) == {("deleted",)}, "the tombstone was reaped too early"
    stage.play("delete b latest:k with second", "pass 90s")
    assert all_owners_have(stage, [], "latest:k"), "the tombstone was never reaped"


def late_repair(stage: Stage) -> None:
    """A read repair is delayed in the network while its key is deleted and reaped."""
    stage.play("cluster a b c n=3 r=2 w=2", "cut a > c", "put a A=1 as first", "pass 10ms")
    stage.play("get b A r=3", "pass 1ms", "cut b > c", "pass 2ms", "heal a > c", "pass 20ms")
    assert "b → c ReplicaPut A = 1 (a,1)  (cut)" in stage.take_lines(), "no repair is in flight"
    stage.play("delete a A with first w=3", "pass 3s")
    assert all_owners_have(stage, [], "A"), "not reaped while the repair was in flight"
    stage.play("heal b > c", "pass 10ms")
    assert values(stage, "A")["c"] == [], "the repair brought the value back"
    assert "c → b Response: stale generation" in stage.take_lines()
    stage.play("pass 30s")


def late_statement(stage: Stage) -> None:
    """An owner joins a reap round with an old value, replicates it, and only then
    gets the delete.
    """
    stage.play("cluster a b c n=3 r=2 w=2 exchange=off", "put a A=1 as first", "pass 60ms")
    stage.play("kill b", "delete a A with first", "start b")
    assert values(stage, "A")["b"] == ["1"]
    partition = stage.world.ring.partition_of_engine_key(stage._engine_key("A"))
    late = stage.world.process(2)
    while not late.node.reap_generations.known(partition):
        stage.play("pass 1ms")
    stage.play("cut b > c", "put b A=2", "pass 9ms", "get a A as seen", "pass 9ms")
    stage.play("delete a A with seen", "pass 9ms")
    assert all_owners_have(stage, ["deleted"], "A"), "setup: the reap round has already ended"
    stage.play("pass 1s", "heal b > c", "pass 10ms")
    assert values(stage, "A")["c"] == ["deleted"], "the delayed record revived the value"
    enable_anti_entropy(stage)
    stage.play("pass 90s")
    assert all_owners_have(stage, [], "A")


def damaged_local_record(stage: Stage) -> None:
    """A node's record is damaged and repaired from an older replica. Then the node writes again."""
    stage.play("cluster a b c n=3 r=2 w=2 exchange=off", "put a k=1 as first", "pass 60ms")
    stage.play("kill b", "put a k=2 with first", "pass 60ms", "start b", "rot a k", "cut c")
    stage.play("pass 1s", "get a k r=2", "pass 400ms")
    assert values(stage) == {"a": ["1"], "b": ["1"], "c": ["2"]}
    stage.play("put a k=3", "pass 60ms", "heal", "pass 1s")
    enable_anti_entropy(stage)
    stage.play("pass 30s")
    assert all_owners_have(stage, ["2", "3"]), "one dot was given to two values"


def counter_regression(stage: Stage) -> None:
    """A node that has lost its disk, including its version counters, writes the key again."""
    stage.play("cluster a b c n=3 r=2 w=2", "put a k=1", "pass 60ms", "wipe a", "start a 60ms")
    assert values(stage)["a"] == [], "setup: a has already received the key"
    stage.play("cut a", "pass 300ms", "put a k=2", "pass 10ms")
    assert values(stage)["a"] == ["2"]
    stage.play("heal", "pass 60s")
    assert all_owners_have(stage, ["1", "2"]), "one dot was given to two values"


def writes_on_both_sides(stage: Stage) -> None:
    """Both sides of a network partition write the same keys."""
    stage.play("cluster a b c d e n=3 r=2 w=2", "cut a c d e", "cut b c d e", "pass 4s")
    for key in "ABCFkx":
        stage.play(f"put b {key}=left", f"put d {key}=right", "pass 200ms")
    assert acknowledged(stage) == {key: ["left", "right"] for key in "ABCFkx"}
    stage.play("heal", "pass 60s")
    for key in "ABCFkx":
        assert all_owners_have(stage, ["left", "right"], key), key


def rolling_restart(stage: Stage, how: str) -> None:
    """Stop each node in turn with the command ``how`` and restart it, while clients write."""
    stage.play("cluster a b c d n=3 r=2 w=2 durability=quorum")
    written = 0
    for node in "abcd":
        others = [name for name in "abcd" if name != node]
        for command in (f"{how} {node}", "pass 400ms", f"start {node}", "pass 1s"):
            for _ in range(8):
                stage.play(f"put {others[written % 3]} k{written}=v{written}", "pass 3ms")
                written += 1
            stage.play(command)
    stage.play("pass 30s")
    puts = acknowledged(stage)
    unknown = written - len(puts)  # These puts were forwarded to a node just before it failed.
    assert unknown <= (0 if how == "stop" else 4), f"{unknown} puts have failed"
    assert all(puts[key] == [key.replace("k", "v")] for key in puts)
    for key, expected in puts.items():
        assert all_owners_have(stage, expected, key), key


def rolling_stop(stage: Stage) -> None:
    rolling_restart(stage, "stop")


def rolling_kill(stage: Stage) -> None:
    rolling_restart(stage, "kill")


def rolling_power(stage: Stage) -> None:
    rolling_restart(stage, "power")


def long_absence(stage: Stage) -> None:
    """A node is down for six minutes, which is longer than any timeout."""
    stage.play("cluster a b c d n=3 r=2 w=2", "put a L=1 as first w=3", "put b M=1 as gone w=3")
    stage.play("pass 60ms", "kill c", "pass 10s", "put a L=2 with first", "delete b M with gone")
    stage.play("pass 15s", "put d B=1", "pass 6m", "put a F=1", "pass 60ms")
    assert values(stage, "M") == {"b": ["deleted"], "a": ["deleted"]}, "reaped while c was down"
    stage.play("start c", "pass 90s")
    for key, expected in {"L": ["2"], "M": [], "B": ["1"], "F": ["1"]}.items():
        assert all_owners_have(stage, expected, key), (key, values(stage, key))


def turnover(stage: Stage) -> None:
    """Every disk is replaced by an empty one, one node at a time, and no client reads."""
    stage.play("cluster a b c d n=3 r=2 w=2")
    for number in range(24):
        stage.play(f"put {NAMES[number % 4]} k{number}=v{number}", "pass 10ms")
    stage.play("pass 10s")
    for node in "abcd":
        stage.play(f"wipe {node}", "pass 2s", f"start {node}", "pass 30s")
    for number in range(24):
        assert all_owners_have(stage, [f"v{number}"], f"k{number}"), number
    assert not counter_total(stage, "read_repairs")


def write_lost_on_one_of_two_nodes(stage: Stage) -> None:
    """A node loses an acknowledged write while the only other node that has it is isolated."""
    stage.play("cluster a b c n=3 r=2 w=2 durability=none", "cut a b", "put a k=1", "pass 3ms")
    stage.play("power c", "cut a", "start c", "pass 1s", "get b k", "pass 9s", "heal")


def new_disk_of_a_founder(stage: Stage) -> None:
    """Node a loses its disk. The only other node with one of its writes is c, which is down."""
    stage.play("cluster a b c n=3 r=2 w=2", "stop b", "put a k=1", "pass 60ms", "wipe a", "stop c")
    stage.play("start b", "start a", "pass 2s", "get b k", "pass 1s")


def rollback_to_an_old_image(stage: Stage) -> None:
    """The disk of a is rolled back, and a starts three times before it reaches any peer."""
    stage.play("cluster a b c n=3 r=2 w=2", "stop a", "save a image", "start a", "put a k=1")
    stage.play("pass 60ms", "restore a", "start a 0ms", "stop a", "start a 0ms", "stop a")
    stage.play("start a", "put a k=2", "pass 60ms")


def late_response(stage: Stage) -> None:
    """A response from b arrives after its timeout, while the next request has not yet reached b."""
    stage.play("cluster a b c n=3 r=2 w=2 durability=none", "put a k=1 as first", "pass 60ms")
    stage.play("cut a c", "cut b > a", "put a k=2 with first", "pass 4ms", "cut a > b", "pass 1s")
    stage.play("put a x=1", "pass 4ms", "heal b > a", "pass 10ms", "heal")


def retry_finds_the_put_on_disk(stage: Stage) -> None:
    """The coordinator dies before it receives an ack, and the client retries at another owner.

    That owner already has the put on disk, so it has nothing to write or sync.
    """
    stage.play("cluster a b c n=3 r=2 w=2 durability=all", "cut b > a", "cut c > a")
    stage.play("put a k=1 retry", "pass 60ms", "kill a", "pass 1s", "heal", "start a")


def two_proposals(stage: Stage) -> None:
    """Two nodes that cannot reach each other propose different topologies."""
    stage.play("cluster a b c n=3 r=2 w=2", "cut a", "propose a", "propose b", "pass 1s", "heal")


def second_change(stage: Stage) -> None:
    """Node c receives only the second of two topology changes."""
    stage.play("cluster a b c n=3 r=2 w=2", "propose a", "pass 3s", "cut a > c", "propose a")
    stage.play("pass 20ms", "propose b", "pass 20ms", "heal", "pass 1s")


SCENARIOS: list[tuple[Scenario, Mistake, str]] = [
    (zombie, reaps_without_unreachable_owners, "set aside"),
    (doomstone, reuses_one_actor_stamp, "dot twice"),
    (doomstone, accepts_reaped_tombstones, "the old delete is back"),
    (fast_clock, reaps_lww_tombstones_too_early, "overtaken"),
    (late_repair, accepts_puts_of_old_generations, "undead"),
    (late_statement, reports_its_versions_late, "undead"),
    (damaged_local_record, continues_an_actor_after_a_drop, "dot twice"),
    (counter_regression, reuses_the_store_id, "dot twice"),
    (writes_on_both_sides, drops_a_concurrent_record, "backwards"),
    (rolling_kill, acknowledges_unwritten_puts, "hollow ack"),
    (turnover, never_delivers_missed_writes, "unhealed"),
    (write_lost_on_one_of_two_nodes, never_catches_up, "missed"),
    (new_disk_of_a_founder, founds_its_cluster_at_every_start, "missed"),
    (rollback_to_an_old_image, misses_a_disk_rollback, "dot twice"),
    (late_response, pops_abandoned_entries_early, "hollow ack"),
    (retry_finds_the_put_on_disk, waits_for_a_sync_that_never_comes, "stuck"),
    (two_proposals, decides_with_one_vote, "forked"),
    (second_change, applies_changes_to_any_topology, "forked"),
]
# These scenarios have no mistake of their own, because they rely on the same rule as ``turnover``.
WITHOUT_MISTAKE = (rolling_stop, rolling_power, long_absence)


@pytest.mark.parametrize(
    "scenario", {scenario: 0 for scenario, _, _ in SCENARIOS} | dict.fromkeys(WITHOUT_MISTAKE)
)
def test_scenario_violates_no_invariant(scenario: Scenario) -> None:
    assert scenario_failures(scenario) == set()


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "mistake", "expected"), SCENARIOS)
def test_scenario_catches_its_deliberate_mistake(
    scenario: Scenario, mistake: Mistake, expected: str, monkeypatch: Patch
) -> None:
    """The mistake is caught by the named checker, or by an assertion in the scenario."""
    mistake(monkeypatch)
    assert expected in scenario_failures(scenario)


@pytest.mark.wording("a line of the simulator's trace")
def test_rolled_back_machine_writes_under_a_new_store_id() -> None:
    """A machine snapshot keeps the original inodes, so only the peers can detect the rollback."""
    stage = Stage()
    stage.play(
        "cluster a b c n=3 r=2 w=2 durability=one", "put a k=1 as first", "pass 30ms", "stop a"
    )
    machine = stage.world.machines[1]
    disk, records = copy.deepcopy(machine.disk), dict(machine.engine.records)
    stage.play("start a", "put a k=2 with first as second", "pass 30ms", "power a")
    machine.disk = disk
    for key in list(machine.engine.records):
        machine.engine.commit([], [key], [])
    machine.engine.commit([], [], sorted(records.items()))
    stage.play("start a", "put a k=3 with first", "pass 30ms", "get b k r=3", "pass 30ms")
    assert machine.process.store.clean_start, "the disk alone must not reveal the rollback"
    assert machine.process.env.counters.incarnations_ended == 1
    assert stage.world.failures == []
    responses = [line for line in stage.take_lines() if "Found" in line]
    assert responses == ["b → client Found 2 (a,2) | 3 (a2,1)  (read at b, c, a)"]
