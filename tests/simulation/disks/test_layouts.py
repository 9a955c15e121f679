"""Clusters convert between the layouts, new nodes follow them, and mistakes are caught."""

import json
import time
from dataclasses import replace

import pytest

from kvorum.errors import BadRequest
from kvorum.model.keyspace import SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.simulator.faults.membership_changes import add_member
from kvorum.simulator.plans.generate_layouts import draw_layouts
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import run_plan
from kvorum.simulator.runtime.machine import ConversionPace
from kvorum.simulator.simulation import checker_of
from kvorum.storage import identity, layout, store
from kvorum.storage.identity import read_identity
from kvorum.storage.layout_views import ConvertingView, LayoutState
from kvorum.testing import Cluster
from tests.support.accidents.plans import draw_pair, draw_repair
from tests.support.accidents.run import Run
from tests.support.command_line import connect_commands_to, kvorum
from tests.support.mentions import assert_mentions
from tests.support.seeds import assert_seeds_pass

RECORDS = 40
SLOW = ConversionPace(records=2, delay_us=100_000)


@pytest.fixture
def cluster(monkeypatch):
    with Cluster() as cluster:
        connect_commands_to(cluster, monkeypatch)
        monkeypatch.setattr(time, "sleep", lambda seconds: cluster.sleep(max(seconds, 0.3)))
        for name in ("kept", "other"):
            cluster.client().create_table(name, resolution="lww")
            cluster.client().table(name).set_many(values(), w=3)
        flush(cluster)
        yield cluster


def values():
    return {f"key {number}": b"%d" % number for number in range(RECORDS)}


def flush(cluster):
    for process in cluster._world.running:
        process.store.buffer.flush_requested = True
        process.keep_disk_busy()
    cluster.sleep(0.5)


def files_of(cluster, name):
    """Return the format of a node's directory, and the number of its records in each layout."""
    machine = cluster._machine(name)
    spaces = [place[:1] for place in machine.engine.records]
    counts = spaces.count(SPACE_RECORDS), spaces.count(SPACE_BY_TABLE)
    return read_identity(machine.disk).format, *counts


def assert_has_values(cluster, name, table="kept"):
    copies = cluster.client(name).local_get_many(table, list(values()), node=name)
    assert [copy.values[0] for copy in copies] == list(values().values())


def test_command_converts_one_machine_at_a_time_in_both_directions(cluster, monkeypatch):
    converting = []

    def sleep(seconds):
        statuses = cluster.client().statuses().values()
        converting.append([one.name for one in statuses if one.converted_percent >= 0])
        cluster.sleep(0.5)

    monkeypatch.setattr(time, "sleep", sleep)
    for name in "abc":
        cluster._machine(name).conversion_pace = ConversionPace(20, 200_000)
    result = kvorum("convert-layout", "--to", "ring", "--json")
    assert json.loads(result.out) == {"layout": "ring", "converted": ["a", "b", "c"]}
    assert {*map(tuple, converting)} - {()} == {("a",), ("b",), ("c",)}
    assert {files_of(cluster, name) for name in "abc"} == {(2, 2 * RECORDS, 0)}
    assert "layout: ring\n" in kvorum("status").out

    assert kvorum("convert-layout", "b", "--to", " Table").code == 0
    assert "layout: ring on a, c" in kvorum("status").out
    assert kvorum("convert-layout", "--to", "table").code == 0
    assert {files_of(cluster, name) for name in "abc"} == {(3, 0, 2 * RECORDS)}
    assert "layout: table\n" in kvorum("status").out
    assert_has_values(cluster, "a")
    cluster.kill("c")
    assert "layout: table on the nodes" in kvorum("status").out


def test_conversion_survives_a_power_loss_and_can_be_reversed_halfway(cluster):
    cluster._machine("a").conversion_pace = SLOW
    cluster.client().convert_layout("a", "ring")
    cluster.sleep(1)
    cluster.lose_power("a", at_once=True)
    cluster.start("a", at_once=True)
    cluster.sleep(1)
    number, in_ring, by_table = files_of(cluster, "a")
    assert (number, in_ring + by_table) == (3, 2 * RECORDS)
    assert 20 < in_ring < 60
    assert 20 < cluster.client().status("a").converted_percent < 80
    assert "a is converting to the ring layout" in kvorum("status").out
    assert_has_values(cluster, "a")
    assert kvorum("convert-layout", "--to", "table").code == 0
    assert files_of(cluster, "a") == (3, 0, 2 * RECORDS)


def test_conversion_reports_a_full_engine_and_continues_later(cluster):
    engine = cluster._machine("a").engine
    engine.full = True
    cluster.client().convert_layout("a", "ring")
    cluster.sleep(2)
    assert_mentions(kvorum("status").out, "paused", "out of space")
    engine.full = False
    cluster.sleep(2)
    assert files_of(cluster, "a") == (2, 2 * RECORDS, 0)


def test_command_with_a_dead_node_converts_only_back(cluster):
    cluster.kill("c")
    result = kvorum("convert-layout", "--to", "ring")
    assert result.code == 1
    assert_mentions(result.err, "node c", "unreachable")
    assert kvorum("convert-layout", "--to", "table").code == 1
    assert {files_of(cluster, name) for name in "ab"} == {(2, 2 * RECORDS, 0)}


@pytest.mark.parametrize(("wanted", "number"), [("table", 3), ("ring", 2)])
def test_new_disk_and_new_member_adopt_the_layout_of_the_cluster(cluster, wanted, number):
    assert kvorum("convert-layout", "--to", wanted).code == 0
    cluster.kill("c", at_once=True)
    cluster._machine("c").wipe()
    cluster.start("c")
    add_member(cluster._world)
    cluster.sleep(3)
    for name in "cd":
        assert cluster.client().status(name).layout == wanted
        assert files_of(cluster, name)[0] == number


def test_new_disks_wait_for_the_only_member_that_knows_the_layout(cluster):
    assert kvorum("convert-layout", "--to", "ring").code == 0
    cluster.kill("abc", at_once=True)
    for name in "ab":
        cluster._machine(name).wipe()
    cluster.start("ab", at_once=True)
    cluster.sleep(5)
    assert cluster.client("a").status("a").layout == "undecided"
    cluster.start("c")
    assert {status.layout for status in cluster.client().statuses().values()} == {"ring"}


def test_cluster_whose_members_are_all_new_gets_the_default_layout(cluster):
    cluster.kill("abc", at_once=True)
    for name in "abc":
        cluster._machine(name).wipe()
    cluster.start("abc")
    cluster.sleep(1)
    assert {status.layout for status in cluster.client().statuses().values()} == {"table"}


def test_unknown_layout_is_refused(cluster):
    assert_mentions(kvorum("convert-layout", "--to", "rings").err, "'table'", "'rings'")
    with pytest.raises(BadRequest, match="undecided"):
        cluster.client().convert_layout("a", "undecided")


def test_identity_file_from_before_the_conversion_hides_no_record(cluster):
    assert kvorum("convert-layout", "a", "--to", "ring").code == 0
    machine = cluster._machine("a")
    old_identity = machine.disk.read("identity")
    assert kvorum("convert-layout", "a", "--to", "table").code == 0
    cluster.kill("a")
    machine.disk.write("identity", old_identity)
    cluster.start("a")
    assert files_of(cluster, "a") == (3, 0, 2 * RECORDS)
    assert_has_values(cluster, "a")


def drop_other_table(cluster):
    cluster.client().drop_table("other")
    cluster.sleep(2)
    assert cluster.client().status("a").counters["dropped_records"] == RECORDS


def test_drop_logs_a_range_instead_of_a_delete_for_each_record(cluster):
    node = cluster._machine("a").process.node
    before = node.store.position
    drop_other_table(cluster)
    assert node.store.position - before < RECORDS // 4
    flush(cluster)
    assert files_of(cluster, "a") == (3, 0, RECORDS)


def test_drop_waits_while_the_flush_cannot_keep_up(cluster):
    machine = cluster._machine("a")
    machine.engine.full, machine.process.store.buffer.freeze_bytes = True, 1
    cluster.client().drop_table("other")
    cluster.sleep(2)
    assert cluster.client().status("a").counters["dropped_records"] < RECORDS
    machine.engine.full = False
    cluster.sleep(3)
    assert files_of(cluster, "a") == (3, 0, RECORDS)


def leaves_of(cluster, name):
    return cluster._machine(name).process.node.scrub.encoded()


def crash_after_drop(cluster):
    drop_other_table(cluster)
    cluster.kill("a", at_once=True)
    cluster.start("a", at_once=True)
    return leaves_of(cluster, "a") == leaves_of(cluster, "b") != b""


def test_start_after_a_crash_subtracts_a_dropped_range_from_the_leaves(cluster):
    assert crash_after_drop(cluster)
    assert cluster.client().status("a").records == RECORDS
    assert_has_values(cluster, "a")


def test_conversion_back_does_not_revive_a_dropped_range(cluster):
    drop_other_table(cluster)
    assert kvorum("convert-layout", "--to", "ring").code == 0
    flush(cluster)
    assert files_of(cluster, "a") == (2, RECORDS, 0)


@pytest.mark.parametrize("is_converting", [False, True])
def test_unreadable_block_of_one_table_costs_no_other_record(cluster, is_converting):
    """The block covers half of the ring, and no other replica can supply any record."""
    machine = cluster._machine("a")
    if is_converting:
        machine.conversion_pace = SLOW
        cluster.client().convert_layout("a", "ring")
        cluster.sleep(0.5)
    other = machine.process.node.registry.by_name("other").id
    cluster.kill("abc", at_once=True)
    places = sorted(place for place in machine.engine.records if place[1:9] == other)
    machine.engine.unreadable.append((places[5], places[25]))
    machine.has_damaged_files = True
    cluster.start("a", at_once=True)
    cluster.sleep(15)
    assert machine.repair.report.is_in_place
    assert_has_values(cluster, "a")
    copies = cluster.client("a").local_get_many("other", list(values()), node="a")
    assert sum(bool(copy.values) for copy in copies) >= RECORDS - 21


def test_scan_omits_a_record_that_has_become_corrupt_since_it_was_read_ahead(cluster):
    machine = cluster._machine("a")
    disk_store = machine.process.store
    at = SPACE_RECORDS
    for _ in range(8):
        at = disk_store.scan(at, SPACE_HINTS, 2)[0][0] + b"\0"  # One row would not read ahead.
    key = disk_store.scan(at, SPACE_HINTS, 1)[0][0]
    machine.rot(key)
    assert disk_store.scan(at, SPACE_HINTS, 1)[0][0] == key, "the row was not read ahead"
    assert disk_store.get(key) == b""
    assert disk_store.scan(at, SPACE_HINTS, 1)[0][0] > key


@pytest.mark.long
def test_guarantees_hold_beside_conversions():
    assert_seeds_pass(draw_layouts, 8)


@pytest.mark.long
@pytest.mark.parametrize(("seed", "wanted"), [(1, "both"), (2, "both"), (3, "both"), (4, "table")])
@pytest.mark.parametrize("draw", [draw_pair, draw_repair])
def test_accidents_do_no_harm_during_and_after_conversions(draw, seed, wanted):
    assert Run(replace(draw(seed), layout=wanted)).run() == []


def reads_only_the_target(patch):
    def get(self, key, in_thread):
        return self.target.get(key, in_thread)

    patch.setattr(ConvertingView, "get", get)


def start_believes_the_identity(patch):
    load = layout.RecordLayout.load

    def believing(self, is_by_table):
        damage = load(self, is_by_table)
        state = LayoutState.TABLE if is_by_table else LayoutState.RING
        self._publish(state, self.tables * is_by_table)
        return damage

    patch.setattr(layout.RecordLayout, "load", believing)


def admits_earlier_releases_at_once(patch):
    def with_layout(old, wanted):
        new = identity.with_layout(old, wanted)
        return identity.with_oldest_format(new) if wanted == "ring" else new

    patch.setattr(store, "with_layout", with_layout)


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize(
    ("mistake", "checker"),
    [
        (reads_only_the_target, "false damage"),
        (start_believes_the_identity, "false damage"),
        (admits_earlier_releases_at_once, "no rollback"),
    ],
)
def test_mistake_in_a_conversion_is_caught(mistake, checker, monkeypatch):
    mistake(monkeypatch)
    for seed in range(1, 9):
        failures = run_plan(with_variations(draw_layouts(seed)), until=checker).failures
        if checker in map(checker_of, failures):
            return
    pytest.fail(f"no seed fails the check {checker!r}")
