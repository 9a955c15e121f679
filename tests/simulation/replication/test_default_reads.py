"""A default read needs owners, includes reachable hints, and is refused quickly in an outage."""

import pytest

import kvorum
from kvorum.protocol.requests.local_get import LocalChannel
from kvorum.testing import Cluster
from kvorum.wire.client_frames import READ_FIRST, lacks_owners, put_frame
from kvorum.wire.framing import LENGTH_BYTES, PUT_OK
from tests.simulation.replication.test_last_resort import cut_off_from_peers, node_of, total

KEYS = [f"key {number}" for number in range(40)]


def owners_of(client, key, table="default"):
    owners = client.explain(table, key).owners
    return "".join(member.name for member in client.topology.members if member.id in owners)


def others(nodes, names="abcde"):
    return "".join(name for name in names if name not in nodes)


def outcome(call, *arguments, **options):
    try:
        return call(*arguments, **options)
    except kvorum.QuorumNotMet as error:
        return error


@pytest.fixture
def without_two_owners():
    """Five nodes, of which two owners of the key ``k`` are down."""
    with Cluster(nodes=5) as cluster:
        with cluster.client() as client:
            client.table("default").set("k", b"1", w=3)
            down = owners_of(client, "k")[:2]
        cluster.kill(down)
        with cluster.client(others(down)[0]) as client:
            yield client, down


def test_refusal_names_the_missing_owners_and_the_setting(without_two_owners):
    client, down = without_two_owners
    table = client.table("default")
    for read in (table.get, lambda key: list(table.range(key))):
        with pytest.raises(kvorum.QuorumNotMet, match=f"{', '.join(down)}.*sloppy_reads"):
            read("k")


def test_call_or_table_can_ask_for_a_sloppy_read(without_two_owners):
    client, _ = without_two_owners
    table = client.table("default")
    assert table.get("k", sloppy=True).fallback_read
    client.set_table("default", sloppy_reads=True)
    assert table.get("k").value == b"1"
    with pytest.warns(kvorum.IncompleteReadWarning):
        assert [record.value for record in table.range("k")] == [b"1"]
    for call in (lambda: table.get("k", sloppy=False), lambda: table.touch("k", 60)):
        assert isinstance(outcome(call), kvorum.QuorumNotMet)


def test_update_of_siblings_needs_no_owners(without_two_owners):
    client, _ = without_two_owners
    stored = client.table("default").update("k", lambda values: b"".join(values) + b"2")
    assert (stored.value, stored.partial_read) == (b"12", True)


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_refusals_after_the_first_take_under_a_fifth_of_a_second(fault):
    with Cluster(nodes=9) as cluster, cluster.client("i") as client:
        table = client.table("default")
        table.set_many(dict.fromkeys(KEYS, b"1"))
        getattr(cluster, fault)("abcd")
        seconds = []
        for key in KEYS:
            for call in (table.get, lambda key: table.touch(key, 60)):
                began = cluster.time()
                if isinstance(outcome(call, key), kvorum.QuorumNotMet):
                    seconds.append(cluster.time() - began)
        assert len(seconds) > 10
        assert max(seconds[1:]) < 0.2


def test_client_that_reaches_both_sides_writes_to_owners_and_reads_its_writes():
    with Cluster(nodes=6) as cluster, cluster.client() as client:
        client.create_table("counts", resolution="counter")
        table, counts = client.table("default"), client.counters("counts")
        old = table.set_many(dict.fromkeys(KEYS, b"old"))
        pairs = [(one, other) for one in (1, 3, 5) for other in (2, 4, 6)]
        cluster._world.network.cut([*pairs, *[pair[::-1] for pair in pairs]])
        cluster.sleep(15)
        for key, stored in zip(KEYS, old, strict=True):
            table.put(key, b"new", context=stored.context)
            counts[key].add(1)
            assert (table.get(key).values, counts[key].read()) == ((b"new",), 1)


def test_forwarding_node_searches_for_an_owner_that_reaches_the_others():
    """A put over HTTP carries no request for offers, so the node that receives it searches."""
    with Cluster(nodes=5) as cluster, cluster.client() as client:
        owners = owners_of(client, "k")
        first, *rest = [cluster._machine(name).member for name in owners]
        cluster._world.network.cut([pair for one in rest for pair in ((first, one), (one, first))])
        cluster.sleep(10)
        process = cluster._machine(others(owners)[0]).process
        node, responses = process.node, []
        node.env.links[first].latency.mean = 0  # The cut-off owner would be the first choice.
        table, now = node.registry.by_name("default").id, node.handshakes.steady
        frame = put_frame(
            1, READ_FIRST, table, b"k", b"", b"", b"1", b"", b"a client", 1, now, 1, 0, 255, 255, 0
        )
        channel = LocalChannel(responses.append)
        process.run_turn(lambda: node.on_client(channel, frame[LENGTH_BYTES:]))
        cluster.sleep(1)
        assert [(one[0], lacks_owners(one)) for one in responses] == [(PUT_OK, False)]
        assert node_of(cluster, owners[0]).env.counters.puts_refused == 1


@pytest.mark.parametrize("reader", "abcde")
def test_reads_include_hints_that_have_not_been_delivered(reader, monkeypatch):
    with Cluster(nodes=5) as cluster:
        with cluster.client("e") as client:
            client.create_table("t", resolution="lww")
            table = client.table("t")
            table.set_many(dict.fromkeys(KEYS[:20], b"old"))
            cluster.partition("abc", "de")
            table.delete_many(KEYS[:10])
            table.set_many(dict.fromkeys(KEYS[10:], b"new"))
        for name in "abcde":
            node = node_of(cluster, name)
            monkeypatch.setattr(node.handoff, "work_for", lambda allowance: 0)
            monkeypatch.setattr(node.anti_entropy, "work_for", lambda allowance: 0)
        cluster.heal(at_once=True)
        cluster.sleep(3)
        assert total(cluster, "hints_handed") == 0
        with kvorum.connect(cluster.address(reader), only_given=True) as client:
            table, expected = client.table("t"), dict.fromkeys(KEYS[10:], b"new")
            read = {
                "a": lambda: dict.fromkeys(map(bytes.decode, table.keys()), b"new"),
                "b": lambda: {key.decode(): found.value for key, found in table.items()},
                "c": lambda: {key: one.value for key in KEYS for one in table.range(key)},
                "d": lambda: {key: found.value for key in KEYS if (found := table.get(key))},
                "e": lambda: {one.key.decode(): one.value for one in table.records()},
            }[reader]
            assert read() == expected


def test_gets_ask_no_fallback_node_while_the_owner_is_down_or_after_the_handoff():
    with Cluster(nodes=5) as cluster, cluster.client() as client:
        table = client.table("default")

        def reads_per_get():
            before = total(cluster, "replica_gets")
            assert all(table.get(key) for key in KEYS)
            return round((total(cluster, "replica_gets") - before) / len(KEYS))

        cluster.kill("b")
        table.set_many(dict.fromkeys(KEYS, b"1"))
        assert reads_per_get() == 1
        cluster.start("b")
        cluster.sleep(3)
        assert not any(node_of(cluster, name).hint_holders.is_active for name in "abcde")
        assert reads_per_get() == 1


def test_cut_off_node_alone_serves_no_default_read():
    with Cluster(nodes=5) as cluster:
        cut_off_from_peers(cluster, "c")
        cluster.sleep(5)
        with kvorum.connect(cluster.address("c"), only_given=True) as client:
            results = client.table("default").get_many(KEYS, return_exceptions=True)
        assert {type(one) for one in results} == {kvorum.QuorumNotMet}


def test_read_fails_rather_than_miss_an_own_write_on_a_node_that_was_just_cut_off():
    """The first owner has not noticed the network partition, so it makes no offer."""
    with Cluster(nodes=5) as cluster, cluster.client() as client:
        table = client.table("default")
        table.get_many(KEYS)  # This connects the client to all nodes.
        old = table.set("k", b"old", w=3)
        rest = [one for one in client.explain("default", "k").owners if one != old.coordinator]
        cut_off = [one for one in range(1, 6) if one not in rest]
        pairs = [(one, other) for one in cut_off for other in rest]
        pairs += [pair[::-1] for pair in pairs]
        cluster._world.network.cut(pairs)
        assert table.put("k", b"new", context=old.context).fallbacks_acked
        for read in (table.get, lambda key: list(table.range(key)), lambda _: list(table.items())):
            assert isinstance(outcome(read, "k"), kvorum.QuorumNotMet)
        cluster._world.network.heal(pairs)
        cluster.sleep(3)
        assert table.get("k").values == (b"new",)


@pytest.mark.parametrize("delay_ms", [10, 100, 300, 600])
def test_get_that_waits_for_its_owners_to_restart_does_not_miss_hints(delay_ms):
    """A forwarded get would reach the first owner before the announcement of the hints does."""
    with Cluster(nodes=5) as cluster, cluster.client() as client:
        client.table("default").set("k", b"old", w=3)
        owners = owners_of(client, "k")
        cluster.lose_power(owners, at_once=True)
        address = cluster.address(others(owners)[0])
        table = kvorum.connect(address, only_given=True).table("default")
        assert not table.set("k", b"new").primaries_acked
        for node in owners:
            cluster._world.schedule.after(delay_ms * 1000, cluster._machine(node).start)
        found = outcome(table.get, "k")
        assert isinstance(found, kvorum.QuorumNotMet) or b"new" in found.values
        cluster.sleep(3)
        assert b"new" in table.get("k").values


@pytest.mark.parametrize("fault", [cut_off_from_peers, Cluster.pause])
@pytest.mark.parametrize("victim", "ac")
def test_node_that_took_writes_in_an_earlier_outage_can_fail(fault, victim):
    with Cluster(nodes=5) as cluster, cluster.client("a", timeout_seconds=1) as client:
        table = client.table("default")
        cluster.kill("de")
        assert any(one.fallbacks_acked for one in table.set_many(dict.fromkeys(KEYS, b"1")))
        cluster.start("de")
        cluster.sleep(20)
        fault(cluster, victim)
        cluster.sleep(3)
        assert [one.value for one in table.get_many(KEYS)] == [b"1"] * len(KEYS)


def test_other_region_does_not_make_a_new_disk_count_beside_an_outdated_owner():
    with Cluster(nodes=3, regions=("eu", "us")) as cluster:
        cluster.kill("b")
        cluster.cut("us")
        with cluster.client("a") as client:
            client.table("default").set_many(dict.fromkeys(KEYS, b"1"))
        cluster.kill("ac", at_once=True)
        with cluster.scheduler:
            cluster._machine("a").wipe()
        cluster.heal(at_once=True)
        cluster.start("ab", at_once=True)
        cluster.sleep(15)
        with cluster.client("b") as client:
            table = client.table("default")
            for read in (table.get, lambda _: list(table.keys())):
                assert isinstance(outcome(read, KEYS[0]), kvorum.QuorumNotMet)
            cluster.start("c")
            cluster.sleep(5)
            assert all(table.get_many(KEYS))
