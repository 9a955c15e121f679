"""The fields of the overview from which the admin page builds its headline."""

import pytest
from msgspec.structs import replace

from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.client.inspection_results import answers_in
from kvorum.errors import NoNodeReachable
from kvorum.model.dynamodb_names import public_names
from kvorum.status.overview import LastBackups, Overview, last_backups, overview_document
from kvorum.testing import Cluster


def overview_at(cluster: Cluster, node: str) -> Overview:
    with cluster.client(node) as client:
        statuses = client.statuses()
        own = answers_in(statuses)[node]
        return overview_document(client.learn_topology(), statuses, own, 0, tables_of(client, {}))


def test_only_tables_that_lack_a_quorum_are_unavailable() -> None:
    with Cluster() as cluster:
        cluster.client().create_table("seats", resolution="atomic")
        cluster.client().create_table("clicks", r=1, w=1)
        cluster.kill("c")
        assert overview_at(cluster, "a").unavailable_tables == {}
        cluster.kill("b")
        assert overview_at(cluster, "a").unavailable_tables == {"home": ["default", "seats"]}


def test_atomic_tables_are_unavailable_in_a_region_that_cannot_reach_the_primary() -> None:
    with Cluster(regions=("eu", "us")) as cluster:
        cluster.client().create_table("seats", resolution="atomic")
        cluster.cut("us")
        assert overview_at(cluster, "a").unavailable_tables == {}
        assert overview_at(cluster, "d").unavailable_tables == {"us": ["seats"]}


def test_internal_tables_are_reported_under_the_name_of_their_dynamodb_table() -> None:
    items = "dynamodb.carts.0123456789ab"
    assert public_names(["seats", "dynamodb", items, f"{items}.1"]) == ["seats", "dynamodb.carts"]
    assert public_names(["dynamodb"]) == ["dynamodb"]


def test_last_backup_is_the_latest_one_that_any_node_reports() -> None:
    with Cluster() as cluster, cluster.client() as client:
        statuses = client.statuses()
    a, b, c = answers_in(statuses).values()
    a.backup_ended, a.backup_due, a.backup_incomplete_ended = 100, 150, 120
    b.backup_ended, b.backup_due = 200, 250
    assert last_backups(statuses) == LastBackups(200, 250, 0, [])
    c.backup_incomplete_ended, c.backup_missing_regions = 300, ["us"]
    assert last_backups(statuses) == LastBackups(200, 250, 300, ["us"])
    assert last_backups({"a": NoNodeReachable("refused")}) == LastBackups(0, 0, 0, [])


def test_table_that_still_accepts_writes_is_listed_as_unreadable() -> None:
    with Cluster(nodes=5) as cluster:
        cluster.client().create_table("cache", sloppy_reads=True)
        cluster.client().create_table("seats", resolution="atomic")
        cluster.kill("de")
        overview = overview_at(cluster, "a")
        assert overview.unavailable_tables == {"home": ["default", "seats"]}
        assert overview.unreadable_tables == {"home": ["default"]}
        assert overview.unwritable_tables == {}


def test_table_that_still_serves_reads_is_listed_as_unwritable() -> None:
    with Cluster() as cluster:
        cluster.client().create_table("orders", w=3)
        cluster.kill("c")
        overview = overview_at(cluster, "a")
        assert overview.unavailable_tables == overview.unwritable_tables == {"home": ["orders"]}
        assert overview.unreadable_tables == {}


@pytest.mark.parametrize(
    ("stated", "shown"),
    [
        ("", ""),
        ("0.0.0.0:7490", "10.0.0.2:7490"),
        ("10.1.0.2:7490", "10.1.0.2:7490"),
        ("127.0.0.1:7490", ""),
    ],
)
def test_admin_address_is_one_that_other_machines_can_reach(stated: str, shown: str) -> None:
    with Cluster(nodes=1) as cluster, cluster.client() as client:
        statuses, topology = client.statuses(), client.learn_topology()
    [own] = answers_in(statuses).values()
    own.admin_address = stated
    topology = replace(
        topology, members=(replace(topology.members[0], host="10.0.0.2", port=7401),)
    )
    assert overview_document(topology, statuses, own, 0, []).nodes["a"].admin_address == shown
