"""Vector indexes in a cluster with a node that is down."""

from tests.outages.cluster import OutageCluster
from tests.outages.situations import THREE
from tests.support.fakes.dynamodb import table
from tests.support.fakes.vectors import NAME, vector_index


def test_node_creates_a_vector_index_although_it_has_not_met_every_member_since_its_start():
    with OutageCluster(THREE) as cluster:
        cluster.kill("ac")
        cluster.start("a")
        cluster.sleep(10)
        cluster.beside = "a"
        request = table(NAME, "id", VectorIndexes=[vector_index()])
        created = cluster.dynamodb(cluster.client("a"), "CreateTable", **request)
        (index,) = created["TableDescription"]["VectorIndexes"]
        assert index["IndexName"] == vector_index()["IndexName"]
