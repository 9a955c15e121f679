"""Each condition that keeps a dead member from being forgotten, on a node with scripted peers."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from kvorum.base.config import NodeConfig
from kvorum.features.rebalancing import disk_losses, forgetting
from kvorum.features.rebalancing.disk_losses import DiskLosses, members_with_lost_disks
from kvorum.features.rebalancing.forgetting import CHECK_INTERVAL_US, Forgetting, topology_obstacle
from kvorum.model.records.hint import Hint
from kvorum.protocol.replicas.partition_state import ReplicaRole, ReplicaState
from kvorum.wire.messages.membership_changes import ForgetQuery, ForgetResponse
from tests.support.fakes.recording import OneNode
from tests.support.members import next_epoch, some_topology, with_entry
from tests.support.mentions import assert_mentions

SECOND = 1_000_000
PERIOD = 60 * SECOND
DEAD = 4
SHARED = OneNode().partition_of()
OTHER = (SHARED + 1) % 8


def assigned(topology, partition, owners, keepers=()):
    entries = list(topology.partitions)
    entries[partition] = replace(entries[partition], owners=owners, fallbacks=(), keepers=keepers)
    return replace(topology, partitions=tuple(entries))


def with_member(topology, member, **changes):
    members = [replace(one, **changes) if one.id == member else one for one in topology.members]
    return replace(topology, members=tuple(members))


def replaced_topology():
    """Members a, b and c own all partitions, d is draining one of them, and e and f have none."""
    topology = some_topology(6)
    for partition in range(8):
        topology = with_entry(topology, partition, owners=(1, 2, 3), fallbacks=())
    return with_entry(topology, SHARED, keepers=(DEAD,))


TOPOLOGY = replaced_topology()


class Planner(OneNode):
    """Member a, which has seen d down for the whole period."""

    def __init__(self, forget_after_s=60, topology=TOPOLOGY, voters=(1, 2, 5)):
        config = NodeConfig(forget_after_s=forget_after_s, replace_after_s=10)
        super().__init__(topology=topology, config=config)
        self.connect().advance(SECOND // 10)
        self.gone = self.node.members.gone
        self.gone[DEAD] = None
        self.env.now = self.node.members.since(DEAD) + PERIOD
        self.node.peer_features.handles = lambda member, kind: True
        self.proposed = []
        self.controller = SimpleNamespace(
            planner=1,
            voters=voters,
            find_dead=lambda: (DEAD,),
            may_plan=lambda: self.controller.planner == 1,
            paxos=SimpleNamespace(disk="", propose=self.proposed.append),
        )
        self.losses = DiskLosses(self.node)
        self.forgetting = Forgetting(self.node, self.controller, self.losses)
        self.shared = self.node.partitions.get(SHARED)
        self.shared.state, self.shared.awaited = ReplicaState.SERVING, ()

    def check(self, after_us=0):
        """Run a check, and return the members that it asks."""
        self.env.now += after_us
        self.env.sent.clear()
        self.forgetting.check()
        return [member for member, _ in self.env.sent]

    def respond(self, objecting=(), early=()):
        for member, query in list(self.env.sent):
            objection = "objects" if member in objecting else ""
            response = ForgetResponse(query.query, objection, member not in early)
            self.node.queries.on_response(member, response)

    def response(self, member=DEAD, epoch=TOPOLOGY.epoch):
        return self.forgetting.on_query(2, ForgetQuery(0, member, epoch))

    def survivors_after(self, microseconds):
        self.env.now += microseconds
        self.losses.release_survivors()
        assert DiskLosses(self.node).survivors == self.losses.survivors, "the list is stored"
        return set(self.losses.survivors)


# The topology.


@pytest.mark.parametrize(
    ("topology", "down", "reason"),
    [
        (TOPOLOGY, [4, 5], ""),
        (replace(TOPOLOGY, members=TOPOLOGY.members[:4]), [4], ""),
        (assigned(TOPOLOGY, OTHER, (1, 2)), [4], ""),
        (TOPOLOGY, [3, 4], "Start c, d again"),
        (replace(TOPOLOGY, n=6), [4], "n=6"),
        (some_topology(6, regions=("eu", "us")), [4], "n=3"),
        (assigned(TOPOLOGY, OTHER, (4,)), [4], "only replica"),
        (assigned(TOPOLOGY, OTHER, (1, 2, 4)), [4], "re-created"),
        (assigned(TOPOLOGY, OTHER, (1, 2), keepers=(4,)), [4], "re-created"),
        (with_member(TOPOLOGY, 4, region="us", state="leaving"), [4], "region is leaving"),
    ],
)
def test_topology_prevents_forgetting_while_data_may_depend_on_the_member(topology, down, reason):
    obstacle = topology_obstacle(topology, topology.named("d"), down)
    assert reason in obstacle if reason else not obstacle


def test_nobody_is_forgotten_while_the_primary_region_changes(monkeypatch):
    monkeypatch.setattr(forgetting, "is_promoting", lambda topology: True)
    assert_mentions(topology_obstacle(TOPOLOGY, TOPOLOGY.named("d"), [4]), "primary region")


# A node's objections.


def test_member_is_not_forgotten_while_a_hint_waits():
    one = Planner()
    stored = one.store.get(one.hold())
    one.node.hints._write(one.key(), (2,), 1, Hint(1, 0, 1, (2,), stored).encode())
    one.check()
    one.respond()
    assert not one.proposed
    assert_mentions(one.forgetting.obstacles["d"], "node a", "hinted writes")
    one.node.hints.forget(one.key())
    one.check(CHECK_INTERVAL_US)
    one.respond()
    assert (len(one.proposed), one.forgetting.obstacles) == (1, {})


@pytest.mark.parametrize(
    ("cause", "reason"),
    [
        (lambda one: setattr(one.node.hints, "loaded", False), "hinted writes"),
        (lambda one: setattr(one.shared, "awaited", (2, DEAD)), "catching up"),
        (lambda one: setattr(one.shared, "state", ReplicaState.STALE), "catching up"),
        (lambda one: setattr(one.controller.paxos, "disk", "new"), "new topology"),
        (lambda one: setattr(one.node, "me", 9), "new topology"),
        (lambda one: one.store.buffer.fail("the disk is full"), "refuses writes"),
        (lambda one: one.losses.on_own_loss(), "a crash or lose data"),
        (lambda one: one.gone.clear(), "down"),
    ],
)
def test_node_objects_while_its_replicas_are_in_doubt(cause, reason):
    one = Planner()
    assert not one.response().objection
    cause(one)
    assert_mentions(one.response().objection, reason)


def test_corrupt_record_protects_the_dead_member():
    one = Planner()
    one.losses.on_probe_interval()
    assert not one.response().objection
    one.store.buffer.quarantine_count += 1
    one.losses.on_probe_interval()
    assert_mentions(one.response().objection, "a crash or lose data")


def test_node_objects_to_another_epoch_and_without_the_setting():
    assert_mentions(Planner().response(epoch=TOPOLOGY.epoch + 1).objection, "topology")
    assert_mentions(Planner(forget_after_s=0).response().objection, "forget_after_s")


def test_only_an_owner_that_lacks_shared_data_of_a_live_node_objects():
    one = Planner()
    one.node.partitions.get(OTHER).awaited = (2,)
    one.shared.awaited = (DEAD,)
    assert not one.response().objection
    one.shared.awaited, one.shared.role = (2,), ReplicaRole.PENDING
    assert not one.response().objection


def test_member_is_overdue_only_after_the_whole_period():
    one = Planner()
    assert [one.response(member).is_overdue for member in (DEAD, 3)] == [True, False]
    assert one.check(after_us=-1) == []
    assert not one.response().is_overdue


# The planner.


def test_member_is_declared_lost_after_its_neighbors_and_the_live_voters_have_confirmed():
    one = Planner(voters=(1, 5, 6))
    one.gone[6] = None
    assert one.check() == [2, 3, 5]
    one.respond()
    (proposal,) = one.proposed
    assert [member.name for member in proposal.staying] == list("abcef")
    assert ("forgetting_member", {"member": DEAD}) in one.env.reported


@pytest.mark.parametrize(
    ("voters", "early", "count"),
    [((1, 2, 5), [5], 1), ((1, 2, 5), [2, 5], 0), ((1, 2, 5, 6), [5, 6], 0)],
)
def test_majority_of_the_voters_must_have_seen_the_whole_period(voters, early, count):
    one = Planner(voters=voters)
    one.check()
    one.respond(early=early)
    assert (len(one.proposed), len(one.forgetting.obstacles)) == (count, 1 - count)


def test_unreachable_node_prevents_forgetting():
    one = Planner()
    one.env.unreachable[3] = None
    one.check()
    one.respond()
    assert not one.proposed
    assert_mentions(one.forgetting.obstacles["d"], "node c does not respond")


def test_confirmations_of_an_earlier_epoch_are_ignored():
    one = Planner()
    one.check()
    one.node.partitions.change(next_epoch(TOPOLOGY))
    one.respond()
    assert (one.proposed, one.forgetting.obstacles) == ([], {})


def test_obstacle_is_reported_across_checks_until_the_member_returns():
    one = Planner()
    one.check()
    one.respond(objecting=[3])
    assert not one.check(CHECK_INTERVAL_US - 1)
    assert one.check(1)
    assert one.forgetting.obstacles == {"d": "node c objects"}
    one.gone.clear()
    assert one.forgetting.obstacles == {}


@pytest.mark.parametrize(("planner", "reported"), [(1, ["d"]), (2, []), (3, ["d"])])
def test_obstacle_is_reported_by_the_planner_or_by_all_nodes_if_it_is_down(planner, reported):
    one = Planner()
    one.gone[3] = None
    one.check()
    one.controller.planner = planner
    assert not one.check(CHECK_INTERVAL_US)
    assert list(one.forgetting.obstacles) == reported


def test_nobody_is_asked_without_the_setting_or_a_planner_or_about_a_lost_member():
    assert not Planner(forget_after_s=0).check()
    assert not Planner(topology=with_member(TOPOLOGY, DEAD, state="lost")).check()
    one = Planner()
    one.controller.planner = DEAD
    assert not one.check()


def test_planner_first_connects_to_members_that_it_reaches_only_on_demand():
    one, links = Planner(), {2: Mock(), 3: Mock()}
    one.node.peer_features.handles = lambda member, kind: False
    one.env.on_demand, one.env.link_to = dict.fromkeys([3, 5]), links.get
    assert not one.check()
    assert [link.request_connection.call_count for link in links.values()] == [0, 1]
    assert_mentions(one.forgetting.obstacles["d"], "b, c, e")


# Lost disks.


@pytest.mark.parametrize(
    ("old", "new", "count"),
    [
        ({"disk": "1"}, {"disk": "2"}, 1),
        ({"disk": "1"}, {"disk": "1"}, 0),
        ({}, {"disk": "1"}, 0),
        ({}, {"state": "lost"}, 1),
        ({"state": "lost"}, {"state": "lost"}, 0),
    ],
)
def test_new_disk_or_forced_removal_counts_as_one_loss(old, new, count):
    topologies = with_member(TOPOLOGY, 3, **old), with_member(TOPOLOGY, 3, **new)
    assert len(members_with_lost_disks(*topologies)) == count


@pytest.mark.parametrize(("state", "count"), [("lost", 1), ("leaving", 0)])
def test_member_that_vanished_in_skipped_epochs_is_judged_by_the_history(monkeypatch, state, count):
    monkeypatch.setattr(disk_losses, "last_state", lambda topology, name: state)
    after = replace(TOPOLOGY, members=TOPOLOGY.members[:-1])
    assert len(members_with_lost_disks(TOPOLOGY, after)) == count


@pytest.mark.parametrize(("forget_after_s", "survivors"), [(60, [2, 4, 5]), (0, [])])
def test_former_and_current_neighbors_of_a_lost_disk_are_protected(forget_after_s, survivors):
    one = Planner(forget_after_s, with_member(TOPOLOGY, 3, disk="1"))
    moved = with_entry(TOPOLOGY, SHARED, keepers=(5,))
    one.node.partitions.change(with_member(moved, 3, disk="2"))
    one.losses.on_topology()
    assert one.losses.survivors == DiskLosses(one.node).survivors == dict.fromkeys(survivors, "c")


def test_no_survivors_are_tracked_without_the_setting():
    one = Planner()
    one.losses.on_own_loss()
    one.config = NodeConfig()
    losses = DiskLosses(one.restart().node)
    losses.on_own_loss()
    assert losses.survivors == {}


@pytest.fixture
def damaged():
    """A node that has just lost data, and reaches all members although d is considered down."""
    one = Planner()
    one.env.reaches = lambda member: member not in one.env.unreachable
    one.node.anti_entropy.sessions.clear()
    one.losses.on_own_loss()
    assert one.survivors_after(0) == {2, 3, 4, 5, 6}
    return one


def test_survivor_is_released_after_an_uninterrupted_period_within_reach(damaged):
    damaged.env.unreachable[3] = None
    assert len(damaged.survivors_after(10 * SECOND - 1)) == 5
    damaged.env.unreachable.clear()
    assert damaged.survivors_after(1) == {3, DEAD}
    assert damaged.survivors_after(10 * SECOND) == {DEAD}


def test_another_loss_restarts_the_period(damaged):
    damaged.losses.on_own_loss()
    assert len(damaged.survivors_after(10 * SECOND)) == 5


def test_survivor_stays_until_anti_entropy_with_it_has_finished(damaged):
    damaged.node.catch_up.waits_for = lambda member: member == 2
    sessions = {3: SimpleNamespace(uncompared=[SHARED]), 5: SimpleNamespace(uncompared=[])}
    damaged.node.anti_entropy.sessions.update(sessions)
    assert damaged.survivors_after(10 * SECOND) == {2, 3, DEAD}


def test_survivor_that_is_no_longer_a_member_is_released(damaged):
    damaged.losses.survivors[9] = "a"
    assert 9 not in damaged.survivors_after(0)


def test_survivors_are_written_only_after_a_change_and_to_a_writable_store(damaged):
    damaged.store.put = Mock()
    damaged.losses.release_survivors()
    damaged.store.buffer.fail("the disk is full")
    damaged.env.now += PERIOD
    damaged.losses.release_survivors()
    damaged.store.put.assert_not_called()
