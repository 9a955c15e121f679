"""A node knows whether all members are upgraded, and raises the durability of old tables."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.restore import Restore
from kvorum.base.build_info import SOFTWARE
from kvorum.errors import BadRequest
from kvorum.model.cluster.topology import VOLATILE
from kvorum.model.keyspace import KEY_REVISION
from kvorum.model.quorum import Durability
from kvorum.model.tables import (
    DEFAULT_TABLE_ID,
    UPGRADE_PENDING,
    TableSettings,
    extra_option,
    merged,
)
from kvorum.testing import Cluster
from kvorum.wire.capabilities import REVISION
from kvorum.wire.messages import (
    ROLE_CLIENT,
    Hello,
    OptionsRestore,
    TableAnswer,
    TableQuery,
    TableSet,
)
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

PREVIOUS_REVISION = REVISION - 1
OLD_CARTS = TableSettings("carts", b"table id", 2, 2, durability=Durability.ONE, version=(5, 2))


def meet(one: OneNode, *members: int, revision: int = REVISION, volatile: bool = False) -> OneNode:
    """Connect members that announce this revision of the protocol."""
    own = one.node.handshakes.on_hello(Hello(1, 1, ROLE_CLIENT))
    for member in members:
        welcome = replace(own, member=member, revision=revision, volatile=volatile)
        one.node.peer_features.learn_welcome(member, welcome)
        one.connect(member)
    return one


def upgraded_node(**arguments) -> OneNode:
    """Return a node that has just opened a store of 0.8.0 with the table ``carts``."""
    one = OneNode(**arguments)
    one.node.tables.learn([OLD_CARTS])
    one.store.delete(KEY_REVISION)
    return one.restart()


def durabilities(one: OneNode) -> dict[str, str]:
    return {table.name: table.durability.name.lower() for table in one.node.registry.tables()}


def default_of(one: OneNode) -> TableSettings:
    return one.node.registry.live(DEFAULT_TABLE_ID)


def test_new_cluster_is_upgraded_from_the_start_and_keeps_its_durability():
    one = OneNode()
    assert one.node.is_upgraded
    assert one.restart(clean=False).node.is_upgraded
    meet(one, 2, 3).node.tables.upgrade.update()
    assert durabilities(one) == {"default": "one"}


def test_upgrade_finishes_only_when_all_members_are_connected_and_upgraded():
    one = upgraded_node()
    assert not one.node.is_upgraded
    assert not meet(one, 2).node.is_upgraded
    assert not meet(one, 3, revision=PREVIOUS_REVISION).node.is_upgraded
    assert not meet(one.restart(), 2).node.is_upgraded
    assert durabilities(one) == {"carts": "one", "default": "one"}
    assert meet(one, 3).node.is_upgraded
    assert durabilities(one) == {"carts": "quorum", "default": "quorum"}


def test_upgrade_from_0_9_0_changes_nothing_that_its_nodes_read_or_show():
    """Its nodes would show any value of an option, and obey ``upgrade_pending``."""
    one = OneNode()
    one.store.put(KEY_REVISION, b"\x01")
    one = meet(meet(one.restart(), 2), 3, revision=1)
    assert not one.node.is_upgraded
    assert [option.value for option in default_of(one).extra] == [None]
    one.create("early")
    one.disconnect(3)
    assert meet(one, 3).node.is_upgraded
    assert extra_option(default_of(one), UPGRADE_PENDING) is None
    assert durabilities(one) == {"default": "one", "early": "one"}
    assert one.node.old_store_opened_at is None


def test_finished_upgrade_of_old_data_stays_finished_for_nodes_of_0_9_0():
    one = upgraded_node()
    assert extra_option(default_of(one), UPGRADE_PENDING).value is True
    meet(one, 2, 3).disconnect(3)
    assert not meet(one, 3, revision=1).node.is_upgraded
    assert extra_option(default_of(one), UPGRADE_PENDING).value is None


def test_single_node_is_upgraded_before_its_first_request():
    one = upgraded_node(count=1)
    assert one.node.is_upgraded
    assert durabilities(one) == {"carts": "quorum", "default": "quorum"}


@pytest.mark.parametrize("is_clean", [True, False])
def test_finished_upgrade_is_remembered_while_members_are_down(is_clean):
    one = meet(upgraded_node(), 2, 3)
    one.end_turn().sync()
    assert one.restart(is_clean).node.is_upgraded


def test_node_learns_of_the_finished_upgrade_from_any_member():
    finished, late = meet(upgraded_node(), 2, 3), upgraded_node(me=2)
    assert late.node.tables.version != finished.node.tables.version
    finished.node.tables.learn([default_of(late)])
    late.node.tables.learn([default_of(finished)])
    assert late.node.is_upgraded
    assert finished.node.is_upgraded


def test_rollback_of_a_member_begins_another_upgrade():
    one = meet(upgraded_node(), 2, 3)
    one.disconnect(3)
    assert not meet(one, 3, revision=PREVIOUS_REVISION).node.is_upgraded
    one.disconnect(3)
    assert not meet(one.restart(), 2).node.is_upgraded
    assert meet(one, 3).node.is_upgraded


def test_node_with_a_new_disk_notices_an_upgrade_in_progress():
    assert not meet(OneNode(), 2, revision=PREVIOUS_REVISION).node.is_upgraded
    one = OneNode()
    one.node.tables.learn([default_of(upgraded_node(me=2))])
    assert not one.node.is_upgraded


def test_lost_member_does_not_delay_the_upgrade():
    topology = some_topology(4)
    *staying, lost = topology.members
    topology = replace(topology, members=(*staying, replace(lost, state="lost")))
    assert meet(upgraded_node(topology=topology), 2, 3).node.is_upgraded


def test_first_member_of_a_large_cluster_connects_to_all_others():
    one = upgraded_node()
    one.env.on_demand = {3: None}
    meet(one, 2)
    assert one.env.links[3] in one.env.dirty
    assert not one.node.is_upgraded


def test_durability_that_a_client_has_chosen_stays():
    one = meet(upgraded_node(), 2, 3)
    one.question(TableSet(1, "carts", durability="one"))
    one.question(TableSet(2, "carts", max_siblings=7))
    one.create("chosen", durability="one")
    one.create("fresh")
    one.question(TableSet(3, "default", durability="one"))
    one.create("inherited")
    meet(one.restart(), 2, revision=PREVIOUS_REVISION).disconnect(2)
    assert meet(one, 2, 3).node.is_upgraded
    chosen = dict.fromkeys(["carts", "chosen", "default", "inherited"], "one")
    assert durabilities(one) == chosen | {"fresh": "quorum"}


def test_table_that_inherits_the_old_default_during_the_upgrade_is_raised():
    one = meet(upgraded_node(), 2)
    one.create("early")
    assert durabilities(meet(one, 3))["early"] == "quorum"


def test_old_table_that_arrives_after_the_upgrade_is_raised():
    one = meet(upgraded_node(), 2, 3)
    one.node.tables.learn([replace(OLD_CARTS, name="late", id=b"late id.")])
    one.node.tables.upgrade.update()
    assert durabilities(one)["late"] == "quorum"


def test_raised_durability_wins_over_the_old_settings_but_not_over_a_concurrent_change():
    raised = meet(upgraded_node(), 2, 3).node.registry.by_name("carts")
    changed = replace(OLD_CARTS, durability=Durability.NONE, version=(5, 3))
    assert merged(OLD_CARTS, raised) == raised
    assert merged(raised, changed) == changed


def test_durability_is_not_raised_while_a_member_has_no_disk():
    one = meet(meet(upgraded_node(), 2), 3, volatile=True)
    assert one.node.is_upgraded
    assert durabilities(one) == {"carts": "one", "default": "one"}
    topology = some_topology()
    *others, last = topology.members
    topology = replace(topology, members=(*others, replace(last, disk=VOLATILE + "00")))
    assert durabilities(meet(upgraded_node(topology=topology), 2, 3))["carts"] == "one"


def test_state_of_the_upgrade_is_neither_shown_to_clients_nor_restored():
    one = upgraded_node()
    assert one.answer_to(TableQuery(1, "default"), TableAnswer).tables[0].extra == ()
    one.question(OptionsRestore(2, "default", {}))
    assert not one.node.is_upgraded
    meet(one, 2, 3).question(OptionsRestore(3, "default", {"upgrade_pending": True}))
    assert extra_option(default_of(one), UPGRADE_PENDING).value is None


@pytest.mark.parametrize(("engine", "expected"), [("lmdb", "quorum"), ("memory", "none")])
def test_default_durability_depends_on_the_engine(engine, expected):
    with Cluster(engine=engine) as cluster, cluster.client() as client:
        assert client.create_table("carts").durability == expected


def test_repeated_creation_accepts_quorum_in_place_of_one_only():
    with Cluster(nodes=1) as cluster, cluster.client() as client:
        client.create_table("carts")
        assert client.create_table("carts", durability="one").durability == "quorum"
        for other in ({"durability": "none"}, {"durability": "one", "max_siblings": 7}):
            with pytest.raises(BadRequest):
                client.create_table("carts", **other)


@pytest.mark.parametrize(
    ("software", "expected"), [("kvorum 0.8.0 (compiled)", "quorum"), (SOFTWARE, "one")]
)
def test_restore_raises_the_durability_only_in_backups_of_earlier_releases(
    software, expected, tmp_path
):
    with Cluster(nodes=1) as cluster, cluster.client() as client:
        client.set_table("default", durability="one")
        client.create_table("carts")
        client.create_table("cache", durability="none")
        path, _ = make_backup(client, tmp_path, software)
    with Cluster(nodes=1, seed=2) as cluster, cluster.client() as client:
        with closing(Backup(path)) as backup:
            Restore(client, backup).run()
        restored = {table.name: table.durability for table in client.tables()}
    assert restored == {"cache": "none", "carts": expected, "default": expected}
