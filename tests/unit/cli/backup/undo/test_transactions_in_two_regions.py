"""Undo, history and restore of a backup in which items have the undo values of transactions."""

import json

import pytest

from kvorum.dynamodb.native_access import run_operation
from kvorum.dynamodb.operations.cut_rounds import CutRounds
from kvorum.simulator.runtime.dynamodb import SimulatedApiRuntime
from tests.support.command_line import kvorum
from tests.support.fakes.dynamodb import table

pytestmark = pytest.mark.parametrize(
    "cluster", [{"nodes": 1, "regions": ("eu", "us")}], ids=["two regions"], indirect=True
)
NAME = "accounts"
TABLE = f"dynamodb.{NAME}"


def transact(client, **values: str | None) -> None:
    """Set the attribute ``v`` of some items in one transaction. None deletes an item."""
    items = [
        {"Delete": {"TableName": NAME, "Key": {"id": {"S": key}}}}
        if value is None
        else {"Put": {"TableName": NAME, "Item": {"id": {"S": key}, "v": {"S": value}}}}
        for key, value in values.items()
    ]
    run_operation(client, "TransactWriteItems", {"TransactItems": items}, True)


def items(client) -> dict[str, str]:
    page = json.loads(run_operation(client, "Scan", {"TableName": NAME}))
    return {item["id"]["S"]: item["v"]["S"] for item in page["Items"]}


@pytest.fixture(autouse=True)
def _accounts(cluster):
    for process in cluster._world.running:
        SimulatedApiRuntime(process).start()
    client = cluster.client()
    run_operation(client, "CreateTable", table(NAME, "id:S"), True)
    transact(client, a="good", b="good", c="good")
    cluster.sleep(10)


def test_undo_reverts_items_and_detects_later_transactions(client, incident, monkeypatch):
    monkeypatch.setattr(CutRounds, "_advance_if_replicated", lambda *_: None)  # Undo values stay.
    with incident.period():
        transact(client, a="bad", b=None, c="bad")
    transact(client, c="newer")
    incident.save()
    transact(client, c="bad")
    outcomes = incident.undo(TABLE, "--skip-conflicts")
    assert outcomes == {"a": "restored", "b": "restored", "c": "conflict"}
    assert items(client) == {"a": "good", "b": "good", "c": "bad"}


def test_removal_of_undo_values_is_not_a_write(cluster, client, incident, monkeypatch):
    with monkeypatch.context() as patch, incident.period():
        patch.setattr(CutRounds, "_advance_if_replicated", lambda *_: None)
        transact(client, a="bad", b=None, c=None)
    cluster.sleep(10)
    incident.save()
    minutes = incident.history("-t", TABLE)
    assert [sum(line[kind] for line in minutes) for kind in ("writes", "deletes")] == [1, 2]
    for key, event in (("a", "write"), ("b", "delete")):
        versions = incident.history("-t", TABLE, "--key", key)
        assert [line["event"] for line in versions] == ["write", event]
    assert incident.undo(TABLE) == dict.fromkeys("abc", "restored")
    assert items(client) == dict.fromkeys("abc", "good")


def test_restore_writes_items_without_their_undo_values(client, incident, monkeypatch):
    monkeypatch.setattr(CutRounds, "_advance_if_replicated", lambda *_: None)
    with incident.period():
        transact(client, a="new", b=None)
    run_operation(client, "DeleteTable", {"TableName": NAME}, True)
    result = kvorum("restore", str(incident.folder), "-t", TABLE)
    assert result.code == 0, result.err
    assert items(client) == {"a": "new", "c": "good"}
