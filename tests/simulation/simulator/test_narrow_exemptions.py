"""An exemption covers only the keys and the time of its cause. Most histories here are made up."""

from types import SimpleNamespace

import pytest

from kvorum.base.thresholds import RETAINED_CHANGES_BYTES
from kvorum.client.arguments import PutOptions
from kvorum.client.ops.requests import make_put
from kvorum.errors import ChangesLost
from kvorum.model.key_hashing import engine_key
from kvorum.model.quorum import Durability
from kvorum.simulator.checks import data_loss
from kvorum.simulator.checks.readers.feeds import FeedChecker, FeedWrite, Subscription
from kvorum.simulator.checks.replicas import expiry
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.faults.node_faults import inject_fault
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, TablePlan
from kvorum.simulator.runtime.ledger import Cause
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import World, checker_of
from kvorum.simulator.trace import Trace
from kvorum.simulator.workloads.stream_consumers import Record, differs_only_by_trim, excuse_trim

HOUR = 3600 * SECOND
TABLE_ID = b"table id"


def started_world(members=3, **settings):
    table = TablePlan("default", 2, 2, Durability.ONE)
    atomic = TablePlan("atomic", 2, 2, Durability.QUORUM, atomic=True)
    world = World(Plan(1, members, 3, 2, (table, atomic), **settings), Trace(False))
    world.start()
    world.atomic.create(atomic)
    wait(world, 1)
    return world


def wait(world, seconds):
    world.schedule.run_until(world.schedule.now + seconds * SECOND)


def write(world, table):
    """Write a key, and return its engine key."""
    put = make_put(table, b"k", b"value", None, b"", PutOptions())
    world.add_client().ask(put, lambda: None)
    wait(world, 1)
    assert put.outcome()
    return engine_key(world.ring.hash_key, put.table_id, b"k", b"")


def replace_disk(machine):
    machine.kill()
    machine.wipe()
    machine.start()


@pytest.mark.parametrize(("seconds", "expected"), [(0, Exemption.LOST_REPLICAS), (8, None)])
def test_lost_disks_do_not_add_up_if_the_first_was_refilled_in_between(seconds, expected):
    world = started_world()
    key = write(world, "atomic")
    replace_disk(world.machines[1])
    wait(world, seconds)
    replace_disk(world.machines[2])
    assert world.data_loss.of_atomic_key(key) is expected


@pytest.mark.parametrize(("node", "is_primary"), [(1, True), (6, False)])
def test_failover_excuses_atomic_data_only_if_the_primary_region_is_lost(node, is_primary):
    world = started_world(6, regions=("", "", "", "us", "us", "us"))
    inject_fault(world, PlannedFault(0, "lose_region", node))
    world.schedule.run_until(20 * SECOND, lambda: bool(world.data_loss.of_failover()))
    assert world.data_loss.of_failover()
    assert bool(world.data_loss.of_primary_region()) == is_primary
    assert world.data_loss.of_table("known only there") is Exemption.FAILOVER
    assert world.data_loss.of_table("atomic") is None
    world.lost_regions.check_final_state()
    assert world.data_loss.of_primary_region(world.schedule.now + 1) is None


def test_damaged_records_excuse_no_consumer_that_reports_lost_receipts():
    world = started_world()
    for machine in world.machines.values():
        machine.note_loss(Cause.CORRUPT_RECORD, b"a record of another table")
    assert world.data_loss.of_consumer() is None
    replace_disk(world.machines[1])
    replace_disk(world.machines[2])
    assert world.data_loss.of_consumer() is Exemption.LOST_RECEIPT


def test_one_damaged_replica_does_not_excuse_an_incomplete_backup():
    world = started_world()
    key = engine_key(world.ring.hash_key, TABLE_ID, b"k", b"")
    for count, machine in enumerate(world.machines.values()):
        assert world.data_loss.of_backup() is Exemption.BACKUP_OF_DAMAGE.when(count >= 2)
        machine.engine.commit([], [], [(machine.place_of(key), b"not a record")])
        machine.rot(key)
        assert machine.process.node.records.get(key) == b""


class Feed:
    """A table whose three writes of one key need more than all space for changes."""

    def __init__(self, world):
        self.world, self.checker = world, FeedChecker(world)
        self.values = [b"t%d" % number + bytes(RETAINED_CHANGES_BYTES.value) for number in range(3)]
        for value in self.values:
            self.checker.on_sent("t", value, False)
            sent_at = world.schedule.now
            self.checker.acknowledged[value] = FeedWrite(
                TABLE_ID, sent_at, sent_at + 1, b"k", False
            )
            world.schedule.run_until(sent_at + 2)

    def consumer(self, *received):
        now = self.world.schedule.now
        return Subscription("t", True, now, now, {self.values[number] for number in received})


@pytest.fixture
def feed(monkeypatch):
    monkeypatch.setattr(RETAINED_CHANGES_BYTES, "value", 1_000)
    return Feed(started_world())


def test_trim_excuses_the_oldest_changes_but_no_hole(feed):
    feed.checker.check_complete(feed.consumer(2), TABLE_ID, set())
    assert not feed.world.failures
    feed.checker.check_complete(feed.consumer(0, 2), TABLE_ID, set())
    assert list(map(checker_of, feed.world.failures)) == ["feed"]


def test_trim_excuses_no_gap_for_a_consumer_that_has_all_changes(feed):
    feed.checker.on_gap(feed.consumer(0), ChangesLost("planted"))
    assert not feed.world.failures
    feed.checker.on_gap(feed.consumer(0, 1, 2), ChangesLost("planted"))
    assert list(map(checker_of, feed.world.failures)) == ["feed"]


def test_uncopied_changes_excuse_no_gap_in_a_feed_that_began_later(monkeypatch):
    world = started_world()
    write(world, "atomic")
    monkeypatch.setattr(data_loss, "_is_catching_up", lambda *_: True)
    opened_at, checker = world.schedule.now - 1, FeedChecker(world)
    replace_disk(world.machines[1])
    checker.on_gap(Subscription("t", False, opened_at), ChangesLost("planted"))
    assert not world.failures
    checker.on_gap(Subscription("t", False, opened_at + 2), ChangesLost("planted"))
    assert list(map(checker_of, world.failures)) == ["feed"]


def test_stream_may_be_trimmed_only_because_of_writes_and_only_at_its_start():
    world = started_world()
    world.counts["dynamodb ok"] = RETAINED_CHANGES_BYTES.value
    assert not excuse_trim(world)
    a1, b2, a3, a4 = records = [Record(str(at), item) for at, item in enumerate("abaa", 1)]
    assert differs_only_by_trim([a3, a4], records, is_whole=True)
    assert not differs_only_by_trim([a1, b2, a4], records, is_whole=True)
    assert not differs_only_by_trim([a1, b2, a3], records, is_whole=True)


@pytest.mark.parametrize(("is_expired", "checker"), [(True, "expired early"), (False, "outlived")])
def test_clocks_that_were_far_off_excuse_no_wrong_expiry_after_they_agree_again(
    is_expired, checker, monkeypatch
):
    world = started_world()
    monkeypatch.setattr(expiry, "Value", lambda encoded: SimpleNamespace(expiry=encoded))

    def read_wrongly():
        """Report a value as expired a minute too early, or return it a minute too late."""
        now = world.schedule.now
        expires_at = EPOCH + now + (60 if is_expired else -60) * SECOND
        version = SimpleNamespace(
            encoded=expires_at, created_at=now, write=SimpleNamespace(text="")
        )
        world.expiry.check_returned_value(version, "default/k", now, is_expired)

    inject_fault(world, PlannedFault(0, "clock_far_off", 1, duration=SECOND, amount=HOUR))
    read_wrongly()
    assert not world.failures
    world.heal()
    wait(world, 6)
    read_wrongly()
    assert list(map(checker_of, world.failures)) == [checker]
