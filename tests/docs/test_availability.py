"""Checks the two tables of ``docs/operate/availability.md`` against simulated clusters.

Each row of a table has a scenario here, in the same order. A scenario causes the row's failure and
returns the node beside which the client runs.
"""

import re
from collections.abc import Callable
from pathlib import Path

import pytest

import kvorum
from kvorum.testing import Cluster

PAGE = Path(__file__).parents[2] / "docs" / "operate" / "availability.md"
KEY = "alice"
TABLES = ("sloppy", "strict", "atomic")

# The arguments are the cluster, the owners of the key, and all other nodes.
Scenario = Callable[[Cluster, str, str], str]


def kill_owners(count: int) -> Scenario:
    def scenario(cluster: Cluster, owners: str, others: str) -> str:
        cluster.kill(owners[:count])
        return (owners[count:] + others)[0]

    return scenario


def isolate(owner_count: int, other_count: int) -> Scenario:
    def scenario(cluster: Cluster, owners: str, others: str) -> str:
        cluster.partition(owners[:owner_count] + others[:other_count])
        return owners[0]

    return scenario


ONE_REGION = [
    (3, kill_owners(1)),
    (3, kill_owners(2)),
    (6, kill_owners(2)),
    (6, kill_owners(3)),
    (6, isolate(2, 0)),
    (6, isolate(1, 3)),
    (6, isolate(1, 0)),
]
# The failure, and the client's node. The primary region has the nodes a, b and c.
TWO_REGIONS: list[tuple[Callable[[Cluster], None], str]] = [
    (lambda cluster: cluster.cut("us"), "a"),
    (lambda cluster: cluster.cut("us"), "d"),
    (lambda cluster: cluster.kill("def"), "a"),
    (lambda cluster: cluster.kill("abc"), "d"),
]


def documented(heading: str) -> list[list[bool]]:
    """Return the rows of the table in a section, with True for each cell that says yes."""
    section = PAGE.read_text(encoding="utf-8").split(f"## {heading}\n")[1].split("\n## ")[0]
    rows = [re.findall(r"\| (Yes|No)\b", line) for line in section.splitlines()]
    return [[cell == "Yes" for cell in row] for row in rows if row]


def create_tables(client: kvorum.Client) -> None:
    client.create_table("sloppy")
    client.create_table("strict", sloppy=False)
    client.create_table("atomic", resolution="atomic")


def succeeds(operation: Callable[[], object]) -> bool:
    try:
        operation()
    except (kvorum.QuorumNotMet, kvorum.NoNodeReachable, kvorum.OutcomeUnknown):
        return False
    return True


def is_available(client: kvorum.Client, name: str, key: str) -> bool:
    can_read = succeeds(lambda: client.table(name).get(key))
    can_write = succeeds(lambda: client.table(name).put(key, b"pen"))
    assert can_read == can_write, f"table {name}: the page says that both succeed or both fail"
    return can_write


def owners_of(client: kvorum.Client, name: str, key: str) -> str:
    names = {member.id: member.name for member in client.topology.members}
    return "".join(sorted(names[owner] for owner in client.explain(name, key).owners))


def test_every_row_of_the_availability_table_has_a_test_scenario() -> None:
    assert len(documented("One region")) == len(ONE_REGION)
    assert len(documented("Several regions")) == len(TWO_REGIONS)


@pytest.mark.parametrize("row", range(len(ONE_REGION)))
def test_documented_availability_holds_in_one_region(row: int) -> None:
    nodes, scenario = ONE_REGION[row]
    with Cluster(nodes) as cluster:
        client = cluster.client()
        create_tables(client)
        owners = owners_of(client, "sloppy", KEY)
        # Each table hashes its keys differently, so find one with the same owners in each.
        candidates = [KEY, *(f"key {number}" for number in range(200))]
        keys = {
            name: next(key for key in candidates if owners_of(client, name, key) == owners)
            for name in TABLES
        }
        for name, key in keys.items():
            client.table(name).put(key, b"book")
        others = "".join(node for node in "abcdef"[:nodes] if node not in owners)
        client = cluster.client(scenario(cluster, owners, others))
        actual = [is_available(client, name, key) for name, key in keys.items()]
    assert actual == documented("One region")[row]


@pytest.mark.parametrize("row", range(len(TWO_REGIONS)))
def test_documented_availability_holds_in_two_regions(row: int) -> None:
    fail, node = TWO_REGIONS[row]
    with Cluster(regions=("eu", "us")) as cluster:
        create_tables(cluster.client())
        cluster.sleep(1)  # The other region learns of the tables asynchronously.
        fail(cluster)
        client = cluster.client(node)
        actual = [is_available(client, name, KEY) for name in TABLES]
        actual.append(succeeds(lambda: client.create_table("new")))
    assert actual == documented("Several regions")[row]
