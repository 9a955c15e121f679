"""An item that a transaction has written expires, whatever happens to its unlock."""

import pytest

from kvorum.dynamodb.operations.items import transactions
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.model.dynamodb_locks import lock_of
from kvorum.model.keyspace import BEYOND_DUE, SPACE_DUE
from kvorum.model.rate_limits import REQUESTS
from kvorum.protocol.replicas.due_index import UNLOCK
from kvorum.wire.messages import TableSet
from tests.support.due_rows import queued_keys
from tests.support.fakes.dynamodb import DynamoNode, stored_values, table

SECOND = 1_000_000
STREAM = {"StreamSpecification": {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}}


class Tokens:
    def __init__(self, **options):
        self.node = DynamoNode()
        self.client = self.node.boto3()
        self.client.create_table(**table("tokens", "id", **options))
        specification = {"Enabled": True, "AttributeName": "ends"}
        self.client.update_time_to_live(TableName="tokens", TimeToLiveSpecification=specification)
        self.node.run_in_background(15)

    def write(self, seconds):
        ends = {"N": str(self.node.one.env.wall // SECOND + seconds)}
        items = [{"id": {"S": name}, "ends": ends} for name in "ab"]
        puts = [{"Put": {"TableName": "tokens", "Item": item}} for item in items]
        self.client.transact_write_items(TransactItems=puts)

    def count(self):
        count = self.client.scan(TableName="tokens")["Count"]
        found = [self.client.get_item(TableName="tokens", Key={"id": {"S": name}}) for name in "ab"]
        assert count == sum("Item" in response for response in found)
        return count

    def wait(self, seconds):
        for _ in range(2 * seconds):
            self.node.pass_time(SECOND // 2)
            self.node.run_for(0.005)

    def locks(self):
        return sum(lock_of(value) is not None for value in stored_values(self.node, "tokens"))


def lose_unlocks(patch):
    patch.setattr(transactions, "_unlock", lambda *_: iter(()))


def lose_decisions(patch):
    def conclude(*_):
        yield from ()
        return True

    patch.setattr(transactions, "_conclude", conclude)


def test_committed_item_expires_while_it_is_locked(monkeypatch):
    tokens = Tokens()
    lose_unlocks(monkeypatch)
    tokens.write(5)
    assert tokens.count() == 2
    tokens.node.pass_time(5 * SECOND)
    assert (tokens.count(), tokens.locks()) == (0, 2)


def test_undecided_transaction_cannot_extend_an_item_that_was_read_as_expired(monkeypatch):
    tokens = Tokens()
    tokens.write(5)
    lose_decisions(monkeypatch)
    tokens.write(100)
    assert tokens.count() == 2
    tokens.node.pass_time(5 * SECOND)
    assert tokens.count() == 0
    # This write would fail with a conflict if the transaction could still commit.
    tokens.client.put_item(TableName="tokens", Item={"id": {"S": "a"}})


@pytest.mark.parametrize("options", [{}, STREAM], ids=["after the response", "before it"])
def test_rate_limit_does_not_apply_to_unlocks(options):
    tokens = Tokens(**options)
    one = tokens.node.one
    (name,) = [each.name for each in one.node.registry.tables() if ".tokens." in each.name]
    one.question(TableSet(1, name, limits=[(REQUESTS, 2)]))
    tokens.node.pass_time(SECOND)
    tokens.write(100)
    assert tokens.locks() == 0
    with pytest.raises(tokens.client.exceptions.ClientError, match="Throttling"):
        tokens.count()


@pytest.mark.parametrize("is_upgraded", [False, True])
@pytest.mark.parametrize(("fault", "items"), [(lose_unlocks, 2), (lose_decisions, 0)])
def test_abandoned_lock_is_removed_without_any_request(fault, items, is_upgraded, monkeypatch):
    tokens = Tokens()
    NativePort.add_to(tokens.node.api.runtime)
    fault(monkeypatch)
    tokens.write(30)
    node = tokens.node.one.node
    if is_upgraded:
        node.store.drop_range(SPACE_DUE, BEYOND_DUE)
        node.records.due.rebuild_at = b""
    tokens.wait(18)
    assert tokens.locks() == 2
    tokens.wait(4)
    assert (tokens.locks(), len(stored_values(tokens.node, "tokens"))) == (0, items)
    tokens.wait(10)
    assert not stored_values(tokens.node, "tokens")
    assert not queued_keys(node.records, UNLOCK)
