"""One name is one table, however its creations overlap or miss each other."""

import asyncio
from contextlib import AsyncExitStack, suppress
from itertools import permutations
from random import Random
from unittest.mock import patch

import pytest

import kvorum
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.model.quorum import Resolution
from kvorum.model.tables import NO_TABLE, TableSettings
from kvorum.protocol.tables.name_claims import NameVote
from kvorum.protocol.tables.table_voters import TableVoters
from kvorum.testing import Cluster
from kvorum.wire.messages import Message
from kvorum.wire.messages.changes import WaitQuery


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


def named(cluster, name="t"):
    return [table for table in cluster.client().tables() if table.name == name]


def create_at_once(cluster, name, options_by_client):
    """Let clients of all nodes create a table and write their number. Return their outcomes."""

    async def work(client, number, options):
        created = await client.create_table(name, **options)
        await client.table(name).put(str(number), b"x")
        return created

    async def run():
        async with AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(
                    kvorum.aconnect(cluster.addresses[number % 3], only_given=True)
                )
                for number in range(len(options_by_client))
            ]
            calls = map(work, clients, range(len(clients)), options_by_client)
            return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(run())


def test_concurrent_creations_yield_one_table_also_after_a_drop(cluster):
    client, ids = cluster.client(), set()
    for _ in range(3):
        outcomes = create_at_once(cluster, "t", [{"resolution": "lww"}] * 6)
        (table,) = named(cluster)
        assert {outcome.table_id for outcome in outcomes} == {table.table_id}
        assert sorted(client.table("t").keys()) == [b"%d" % number for number in range(6)]
        client.table("t").put("only in this table", b"x")
        client.drop_table("t")
        ids.add(table.table_id)
    assert len(ids) == 3


@pytest.mark.parametrize(
    "choices",
    [
        [{"resolution": resolution} for resolution in ("lww", "siblings", "atomic")],
        [{"ttl_seconds": seconds} for seconds in (1000, 2000, 3000)],
    ],
    ids=["resolutions", "settings"],
)
def test_concurrent_creations_succeed_only_with_the_settings_that_win(cluster, choices):
    for name in "tuvw":
        wanted = [*choices, *reversed(choices)]
        outcomes = create_at_once(cluster, name, wanted)
        (table,) = named(cluster, name)
        winners = [
            n for n, options in enumerate(wanted) if options.items() <= table.options.items()
        ]
        assert len(winners) == 2
        for number, outcome in enumerate(outcomes):
            assert isinstance(outcome, kvorum.BadRequest) == (number not in winners)
        assert sorted(cluster.client().table(name).keys()) == [b"%d" % n for n in winners]


def create_while_cut_off(cluster, **options):
    """Try to create the table "t" on c, which has not noticed yet that it is cut off."""
    client = kvorum.connect(cluster.address("c"), only_given=True)
    client.tables()
    cluster.partition("ab", "c", at_once=True)
    with pytest.raises(kvorum.OutcomeUnknown):
        client.create_table("t", **options)


def create_unconfirmed(cluster, node, **options):
    """Create the table "t" on a node that is cut off at the moment at which it stores the table."""
    client = kvorum.connect(cluster.address(node), only_given=True)
    client.tables()
    world, member = cluster._world, "abc".index(node) + 1
    tables = world.process(member).node.tables
    adopt = tables.adopt
    links = [link for link in permutations(world.machines, 2) if member in link]

    def cut_off_and_adopt(settings):
        world.network.cut(links)
        return adopt(settings)

    with patch.object(tables, "adopt", cut_off_and_adopt), pytest.raises(kvorum.OutcomeUnknown):
        client.create_table("t", **options)
    cluster.partition("abc".replace(node, ""), node, at_once=True)
    world.network.heal(links)  # The network counts cuts, so the network partition remains.
    return client


each_pair_of_types = pytest.mark.parametrize(
    ("first", "second"), list(permutations(("lww", "siblings", "atomic"), 2))
)


@each_pair_of_types
def test_failed_creation_does_not_hide_a_table_of_another_type(cluster, first, second):
    create_while_cut_off(cluster, resolution=first)
    client = cluster.client("a")
    created = client.create_table("t", resolution=second)
    client.table("t").set("k", b"acknowledged")
    cluster.heal()
    assert cluster.client("c").table("t").get("k").values == (b"acknowledged",)
    assert [table.table_id for table in named(cluster)] == [created.table_id]


@each_pair_of_types
def test_table_that_only_a_cut_off_node_has_stored_keeps_its_name(cluster, first, second):
    create_unconfirmed(cluster, "c", resolution=first)
    client = cluster.client("a")
    with pytest.raises(kvorum.BadRequest, match="resolution"):
        client.create_table("t", resolution=second)
    client.table("t").set("k", b"acknowledged")
    cluster.heal()
    assert cluster.client("c").table("t").get("k").values == (b"acknowledged",)
    assert [table.options["resolution"] for table in named(cluster)] == [first]


@pytest.mark.parametrize(("first", "second"), [("lww", "atomic"), ("atomic", "lww")])
def test_creation_that_is_delayed_in_a_frozen_node_does_not_hide_a_table(cluster, first, second):
    slow = kvorum.connect(cluster.address("c"), only_given=True, timeout_seconds=1)
    slow.tables()
    cluster.pause("c", at_once=True)
    with pytest.raises(kvorum.KvorumError):
        slow.create_table("t", resolution=first)
    client = cluster.client("a")
    client.create_table("t", resolution=second)
    client.table("t").set("k", b"acknowledged")
    cluster.start("c")
    assert [table.options["resolution"] for table in named(cluster)] == [second]


def leave_a_claim_on_c(cluster):
    """Let c keep the claim of a creation that no other voter has heard of."""
    claim = TableSettings("t", b"claimed!", 2, 2, Resolution.LWW)
    cluster._world.process(3).node.tables.claims.vote(claim)


def test_creation_waits_for_a_voter_that_may_have_chosen_another_type(cluster):
    leave_a_claim_on_c(cluster)
    cluster.kill("b")
    client = cluster.client("a")
    with pytest.raises(kvorum.OutcomeUnknown):
        client.create_table("t", resolution="siblings")
    cluster.start("b")
    client.create_table("t", resolution="siblings")


def test_claim_that_has_lost_does_not_obstruct_a_creation_after_a_drop(cluster):
    leave_a_claim_on_c(cluster)
    client = cluster.client("a")
    client.create_table("t", resolution="siblings")
    client.drop_table("t")
    cluster.kill("b")
    client.create_table("t", resolution="counter")


def test_both_sides_of_a_network_partition_create_one_table_and_changes_survive(cluster):
    second = create_unconfirmed(cluster, "c", resolution="counter", w=1, limits={"requests": 100})
    first = cluster.client("a")
    first.create_table("t", resolution="counter", w=1, limits={"requests": 100})
    first.set_table("t", max_siblings=9, limits={"requests": 500})
    first.counters("t")["k"].add(1)
    second.counters("t")["k"].add(2)
    cluster.heal()
    (table,) = named(cluster)
    assert (table.max_siblings, table.r, table.limits) == (9, 2, {"requests": 500})
    assert second.counters("t")["k"].read() == 3


def test_earlier_creation_keeps_its_settings(cluster):
    create_unconfirmed(cluster, "c")
    cluster.client("a").create_table("t", ttl_seconds=1)
    cluster.heal()
    assert [table.ttl_seconds for table in named(cluster)] == [0]


def test_creation_does_not_succeed_until_a_majority_of_the_voters_has_the_table(cluster):
    client = create_unconfirmed(cluster, "c")
    cluster.sleep(5)
    with pytest.raises(kvorum.QuorumNotMet):
        client.create_table("t")
    cluster.heal()
    client.create_table("t")


@pytest.mark.parametrize("resolution", ["lww", "atomic"])
def test_drop_cannot_delete_a_table_that_the_other_side_creates_later(resolution):
    with Cluster(nodes=5) as cluster:
        cluster.client().create_table("old")
        cluster.partition("abc", "de")
        larger, smaller = cluster.client("a"), cluster.client("d")
        larger.create_table("t", resolution=resolution)
        larger.drop_table("t")
        with pytest.raises(kvorum.QuorumNotMet):
            smaller.create_table("t", resolution=resolution)
        with pytest.raises(kvorum.QuorumNotMet):
            smaller.drop_table("old")
        smaller.create_table("old")
        cluster.heal()
        smaller.create_table("t", resolution=resolution)
        smaller.table("t").put("k", b"x")
        assert larger.table("t").get("k").value == b"x"
        assert len(named(cluster, "old")) == 1


def lost_tables(seed):
    """Create and drop new names on random sides of a network partition, and return the tables that
    lack a write although they were created after their last drop.
    """
    random, written = Random(seed), set()
    with Cluster(nodes=5, seed=seed) as cluster:
        clients = [kvorum.connect(cluster.address(one), only_given=True) for one in "abcde"]
        nodes, size = "".join(random.sample("abcde", 5)), random.randrange(1, 3)
        cluster.partition(nodes[:size], nodes[size:], at_once=random.random() < 0.3)
        for name in ("t1", "t2", "t3", "t4"):
            first, second = random.sample(clients, 2)
            with suppress(kvorum.QuorumNotMet, kvorum.OutcomeUnknown):
                first.create_table(name, resolution="lww")
                first.drop_table(name)
                second.create_table(name, resolution="lww")
                second.table(name).put("k", b"x", w=1)
                written.add(name)
        cluster.heal()
        cluster.sleep(2)  # Until all connections are back, the list of tables is unconfirmed.
        client = cluster.client()
        existing = {table.name for table in client.tables()}
        return [one for one in written if one not in existing or not client.table(one).get("k")]


@pytest.mark.long
def test_no_table_is_lost_to_an_earlier_drop_unless_a_minority_may_create_it(monkeypatch):
    assert not any(map(lost_tables, range(1, 9)))
    monkeypatch.setattr(TableVoters, "are_majority", lambda self, members, with_me=True: True)
    monkeypatch.setattr(NameVote, "winner", property(lambda vote: vote.claim))
    assert any(map(lost_tables, range(1, 9)))


def follow(table):
    with table.follow("mailer", timeout_seconds=0.5) as changes:
        list(changes)


@pytest.mark.parametrize("is_recreated", [False, True])
@pytest.mark.parametrize(
    "call",
    [
        lambda client: client.table("t").get("k", r=1),
        lambda client: client.table("t").put("k", b"x", w=1),
        lambda client: list(client.table("t").keys()),
        lambda client: client.set_table("t", max_siblings=9),
        lambda client: follow(client.table("t")),
    ],
    ids=["get", "put", "keys", "set", "consumer"],
)
def test_node_that_is_cut_off_does_not_deny_a_table_that_exists(cluster, call, is_recreated):
    admin, client = cluster.client("a"), kvorum.connect(cluster.address("c"), only_given=True)
    if is_recreated:
        admin.create_table("t")
        client.table("t").get("k")
        admin.drop_table("t")
    cluster.partition("ab", "c")
    admin.create_table("t")
    with pytest.raises(kvorum.QuorumNotMet):
        call(client)
    cluster.heal()
    call(client)


def test_liveness_probe_of_a_client_is_refused_without_asking_the_voters(cluster):
    client = kvorum.connect(cluster.address("c"), only_given=True)
    cluster.partition("ab", "c")
    with pytest.raises(kvorum.UnknownTable):
        client.runtime.run(ControlRequest(WaitQuery(0, NO_TABLE, b"probe", b""), Message))


def test_missing_table_is_reported_without_delay_while_one_node_is_frozen(cluster):
    client = kvorum.connect(cluster.address("a"), only_given=True)
    client.tables()
    cluster.pause("b", at_once=True)
    began = cluster.now
    with pytest.raises(kvorum.UnknownTable):
        client.table("missing").get("k")
    assert cluster.now - began < 50_000


@pytest.mark.parametrize("is_recreated", [False, True])
def test_node_that_has_missed_a_drop_does_not_create_the_dropped_table(
    cluster, is_recreated, monkeypatch
):
    admin = cluster.client()
    with monkeypatch.context() as scope:
        scope.setattr(cluster._world.process(3).node.tables, "learn", lambda *_: None)
        with kvorum.connect(cluster.address("a"), only_given=True) as client:
            dropped = client.create_table("t").table_id
            client.drop_table("t")
            if is_recreated:
                client.create_table("t")
        client = kvorum.connect(cluster.address("c"), only_given=True)
    created = client.create_table("t").table_id
    client.table("t").put("k", b"x")
    assert [table.table_id for table in named(cluster)] == [created] != [dropped]
    assert admin.table("t").get("k").value == b"x"


def test_creation_that_misses_a_table_of_an_earlier_release_does_not_hide_it(cluster):
    """That happens if nodes start on empty directories, and the application creates its tables."""
    create_unconfirmed(cluster, "c", resolution="lww")
    old = TableSettings("t", b"\xfe" * 8, 2, 2, Resolution.LWW, version=(1 << 50, 1))
    for member in (1, 2):
        cluster._world.process(member).node.tables.learn([old])
    cluster.client("a").table("t").put("old", b"x")
    cluster.heal()
    assert list(cluster.client("c").table("t").keys()) == [b"old"]


@pytest.mark.parametrize(
    "read",
    [
        lambda table: table.get("k").values,
        lambda table: tuple(record.value for record in table.range("k")),
        lambda table: tuple(table.get(key).value for key in table.keys()),  # noqa: SIM118
        lambda table: (table.put("other", b"x"), table.get("k").values)[1],
    ],
    ids=["get", "range", "keys", "put"],
)
def test_client_leaves_a_table_that_has_become_hidden(cluster, read):
    worker = cluster.client()
    worker.create_table("t", resolution="lww")
    worker.table("t").put("k", b"hidden")
    for process in cluster._world.running:
        process.node.tables.learn([TableSettings("t", b"earlier!", 2, 2, Resolution.LWW)])
    cluster.client().table("t").put("k", b"visible")
    assert read(worker.table("t")) == (b"visible",)


def test_node_that_missed_a_creation_does_not_deny_the_table_while_it_starts(cluster):
    cluster.kill("b")
    cluster.client().create_table("t", resolution="lww")
    client = kvorum.connect(cluster.address("a"))
    client.table("t").set("key", b"value")
    cluster.pause("ac", at_once=True)
    cluster.start("b", at_once=True)
    for node in "ac":
        cluster._world.schedule.after(300_000, cluster._machine(node).resume)
    with kvorum.connect(cluster.address("b"), only_given=True) as only_b:
        assert only_b.table("t")["key"] == b"value"
