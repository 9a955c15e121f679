"""A trial limits strict mode to selected lines, stops its clock, and reports what it has met."""

import json

import pytest

from kvorum.dynamodb.emulator.strict.stale_reads import SETTLE_US
from tests.support.fakes.dynamodb import refused, table
from tests.support.fakes.emulator import EmulatorNode, item


def cause(caller, behavior, is_between_calls=False):
    return {"caller": caller, "behavior": behavior, "is_between_calls": is_between_calls}


def start(node, **selection):
    assert node.control("PUT", "trial", selection=selection) == {}
    return node


def end(node):
    """Return the causes that have occurred, and those that were prevented."""
    result = node.control("DELETE", "trial")
    return [effect["cause"] for effect in result["effects"]], result["prevented"]


def at(node, caller, call="1"):
    return node.headers(caller=caller, **{"program-call": call})


@pytest.mark.parametrize("read", [lambda node: node.get("a"), EmulatorNode.items])
def test_only_the_own_write_is_stale_however_long_the_call_takes(read):
    node = start(EmulatorNode(), everywhere=["stale-reads"], omitted=[cause("x", "stale-reads")])
    with at(node, "w"):
        node.put("a")
    node.pass_time(10 * SETTLE_US)
    for caller, call, is_current in (("x", "1", True), ("y", "2", True), ("z", "1", False)):
        with at(node, caller, call):
            assert bool(read(node)) == is_current
    prevented = [cause("x", "stale-reads"), cause("y", "stale-reads", True)]
    assert end(node) == ([cause("z", "stale-reads")], prevented)
    assert node.control("GET", "strict") == {"behaviors": []}


def test_requests_that_name_no_call_count_as_different_calls():
    between = cause("", "stale-reads", True)
    node = start(EmulatorNode(), causes=[between])
    node.put("a")
    assert [node.get("a"), node.get("a")] == [None, item("a")]
    assert end(node) == ([between], [])


def test_page_is_short_only_at_the_selected_line_and_is_handled_by_its_continuation():
    node = EmulatorNode()
    for name in "123":
        node.put("a", name)
    start(node, causes=[cause(caller, "short-pages") for caller in "xy"])
    with at(node, "w"):
        assert node.db.scan(TableName="things")["Count"] == 3
    with at(node, "x"):
        assert len(node.pages()) == 2
    with at(node, "y"):
        assert node.db.scan(TableName="things")["Count"] == 2
    effects = node.control("DELETE", "trial")["effects"]
    assert {one["cause"]["caller"]: one["is_handled"] for one in effects} == {"x": True, "y": False}


def test_new_table_refuses_one_request_of_the_same_call_whenever_it_comes():
    node = start(EmulatorNode(), everywhere=["new-tables"])
    put = {"TableName": "new", "Item": item("a")}
    with at(node, "x"):
        node.db.create_table(**table("new", "pk sk"))
    node.pass_time(10 * SETTLE_US)
    with at(node, "y", "2"):
        node.db.put_item(**put)
    with at(node, "y"):
        assert "ResourceNotFound" in refused(node.db.put_item, **put)
        node.db.put_item(**put)
    assert end(node) == ([cause("x", "new-tables")], [cause("x", "new-tables", True)])


@pytest.mark.parametrize("is_allowed", [True, False])
def test_throttling_ends_with_the_next_request(is_allowed):
    units = {"ProvisionedThroughput": {"ReadCapacityUnits": 1, "WriteCapacityUnits": 1}}
    node, throttling = EmulatorNode(), [cause("", "capacity")]
    node.db.create_table(**table("small", "pk sk", BillingMode="PROVISIONED", **units))
    start(node, causes=throttling * is_allowed)
    put = json.dumps({"TableName": "small", "Item": item("a", text="x" * 310_000)}).encode()
    statuses = [node.call("PutItem", put).status for _ in range(3 if is_allowed else 2)]
    assert statuses == ([200, 400, 200] if is_allowed else [200, 200])
    assert end(node) == ((throttling, []) if is_allowed else ([], throttling))


def test_prevented_conflict_lets_both_transactions_succeed():
    node = start(EmulatorNode())
    writes = {"TransactItems": [{"Put": {"TableName": "things", "Item": item("a")}}]}
    running = node.sent("TransactWriteItems", json.dumps(writes).encode())
    node.run_for(0.005)
    node.db.transact_write_items(**writes)
    assert node.answer_to(running).status == 200
    assert end(node) == ([], [cause("", "conflicts")])


def test_rollback_undoes_every_kind_of_write_since_the_checkpoint():
    node = EmulatorNode()
    for name in "abc":
        node.put(name, email=name)
    before = node.items(), node.items(IndexName="by-email")
    node.control("POST", "checkpoint")
    node.put("a", email="first")
    node.put("a", email="second")
    node.db.execute_statement(Statement="DELETE FROM things WHERE pk = 'b' AND sk = '-'")
    node.db.transact_write_items(
        TransactItems=[{"Put": {"TableName": "things", "Item": item("d")}}]
    )
    node.db.batch_write_item(RequestItems={"things": [{"DeleteRequest": {"Key": item("c")}}]})
    node.control("POST", "rollback")
    assert (node.items(), node.items(IndexName="by-email")) == before
