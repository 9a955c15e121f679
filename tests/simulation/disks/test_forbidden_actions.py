"""A condition that exists only here stops each action of the health table, without another edit.

Each attempt tries to make node b perform one action, and returns whether it has. It must succeed
without the condition, so that no attempt fails for another reason.
"""

from contextlib import suppress
from types import SimpleNamespace

import pytest

import kvorum
from kvorum.features.atomic.feature import AtomicTables
from kvorum.protocol.replicas import actions
from kvorum.simulator.faults.membership_changes import add_member
from kvorum.testing import Cluster
from kvorum.wire.framing import PROTOCOL_VERSION
from kvorum.wire.messages import ROLE_DAMAGED, Hello

pytestmark = [pytest.mark.long, pytest.mark.pure]


class Lab:
    def __init__(self, cluster, action):
        self.cluster, self.action = cluster, action
        self.client = cluster.client(timeout_seconds=2)
        self.table = self.client.table("default")

    @property
    def node(self):
        return self.cluster._machine("b").process.node

    @property
    def groups(self):
        return self.node.feature(AtomicTables).groups

    def forbid(self, name="b"):
        condition = SimpleNamespace(name="TESTED", value=(self.action, "is being tested"))
        conditions = self.cluster._machine(name).process.node.conditions
        conditions.detect(condition, lambda partition: True, of_node=True)

    def table_of(self, node, name="default"):
        address = self.cluster.address(node)
        return kvorum.connect(address, only_given=True, timeout_seconds=2).table(name)

    def atomic_key(self, leader, is_written=True):
        """Create an atomic table, and return a key and a partition whose first owner is given."""
        self.client.create_table("atomic", resolution="atomic")
        node, member = self.node, self.cluster._machine(leader).member
        for key in map(str, range(100)):
            row = node.requests.locator.engine_key(
                node.registry.by_name("atomic").id, key.encode(), b""
            )
            partition = node.ring.partition_of_engine_key(row)
            if node.ring.owners(partition)[0] == member:
                if is_written:
                    self.client.table("atomic").set(key, b"old")
                    self.cluster.sleep(1)
                return key, partition
        raise AssertionError(f"node {leader} is the first owner of no key")


def succeeds(*calls):
    """Return whether any of some calls succeeds."""
    for call in calls:
        with suppress(kvorum.KvorumError):
            call()
            return True
    return False


def read(lab):
    lab.table.set("k", b"v", w=3)
    lab.forbid()
    return succeeds(
        *(lambda one=one: lab.table_of(one).get("k", r=3) for one in "ab"),
        *(lambda one=one: list(lab.table_of(one).range("k", r=3)) for one in "ab"),
    )


def count_toward_read_quorum(lab):
    lab.table.set("k", b"v", w=3)
    lab.cluster.kill("c")
    lab.forbid()
    results = [lab.table_of(one).get("k", r=2, sloppy=True) for one in "ab"]
    return not all(result.may_miss_acknowledged for result in results)


def write(lab, durability="none"):
    lab.forbid()
    tables = map(lab.table_of, "ab")
    return succeeds(
        *(lambda t=t: t.put("k", b"v", context=None, w=3, durability=durability) for t in tables)
    )


def hand_over(lab):
    lab.cluster.partition("b")
    lab.table_of("b").put("k", b"v", context=None, w=1)
    lab.forbid()
    lab.cluster.heal(at_once=True)
    lab.cluster.sleep(8)
    lab.cluster.kill("b")
    return bool(lab.table_of("a").get("k"))


def vouch(lab):
    lab.forbid()
    versions = (PROTOCOL_VERSION, PROTOCOL_VERSION)
    question = Hello(*versions, ROLE_DAMAGED, lab.node.ring.cluster_id, 1, lab.node.me)
    lab.node.refills.on_question(question)
    # The node vouches only once it has synced.
    lab.table.put("k", b"v", context=None, w=3, durability="all")
    return lab.node.refills.on_question(question).is_complete


def choose_topology(lab):
    epoch = lab.node.ring.epoch
    lab.forbid()
    lab.forbid("c")
    add_member(lab.cluster._world)
    lab.cluster.sleep(5)
    return lab.node.ring.epoch > epoch


def complete_a_majority(lab, is_first=False):
    key, _ = lab.atomic_key("a", is_written=not is_first)
    lab.cluster.kill("c")
    lab.forbid()
    return succeeds(lambda: lab.table_of("a", "atomic").set(key, b"new"))


def campaign(lab):
    key, partition = lab.atomic_key("b", is_written=False)
    lab.forbid()
    succeeds(lambda: lab.table_of("b", "atomic").set(key, b"new"))
    return partition in lab.groups.leaders


def keep_leading(lab, call):
    key, partition = lab.atomic_key("b")
    term = lab.groups.leaders[partition].log.term
    lab.forbid()
    succeeds(lambda: call(lab.table_of("b", "atomic"), key))
    return partition in lab.groups.leaders and lab.groups.loaded(partition).term == term


def append(lab):
    key, partition = lab.atomic_key("b")
    lab.forbid()
    has_written = succeeds(lambda: lab.table_of("b", "atomic").set(key, b"new"))
    return has_written and partition in lab.groups.leaders


def report(lab):
    _, partition = lab.atomic_key("a")
    lab.forbid()
    return lab.groups.may_report_to(1) or lab.groups.is_reliable(partition)


ATTEMPTS = {
    "READ": read,
    "READ_QUORUM": count_toward_read_quorum,
    "WRITE": write,
    "SYNC": lambda lab: write(lab, "all"),
    "HAND_OVER": hand_over,
    "VOUCH": vouch,
    "CHOOSE_TOPOLOGY": choose_topology,
    "VOTE": complete_a_majority,
    "FIRST_VOTE": lambda lab: complete_a_majority(lab, is_first=True),
    "MAJORITY": complete_a_majority,
    "CAMPAIGN": campaign,
    "LEAD": lambda lab: keep_leading(lab, lambda table, key: table.get(key)),
    "APPEND": append,
    "REPORT": report,
}
ACTIONS = [
    name for name, bits in vars(actions).items() if type(bits) is int and bits.bit_count() == 1
]


# A status reports EXACT_READ, but reads ask ``has_kept_data``, from which that action is derived.
@pytest.mark.parametrize("name", [name for name in ACTIONS if name != "EXACT_READ"])
def test_condition_stops_its_action(name):
    for action, is_performed in ((0, True), (getattr(actions, name), False)):
        with Cluster() as cluster:
            assert ATTEMPTS[name](Lab(cluster, action)) == is_performed
