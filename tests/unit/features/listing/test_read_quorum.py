"""Listings and ranges return what gets with the same quorum find, or they fail or warn."""

import warnings
from collections.abc import Iterator

import pytest

import kvorum
from kvorum import IncompleteReadWarning, QuorumNotMet
from kvorum.client import record_listing
from kvorum.features.listing import key_scans, record_pages
from kvorum.model.key_hashing import SPACE_RECORDS
from kvorum.protocol.peers.features import PeerFeatures
from kvorum.storage.flush import drain
from kvorum.testing import Cluster

KEYS = sorted(b"key-%d" % number for number in range(40))
VALUES = dict.fromkeys(KEYS, b"value")


def keys(table, **options) -> list[bytes]:
    return sorted(table.keys(**options))


def items(table, **options) -> list[bytes]:
    return sorted(key for key, _ in table.items(**options))


both_listings = pytest.mark.parametrize("listed", [keys, items])


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


@pytest.fixture
def five_nodes() -> Iterator[Cluster]:
    with Cluster(nodes=5) as cluster:
        cluster.client().table("default").put_many(VALUES, w=3)
        yield cluster


def table_at(cluster: Cluster, node: str, name: str = "default"):
    return kvorum.connect(cluster.address(node), only_given=True).table(name)


def node_of(cluster: Cluster, name: str):
    return machine_of(cluster, name).process.node


def machine_of(cluster: Cluster, name: str):
    return next(machine for machine in cluster._world.machines.values() if machine.name == name)


def records_on(cluster: Cluster, name: str) -> dict[bytes, bytes]:
    return dict(node_of(cluster, name).store.scan(SPACE_RECORDS, b"\2", 1000))


def owners_of(cluster: Cluster, table: str, key: str) -> str:
    client = cluster.client()
    names = {member.id: member.name for member in client.topology.members}
    return "".join(names[owner] for owner in client.explain(table, key).owners)


def damage(cluster: Cluster, name: str, indexes: slice) -> None:
    stored = list(records_on(cluster, name))
    store = node_of(cluster, name).store
    while not drain(store.buffer):
        cluster.sleep(0.001)  # A sync is under way.
    for key in stored[indexes]:
        machine_of(cluster, name).rot(key)


@pytest.mark.parametrize("written", [3, 4])
def test_key_is_listed_if_a_sort_key_after_the_missed_deletes_is_live(cluster, written):
    """Each owner has missed the delete of another one of the first three sort keys."""
    table = table_at(cluster, "c")
    for number in range(written):
        table.put("key", b"value", sort_key=str(number), w=3)
    before = {name: list(records_on(cluster, name).items()) for name in "abc"}
    for number in range(3):
        table.delete("key", sort_key=str(number), w=3)
    for number, name in enumerate("abc"):
        key, stored = before[name][number]
        node_of(cluster, name).records.write(key, records_on(cluster, name)[key], stored)
    assert keys(table) == [b"key"] * (written - 3)


@both_listings
@pytest.mark.parametrize("variant", ["plain", "small pages", "no handshakes yet", "prefix"])
def test_listing_has_the_writes_and_deletes_that_one_owner_has_missed(
    cluster, listed, variant, monkeypatch
):
    table = table_at(cluster, "c")
    table.put_many(dict.fromkeys(KEYS[:10], b"old"), w=3)
    before = records_on(cluster, "c")
    table.delete_many(KEYS[:5], w=3)
    table.put_many(dict.fromkeys(KEYS[10:], b"new"), w=3)
    records = node_of(cluster, "c").records
    for key, stored in records_on(cluster, "c").items():
        if key in before:
            records.write(key, stored, before[key])
        else:
            records.forget(key, stored)
    if variant == "small pages":
        monkeypatch.setattr("kvorum.client.listing.PAGE_KEYS", 3)
        monkeypatch.setattr(record_pages, "OTHER_BYTES_MAX", 20)
    elif variant == "no handshakes yet":
        monkeypatch.setattr(PeerFeatures, "handles", lambda *_: False)
    prefix = b"key-1" if variant == "prefix" else b""
    assert listed(table, prefix=prefix) == [key for key in KEYS[5:] if key.startswith(prefix)]


@both_listings
def test_listing_has_records_that_are_damaged_on_one_owner_each(cluster, listed):
    table = table_at(cluster, "a")
    table.put_many(VALUES, w=3)
    for offset, name in enumerate("abc"):
        damage(cluster, name, slice(offset, None, 5))
    with warnings.catch_warnings(action="ignore", category=IncompleteReadWarning):
        assert listed(table, r=1) == KEYS  # A repaired replica then counts as catching up.


@both_listings
def test_listing_fails_if_a_record_is_damaged_on_all_owners(cluster, listed):
    table = table_at(cluster, "a")
    table.put_many(VALUES, w=3)
    for name in "abc":
        damage(cluster, name, slice(1))
    with pytest.raises(QuorumNotMet, match="damaged"):
        listed(table)
    with pytest.warns(IncompleteReadWarning, match="default"):
        assert len(listed(table, sloppy=True)) == len(KEYS) - 1


def test_listing_with_too_few_owners_fails_unless_the_caller_accepts_that(five_nodes):
    owners = owners_of(five_nodes, "default", "key-0")
    table = table_at(five_nodes, owners[2])
    five_nodes.kill(owners[0])
    assert keys(table) == items(table) == KEYS
    five_nodes.kill(owners[1])
    for listed in (keys, items):
        with pytest.raises(QuorumNotMet, match=f"node {owners[1]}"):
            listed(table)
        with pytest.warns(IncompleteReadWarning, match="default"):
            assert listed(table, sloppy=True) == KEYS


@both_listings
def test_listing_fails_if_an_owner_that_has_lost_records_cannot_catch_up(cluster, listed):
    table = table_at(cluster, "a")
    table.put_many(VALUES, w=3)
    cluster.kill("c")
    node_of(cluster, "b").catch_up.on_record_lost(0)
    with pytest.raises(QuorumNotMet, match="node c"):
        listed(table)
    with pytest.warns(IncompleteReadWarning, match="default"):
        assert listed(table, sloppy=True) == KEYS


def test_empty_get_from_fallback_nodes_is_not_taken_for_a_delete(five_nodes, monkeypatch):
    monkeypatch.setattr(record_listing, "_may_request_pages", lambda routes: False)
    monkeypatch.setattr(record_listing, "READ_FIRST_COUNT", 1)
    owners = owners_of(five_nodes, "default", list(table_at(five_nodes, "a").keys())[1])
    listing = table_at(five_nodes, min(set("abcde") - set(owners))).items()
    next(listing)
    five_nodes.kill(owners)
    with pytest.raises(QuorumNotMet):
        next(listing)


def test_range_uses_fallback_nodes_only_if_the_caller_accepts_that(five_nodes):
    owners = owners_of(five_nodes, "default", "key-0")
    table = table_at(five_nodes, min(set("abcde") - set(owners)))
    five_nodes.kill(owners)
    with pytest.raises(QuorumNotMet, match=", ".join(sorted(owners))):
        list(table.range("key-0"))
    with pytest.warns(IncompleteReadWarning, match="default"):
        assert list(table.range("key-0", sloppy=True)) == []


def test_scan_does_not_count_if_the_partition_moves_away_meanwhile(cluster, monkeypatch):
    table = table_at(cluster, "a")
    table.put_many(VALUES, w=3)
    node, read_chunk = node_of(cluster, "a"), key_scans.KeyScans._read_chunk

    def move_after_a_chunk(scans, scan, pending, records):
        cost = read_chunk(scans, scan, pending, 4)
        for key, stored in records_on(cluster, "a").items():
            node.records.forget(key, stored)
        node.partitions.owned[:] = [-1] * node.ring.partitions
        return cost

    monkeypatch.setattr(key_scans.KeyScans, "_read_chunk", move_after_a_chunk)
    assert keys(table, r=1) == KEYS


@pytest.mark.parametrize("read", ["keys", "records", "range"])
@pytest.mark.parametrize("leader_dies", [False, True])
def test_atomic_table_is_read_with_the_writes_that_followers_have_not_applied(
    cluster, read, leader_dies
):
    cluster.client().create_table("seats", resolution="atomic")
    leader, *followers = owners_of(cluster, "seats", "row")
    writer, reader = table_at(cluster, leader, "seats"), table_at(cluster, followers[0], "seats")

    def count() -> int:
        return len(list(reader.range("row") if read == "range" else getattr(reader, read)()))

    writer.put("row", b"taken", sort_key="1")
    assert count() == 1
    cluster.sleep(2)
    writer.delete("row", sort_key="1")
    assert count() == 0
    writer.put("row", b"taken", sort_key="2")
    if leader_dies:
        cluster.kill(leader, at_once=True)
    assert count() == 1


def test_range_of_an_atomic_table_spans_chunks_in_both_directions(cluster):
    cluster.client().create_table("seats", resolution="atomic")
    table = cluster.client().table("seats")
    seats = [b"%03d" % number for number in range(150)]
    table.put_many({("row", seat): seat for seat in seats})
    assert [record.value for record in table.range("row", start="005")] == seats[5:]
    backward = list(table.range("row", end="140", reverse=True, limit=100))
    assert [record.sort_key for record in backward] == seats[139:39:-1]
    assert backward[0].found.context == table.get("row", sort_key="139").context
