"""The one test of ``make test`` on real nodes, which run as pure Python."""

from tests.support.processes.cluster import ON_DISK, running_cluster


def test_writes_survive_killed_nodes():
    with running_cluster(engine=ON_DISK, partitions=8) as cluster, cluster.connect() as client:
        client.create_table("seats", resolution="atomic")
        tables = client.table("default"), client.table("seats")
        cluster.kill("c")
        for table in tables:
            table.put("12a", b"taken", retry=True)
        cluster.kill("a")
        cluster.kill("b")
        cluster.start_again("a", "b", "c")
        assert [table.get("12a").value for table in tables] == [b"taken", b"taken"]
