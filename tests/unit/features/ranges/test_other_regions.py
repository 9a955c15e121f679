"""Range reads and key listings fall back to another region, as gets do."""

import pytest

import kvorum
from kvorum.testing import Cluster

RECORDS = {f"{number:03}": b"book %d" % number for number in range(150)}  # More than two chunks.


def fill(cluster: Cluster) -> list[str]:
    """Write the records, and return the names of their owners in the first region."""
    client = cluster.client("a")
    for sort_key, value in RECORDS.items():
        client.table("default").put("cart", value, sort_key=sort_key)
    cluster.sleep(10)
    owners = client.explain("default", "cart").owners
    return [member.name for member in client.topology.members if member.id in owners]


def table_at(cluster: Cluster, node: str) -> kvorum.Table:
    return kvorum.connect(cluster.address(node), only_given=True).table("default")


@pytest.mark.long
@pytest.mark.parametrize("reverse", [False, True])
def test_sloppy_range_reads_another_region_when_all_local_owners_are_down(reverse: bool) -> None:
    with Cluster(nodes=5, regions=("eu", "us")) as cluster:
        owners = fill(cluster)
        cluster.kill("".join(owners))
        for survivor in sorted(set("abcde") - set(owners)):
            table = table_at(cluster, survivor)
            with pytest.raises(kvorum.QuorumNotMet):
                list(table.range("cart", reverse=reverse))
            with pytest.warns(kvorum.IncompleteReadWarning):
                records = list(table.range("cart", reverse=reverse, sloppy=True))
            expected = sorted(RECORDS.items(), reverse=reverse)
            assert [(record.sort_key.decode(), record.value) for record in records] == expected


@pytest.mark.long
def test_sloppy_listing_reads_another_region_when_all_local_owners_are_down() -> None:
    with Cluster(nodes=5, regions=("eu", "us")) as cluster:
        owners = fill(cluster)
        cluster.kill("".join(owners))
        survivor = min(set("abcde") - set(owners))
        with pytest.raises(kvorum.QuorumNotMet):
            list(table_at(cluster, survivor).keys())
        with pytest.warns(kvorum.IncompleteReadWarning):
            assert list(table_at(cluster, survivor).keys(sloppy=True)) == [b"cart"]


@pytest.mark.parametrize("seed", range(1, 5))
def test_first_range_query_in_a_region_with_empty_stores_returns_all_records(seed: int) -> None:
    with Cluster(regions=("eu", "us"), engine="memory", seed=seed) as cluster:
        fill(cluster)
        cluster.kill("def")
        cluster.start("def", at_once=True)
        assert [record.value for record in table_at(cluster, "d").range("cart")] == [
            *RECORDS.values()
        ]


def test_listing_fails_instead_of_omitting_keys_that_only_another_region_has() -> None:
    with Cluster(regions=("eu", "us"), engine="memory") as cluster:
        fill(cluster)
        cluster.kill("def")
        cluster.cut("us")
        cluster.start("def")
        with pytest.raises(kvorum.QuorumNotMet, match="can list its keys"):
            list(table_at(cluster, "d").keys())
        cluster.heal()
        assert list(table_at(cluster, "d").keys()) == [b"cart"]
