"""Tests creating, changing and dropping tables, and the cleanup of a dropped table's records."""

from typing import Any

import pytest

from kvorum.errors import BAD_REQUEST, OVERLOADED, UNKNOWN_TABLE
from kvorum.model.cluster.topology import Member
from kvorum.model.keyspace import KEY_LEASE
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import (
    DEFAULT_TABLE,
    DEFAULT_TABLE_ID,
    TableSettings,
    without_upgrade_state,
)
from kvorum.model.users import AclRegister
from kvorum.storage.engine import EngineFailed
from kvorum.wire.batch_client import OK
from kvorum.wire.messages import (
    ControlRefused,
    Message,
    TableAnswer,
    TableCreate,
    TableDrop,
    TableList,
    TableQuery,
    TableSet,
    TablesUpdate,
    TablesUpdated,
)
from kvorum.wire.messages.gossip import PushPull, PushPullResponse
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import next_epoch, some_topology
from tests.support.records import dot, value

SECOND = 1_000_000
MANY = 266  # More records than one cleanup step removes.


def table_response(harness: OneNode, request: Message) -> TableAnswer:
    harness.question(request)
    return pending_response(harness)


def pending_response(harness: OneNode) -> TableAnswer:
    response = harness.client.message(TableAnswer)
    return response


def refusal_of(harness: OneNode, request: Message) -> ControlRefused:
    response = harness.answer_to(request, ControlRefused)
    return response


def single_node() -> OneNode:
    """Return a single node without a disk, so that no response waits for a sync."""
    return OneNode(count=1, n=1, durable=False)


def create_table(harness: OneNode, name: str = "carts", **choices: Any) -> TableSettings:
    (settings,) = table_response(harness, TableCreate(1, name, **choices)).tables
    return settings


def test_newly_started_node_syncs_tables_before_it_creates_one() -> None:
    """Otherwise it would create a second table of that name, hiding the records of one of them."""
    other = OneNode(2).connect(3)
    other.question_as_only_voter(TableCreate(1, "carts"))
    settings = other.node.registry.by_name("carts")
    harness = OneNode(1, adopts=False)
    harness.question(TableCreate(5, "carts"))
    assert harness.client.take() == []
    assert harness.node.has_pending_requests
    harness.node.on_control_open(2)
    (pull,) = (message for _, message in harness.env.sent if isinstance(message, PushPull))
    pulled = other.node.on_control(1, pull)
    assert isinstance(pulled, PushPullResponse)
    harness.node.on_control(2, pulled)
    harness.advance(SECOND)  # The table is new, so the node waits for the members to confirm it.
    assert pending_response(harness).tables == [without_upgrade_state(settings)]
    assert harness.client.in_flight == 0


def test_new_table_gets_default_settings_and_reaches_all_members() -> None:
    cluster = Cluster()
    cluster[1].question(TableCreate(5, "carts", durability="all", max_siblings=7))
    assert cluster[1].client.take() == []
    cluster.settle()
    assert cluster[1].client.take() == [], "the table is not on this node's disk yet"
    cluster.sync()
    response = pending_response(cluster[1])
    (settings,) = response.tables
    assert (response.request, response.unreached) == (5, [])
    default = cluster[1].node.registry.live(DEFAULT_TABLE_ID)
    assert (settings.r, settings.w, settings.sloppy) == (default.r, default.w, default.sloppy)
    assert (settings.durability, settings.max_siblings) == (Durability.ALL, 7)
    for member in (1, 2, 3):
        assert cluster[member].node.registry.by_name("carts") == settings
    assert "table_learned" in cluster[2].env.events


def test_members_that_do_not_confirm_a_change_are_reported_after_one_second() -> None:
    harness = OneNode().connect(2)
    harness.question(TableSet(1, "default", max_siblings=7))
    harness.sync()
    assert harness.client.take() == []
    harness.advance(SECOND)
    assert pending_response(harness).unreached == [2, 3]
    harness.confirm_tables(2)
    assert harness.client.take() == [], "a late confirmation is ignored"


def test_creation_waits_longer_for_a_majority_of_the_voters() -> None:
    harness = OneNode().connect(2)
    harness.question_as_only_voter(TableCreate(1, "carts"))
    harness.sync()
    harness.advance(SECOND)
    assert harness.client.take() == []
    harness.confirm_tables(2)
    assert pending_response(harness).unreached == [3]


def test_member_that_syncs_all_tables_is_not_reported_as_missing_a_change() -> None:
    """A member that reconnects receives all tables, and is then not reported as unreached."""
    harness = OneNode().connect()
    harness.env.unreachable[2] = None
    harness.question_as_only_voter(TableCreate(1, "carts"))
    harness.sync()
    harness.confirm_tables(3)
    assert harness.client.take() == []
    harness.env.unreachable.clear()
    harness.node.on_control_open(2)
    (update,) = [message for _, message in harness.env.sent if isinstance(message, TablesUpdate)][
        -1:
    ]
    harness.node.on_control(2, TablesUpdated(0))
    assert harness.client.take() == []
    harness.node.on_control(2, TablesUpdated(update.number))
    assert pending_response(harness).unreached == []


def test_creating_an_existing_table_compares_only_the_specified_settings() -> None:
    """Otherwise an application would fail to start after an operator changed its table."""
    harness = single_node()
    create_table(harness, durability="none")
    harness.question(TableSet(2, "carts", sloppy=False, ttl_seconds=3600, max_siblings=7))
    (settings,) = pending_response(harness).tables
    assert (
        create_table(harness)
        == create_table(harness, durability="none", ttl_seconds=3600)
        == settings
    )
    for choices, cause in (
        ({"ttl_seconds": 60}, "ttl_seconds is 3600, not 60"),
        ({"sloppy": True, "max_siblings": 7}, "sloppy is False, not True"),
        ({"max_siblings": 8}, "max_siblings is 7, not 8"),
    ):
        assert refusal_of(harness, TableCreate(3, "carts", **choices)).text.endswith(cause)


def test_refusal_of_an_existing_table_suggests_a_drop_only_for_another_resolution() -> None:
    harness = single_node()
    other_type = refusal_of(harness, TableCreate(1, "default", resolution="map")).text
    assert ("drop" in other_type, "table set" in other_type) == (True, False)
    other_limit = refusal_of(harness, TableCreate(2, "default", max_siblings=7)).text
    assert ("drop" in other_limit, "table set" in other_limit) == (False, True)


@pytest.mark.parametrize(
    ("message", "text"),
    [
        (TableCreate(1, "carts", resolution="newest"), "resolution 'newest'"),
        (TableCreate(1, "carts", durability="some"), "durability 'some'"),
        (TableCreate(1, "no spaces"), "table name"),
        (TableCreate(1, "carts", r=4), "r=4: must lie between 1 and n=1"),
        (TableSet(1, "default", durability="some"), "durability 'some'"),
        (TableSet(1, "default", w=4), "w=4: must lie between 1 and n=1"),
        (TableSet(1, "default", more={"resolution": "lww"}), "cannot be changed"),
        (TableDrop(1, "default"), "cannot be dropped"),
    ],
    ids=range(8),
)
def test_invalid_table_change_is_refused(message: Message, text: str) -> None:
    refusal = refusal_of(single_node(), message)
    assert refusal.code == BAD_REQUEST
    assert text in refusal.text


@pytest.mark.parametrize(
    "message",
    [TableQuery(1, "carts"), TableSet(1, "carts"), TableDrop(1, "carts"),
     TableDrop(1, "carts", b"no table"), TableDrop(1, "carts", DEFAULT_TABLE_ID)],
    ids=range(5),
)  # fmt: skip
def test_request_for_a_missing_table_fails_with_an_unknown_table_error(message: Message) -> None:
    refusal = refusal_of(single_node(), message)
    assert refusal.code == UNKNOWN_TABLE
    assert "there is no table 'carts'" in refusal.text
    # Creating the table is suggested only for a lookup, not for a change or a drop.
    assert ("create it first" in refusal.text) == isinstance(message, TableQuery)


def test_record_size_limit_of_a_table_cannot_exceed_that_of_the_node() -> None:
    harness = single_node()
    create_table(harness)
    limit = harness.config.record_bytes_max
    for message in (
        TableSet(2, "carts", max_record_bytes=limit + 1),
        TableCreate(3, "lists", max_record_bytes=limit + 1),
    ):
        refusal = refusal_of(harness, message)
        assert refusal.code == BAD_REQUEST
        assert f"max_record_bytes={limit + 1} is too large" in refusal.text
        assert f"this node's settings allow {limit}" in refusal.text
    table_response(harness, TableSet(4, "carts", max_record_bytes=limit))


def test_tables_can_be_described_by_name_and_listed() -> None:
    harness = single_node()
    settings = create_table(harness)
    described = TableAnswer(4, [settings], [], [], sizes=[(settings.id, 0, 0)], about=False)
    assert table_response(harness, TableQuery(4, "carts")) == described
    assert [table.name for table in table_response(harness, TableList(5)).tables] == [
        "carts",
        DEFAULT_TABLE,
    ]


def conflicting() -> tuple[OneNode, list[bytes]]:
    """Return a node that knows two tables of the same name, as after a network partition."""
    harness = single_node()
    ids = [create_table(harness).id, b"another!"]
    harness.node.on_control(2, TablesUpdate(9, [TableSettings("carts", ids[1], 1, 1)]))
    return harness, sorted(ids)


def test_two_tables_with_the_same_name_conflict_until_one_is_dropped() -> None:
    harness, ids = conflicting()
    response = table_response(harness, TableQuery(4, "carts"))
    assert [candidate.id for candidate in response.tables] == ids
    assert response.conflicts == ["carts"]
    assert table_response(harness, TableList(5)).conflicts == ["carts"]
    refusal = refusal_of(harness, TableDrop(6, "carts"))
    assert all(candidate.hex() in refusal.text for candidate in ids)
    table_response(harness, TableDrop(7, "carts", ids[0]))
    assert table_response(harness, TableQuery(8, "carts")).conflicts == []


def test_dropped_table_disappears_at_once_and_is_cleaned_up_in_the_background() -> None:
    harness = OneNode().connect()
    table = harness.create("carts", durability="none", w=1)
    for number in range(MANY):
        harness.put(key=b"%d" % number, table=table)
    harness.put(key=b"damaged", table=table)
    for key in (b"alice", b"damaged"):
        harness.put(key=key, w=1, durability=0)
    for table_id in (table, DEFAULT_TABLE_ID):
        harness.damage(harness.key(b"damaged", table_id))
    harness.client.take()
    harness.question(TableDrop(2, "carts"))
    harness.get(table=table)
    assert harness.node.registry.live(table) is None
    harness.restart()  # The cleanup resumes after a restart.
    assert table in harness.node.tables.dropped.ids
    harness.advance(2 * SECOND)
    assert harness.env.counters.dropped_records == MANY
    assert harness.node.tables.dropped.ids == {}
    rows = harness.store.scan(b"\x01", b"\x02", 1000)
    assert [key for key, _ in rows] == [harness.key()], "records of other tables stay"
    assert harness.store.get(harness.key(b"damaged", table)) is None
    assert harness.store.get(harness.key(b"damaged")) == b""
    harness.restart()
    assert harness.node.tables.dropped.ids == {}
    assert harness.node.tables.dropped.work_for(1_000) == 0
    assert table in harness.node.registry.dropped_ids


def test_cleanup_of_a_dropped_table_removes_its_hints() -> None:
    """The owner may never return, so the hints would otherwise occupy space indefinitely."""
    harness = OneNode(count=4)
    table = harness.create("carts")
    record = first_record(value(dot(8, 1), b"book"))
    keys = {}
    for table_id in (table, DEFAULT_TABLE_ID):
        names = (b"%d" % number for number in range(1000))
        keys[table_id] = key, owners = next(
            (key, owners)
            for name in names
            for key in [harness.key(name, table_id)]
            for owners in [harness.ring.owners_of_engine_key(key)]
            if harness.me not in owners
        )
        copy = encode_stored_record(NO_LOCAL_DOT, b"a name", record)
        assert harness.node.hints.keep_hint(key, owners[0], 1, 0, copy) == OK
    harness.question_as_only_voter(TableDrop(2, "carts"))
    harness.advance(2 * SECOND)
    assert harness.node.tables.dropped.ids == {}
    assert not harness.node.hints.holds(keys[table][0])
    assert harness.node.hints.holds(keys[DEFAULT_TABLE_ID][0])
    assert harness.node.hints.count == 1


def test_cleanup_of_a_dropped_table_pauses_while_the_engine_fails() -> None:
    harness = single_node()
    create_table(harness)
    table_response(harness, TableDrop(2, "carts"))
    harness.store.buffer.fail("the engine has failed")
    harness.advance(2 * SECOND)
    assert harness.node.tables.dropped.ids != {}
    harness.store.buffer.failed = None

    def fail(*_: object) -> list[tuple[bytes, bytes]]:
        raise EngineFailed("a bad disk")

    scan = harness.store.scan
    harness.store.scan = fail
    harness.advance(2 * SECOND)
    assert harness.node.tables.dropped.ids != {}
    harness.store.scan = scan
    harness.advance(2 * SECOND)
    assert harness.node.tables.dropped.ids == {}


def test_table_changes_are_refused_while_the_store_is_not_writable() -> None:
    harness = single_node()
    harness.store.buffer.fail("the engine has failed")
    refusal = refusal_of(harness, TableCreate(1, "carts"))
    assert (refusal.code, refusal.text) == (OVERLOADED, "the engine has failed")
    assert harness.node.on_control(2, TablesUpdate(1, [])) is None, "the update is not confirmed"


def test_learning_many_tables_does_not_rescan_the_registry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise a new node would stall while it learns thousands of tables."""
    harness = OneNode().connect()
    tables = [TableSettings(f"t{number}", b"%08d" % number, 1, 1) for number in range(20)]
    tables.append(TableSettings("latest", b"latest!!", 1, 1, Resolution.LWW))
    with monkeypatch.context() as watched:
        watched.delattr(TableRegistry, "tables")
        harness.node.on_control(2, TablesUpdate(3, tables))
    assert len(harness.node.registry.tables()) == 22
    assert harness.store.get(KEY_LEASE), "the last-write-wins table needs a clock lease"


def test_rename_keeps_the_table_id_and_refuses_invalid_names() -> None:
    harness = single_node()
    carts = create_table(harness)
    (renamed,) = table_response(harness, TableSet(2, "carts", new_name="baskets")).tables
    assert (renamed.name, renamed.id) == ("baskets", carts.id)
    assert [table.name for table in table_response(harness, TableList(3)).tables] == [
        "baskets",
        "default",
    ]
    create_table(harness)
    for name, new_name, text in (
        ("carts", "baskets", "already exists"),
        ("default", "carts", "cannot be renamed"),
        ("carts", "..", "special meaning in URL paths"),
        ("carts", "a b", "must be 1 to 128"),
    ):
        response = refusal_of(harness, TableSet(4, name, new_name=new_name))
        assert response.code == BAD_REQUEST
        assert text in response.text


def test_table_change_does_not_wait_for_a_member_that_has_left() -> None:
    topology = some_topology(4, 3)
    joined = next_epoch(
        topology, members=(*topology.members, Member(9, "i", "10.0.0.9", 7401)), next_member=10
    )
    harness = OneNode(topology=joined).connect()
    harness.question_as_only_voter(TableCreate(1, "carts"))
    harness.sync()
    harness.learn(next_epoch(joined, members=topology.members))
    assert 9 not in harness.env.links
    for member in (2, 3, 4):
        assert harness.client.take() == []
        harness.confirm_tables(member)
    assert pending_response(harness).unreached == []


def test_member_confirms_a_change_of_users_only_when_it_is_on_disk() -> None:
    harness = OneNode().connect()
    revocation = AclRegister("shop", base=1, first=2, last=2, version=(5, 2))
    assert harness.node.on_control(2, TablesUpdate(7, [], [revocation])) is None
    assert (2, TablesUpdated(7)) not in harness.env.sent
    harness.sync()
    assert (2, TablesUpdated(7)) in harness.env.sent
