"""No work grows faster than linearly up to a stated limit.

Each test counts the function calls of some jobs with a fraction of the limit, and again at the
limit. A job either concerns one user, table or index, and must not get dearer, or concerns all of
them, and may grow in proportion.
"""

import json
from collections.abc import Callable
from functools import partial

import pytest

from kvorum.dynamodb.operations.tables.index_definitions import GLOBAL_MAX, LOCAL_MAX
from kvorum.dynamodb.operations.tables.vector_definitions import VECTOR_INDEXES_MAX
from kvorum.features.atomic.change_feed import WAITING_REQUESTS_MAX
from kvorum.features.follow.catalog import CONSUMERS_MAX
from kvorum.model.tables import DEFAULT_TABLE_ID, new_table
from kvorum.model.users import OWNER, USERS_MAX, AccessLevel, AclRegister, Caller
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.tables.table_rules import TABLES_MAX
from kvorum.testing import Cluster
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused, StatusQuery, TableAnswer, TableCreate, TableList
from kvorum.wire.messages.changes import NOW, ChangesQuery
from kvorum.wire.messages.user_admin import UserAnswer, UserChange, UserList
from tests.support.fakes.dynamodb import DynamoNode, index, table
from tests.support.fakes.recording import OneNode
from tests.support.fakes.vectors import item, vector_index
from tests.support.function_calls import calls_of
from tests.support.job_costs import WaitingClient, table_id_in

pytestmark = [pytest.mark.long, pytest.mark.pure]

MARGIN = 1.3
Costs = dict[str, int]


def assert_growth(costs_at: Callable[[int], Costs], few: int, many: int, constant=()) -> None:
    """Assert that costs grow at most linearly, and that the ``constant`` ones do not grow."""
    costs_at(few)  # The first calls import modules and fill caches.
    small, large = costs_at(few), costs_at(many)
    growth = {job: large[job] / small[job] for job in small}
    allowed = {job: MARGIN * (1 if job in constant else many / few) for job in small}
    assert {job: factor for job, factor in growth.items() if factor > allowed[job]} == {}


class SecureNode:
    """One node that checks the rights of its callers."""

    def __init__(self) -> None:
        self.one = OneNode(count=1, n=1, durable=False)
        self.tables = self.one.node.tables
        self.access = Access(self.one.node, (b"secret",), is_required=True)

    def add_user(self, name: str, tables: list[str]) -> None:
        rights = [AclRegister(name, each, 1, level=AccessLevel.READ) for each in tables]
        self.tables.learn([], [AclRegister(name, "", 1, 1, 1), *rights])

    def add_tables(self, count: int) -> list[str]:
        default = self.tables.live(DEFAULT_TABLE_ID)
        names = [f"orders-{number}" for number in range(count)]
        self.tables.learn(
            [
                new_table(default, name, (1000 + number).to_bytes(8), {}, (1, 1))
                for number, name in enumerate(names)
            ]
        )
        return names

    def ask(self, user: str, message, kind):
        client = self.one.client
        client.caller = Caller(user, int(user != OWNER))
        for payload in self.access.allowed(client, client.caller, [encode(message)[LENGTH_BYTES:]]):
            self.one.node.on_client(client, payload)
        self.one.end_turn()
        return client.message(kind)

    def cost(self, user: str, message, kind) -> int:
        return calls_of(partial(self.ask, user, message, kind))


def test_users():
    def costs_at(count):
        node = SecureNode()
        for number in range(count - 1):
            node.add_user(f"team{number}", [f"orders{number}", "catalog"])
        costs = {
            "add": node.cost(OWNER, UserChange(1, "last", "add", [("default", 1)]), UserAnswer),
            "refuse": node.cost("team1", UserList(1), ControlRefused),
            "list tables": node.cost("last", TableList(1), TableAnswer),
            "list users": node.cost(OWNER, UserList(1), UserAnswer),
            "hash for gossip": calls_of(lambda: node.tables.version),
        }
        assert len(node.tables.users.users()) == node.tables.users.user_count == count
        return costs

    assert_growth(costs_at, USERS_MAX // 10, USERS_MAX, ("add", "refuse", "list tables"))


def test_tables_and_a_user_with_a_right_for_each():
    def costs_at(count):
        node = SecureNode()
        names = node.add_tables(count - 2)
        node.add_user("shop", [name + "*" * (number % 2) for number, name in enumerate(names)])
        costs = {
            "create": node.cost(OWNER, TableCreate.of("last", {}, []), TableAnswer),
            "list": node.cost("shop", TableList(1), TableAnswer),
            "log in": calls_of(partial(node.access.prepare_for, Caller("shop", 1))),
            "refuse": node.cost("shop", UserList(1), ControlRefused),
            "status": node.cost(OWNER, StatusQuery(1), object),
            "hash for gossip": calls_of(lambda: node.tables.version),
            "idle": calls_of(partial(node.one.advance, 5_000_000)),
        }
        assert len(node.ask("shop", TableList(1), TableAnswer).tables) == len(names)
        return costs

    assert_growth(costs_at, TABLES_MAX // 10, TABLES_MAX, ("create", "idle"))


def test_indexes_of_a_table():
    def costs_at(fifths):
        node = DynamoNode()
        global_keys = [f"global{number}" for number in range(GLOBAL_MAX * fifths // 5)]
        local_keys = [f"local{number}" for number in range(LOCAL_MAX * fifths // 5)]
        vectors = [f"vectors{number}" for number in range(VECTOR_INDEXES_MAX * fifths // 5)]

        def cost(operation, **request):
            def call():
                response = node.call(operation, json.dumps(request).encode())
                assert response.status == 200, response.body

            return calls_of(call)

        definition = table(
            "docs",
            "id part",
            " ".join(global_keys + local_keys),
            GlobalSecondaryIndexes=[index(name, name) for name in global_keys],
            LocalSecondaryIndexes=[index(name, "id", name) for name in local_keys],
            VectorIndexes=list(map(vector_index, vectors)),
        )
        key = {"TableName": "docs", "Key": item("a", part="1")}
        attributes = dict.fromkeys(["part", *global_keys, *local_keys], "1")
        return {
            "create": cost("CreateTable", **definition),
            "put": cost("PutItem", TableName="docs", Item=item("a", (1, 2), **attributes)),
            "get": cost("GetItem", **key),
            "update": cost("UpdateItem", **key, UpdateExpression="REMOVE note"),
            "delete": cost("DeleteItem", **key),
        }

    assert_growth(costs_at, 1, 5, ("get",))


def test_consumers_of_a_table():
    def costs_at(count):
        with Cluster() as cluster:
            client = cluster.client()
            orders = client.table("default")
            for number in range(count):
                with orders.follow(f"copy{number}", timeout_seconds=0.01) as follower:
                    assert not list(follower)
            cluster.sleep(1)
            costs = {
                "put": calls_of(partial(orders.put_many, dict.fromkeys(map(str, range(50)), b""))),
                "list": calls_of(client.consumers),
                "idle": calls_of(partial(cluster.sleep, 5)),
            }
            assert [consumer.backlog for consumer in client.consumers()] == [50] * count
        return costs

    assert_growth(costs_at, CONSUMERS_MAX // 8, CONSUMERS_MAX)


def test_open_change_streams():
    def costs_at(count):
        with Cluster() as cluster:
            client = cluster.client()
            for name in ("jobs", "other"):
                client.create_table(name, resolution="atomic")
                client.table(name).set("key", b"")
            table_id = table_id_in(cluster, "jobs")
            streams = []

            def open_streams(added, position):
                for _ in range(added):
                    query = ChangesQuery(1, table_id, position, 20_000)
                    streams.append(WaitingClient(cluster, query))
                cluster.sleep(1)

            def write(name):
                client.table(name).set("key", b"changed")
                cluster.sleep(1)

            # Most streams resume at a position, which is cheaper than to begin.
            first = ChangesQuery(1, table_id, [NOW], 1)
            streams.append(WaitingClient(cluster, first))
            cluster.sleep(0.1)
            first.wait_ms = 20_000
            open_streams(count - 11, first.position)
            costs = {
                "open": calls_of(partial(open_streams, 10, [NOW])),
                "write to another table": calls_of(partial(write, "other")),
                "deliver": calls_of(partial(write, "jobs")),
            }
            assert all(stream.result.changes for stream in streams)
        return costs

    # The node's own reads of the feed count toward the limit too.
    most = WAITING_REQUESTS_MAX * 99 // 100
    assert_growth(costs_at, most // 10, most, ("open", "write to another table"))
