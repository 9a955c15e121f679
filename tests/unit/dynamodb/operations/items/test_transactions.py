"""Tests that DynamoDB transactions are atomic and isolated, even if a coordinator crashes."""

import json
from random import Random
from typing import Any

import pytest
from botocore.exceptions import ClientError

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.schema.attribute_values import SETS
from tests.support.fakes.dynamodb import DynamoNode, index, table
from tests.support.fakes.http_node import Client, parse_replies, request

ACCOUNTS = 4
BALANCE = 100


def create_bank(client: Any) -> None:
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    indexes = [index("by-n", "n")]
    client.create_table(
        **table("bank", "id", "n:N", GlobalSecondaryIndexes=indexes, StreamSpecification=stream)
    )
    for number in range(ACCOUNTS):
        client.put_item(TableName="bank", Item=account(number) | {"n": {"N": str(BALANCE)}})


@pytest.fixture
def client() -> Any:
    """A boto3 client for a node with a table of bank accounts."""
    client = DynamoNode().boto3()
    create_bank(client)
    return client


def account(number: int) -> dict[str, Any]:
    return {"id": {"S": f"account {number}"}}


def balance_update(number: int, by: int) -> dict[str, Any]:
    update = {
        "TableName": "bank",
        "Key": account(number),
        "UpdateExpression": "ADD n :by",
        "ConditionExpression": "n >= :least",
        "ExpressionAttributeValues": {":by": {"N": str(by)}, ":least": {"N": str(max(0, -by))}},
    }
    return {"Update": update}


def replay_stream(node: DynamoNode) -> list[dict[str, Any]]:
    """Replay the only stream and return the resulting items, checking every old image.

    A reader may first have to resolve an abandoned transaction, whose records appear a moment
    later. A shard is therefore finished only after two empty responses in a row.
    """
    streams = node.boto3("dynamodbstreams")
    arn = streams.list_streams()["Streams"][0]["StreamArn"]
    items: dict[str, dict[str, Any]] = {}
    for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]:
        iterator = streams.get_shard_iterator(
            StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )["ShardIterator"]
        is_last = False
        while True:
            response = streams.get_records(ShardIterator=iterator)
            if is_last and not response["Records"]:
                break
            is_last = not response["Records"]
            node.pass_time(1_000_000)
            for record in [event["dynamodb"] for event in response["Records"]]:
                key = record["Keys"]["id"]["S"]
                assert items.pop(key, None) == record.get("OldImage")
                if "NewImage" in record:
                    items[key] = record["NewImage"]
            iterator = response["NextShardIterator"]
    return list(items.values())


def test_write_transaction_is_atomic_and_idempotent(client: Any) -> None:
    # No expression uses this placeholder.
    unused = {"TableName": "bank", "ExpressionAttributeNames": {"#n": "n"}}
    put = {"Put": unused | {"Item": account(9) | {"n": {"N": "7"}}}}
    client.transact_write_items(TransactItems=[balance_update(0, -30), balance_update(1, 30), put])
    with pytest.raises(ClientError) as failure:
        client.transact_write_items(
            TransactItems=[balance_update(0, 80), balance_update(1, -200), put]
        )
    assert "specific reasons [None, ConditionalCheckFailed, None]" in str(failure.value)
    reasons = failure.value.response["CancellationReasons"]
    assert [reason["Code"] for reason in reasons] == ["None", "ConditionalCheckFailed", "None"]
    gets = [{"Get": unused | {"Key": account(number)}} for number in (0, 1, 9, 10)]
    responses = client.transact_get_items(TransactItems=gets)["Responses"]
    assert [response["Item"]["n"]["N"] for response in responses[:3]] == ["70", "130", "7"]
    assert responses[3] == {}
    same = {"TransactItems": [balance_update(0, 1)], "ClientRequestToken": "once"}
    client.transact_write_items(**same)
    client.transact_write_items(**same)
    assert client.get_item(TableName="bank", Key=account(0))["Item"]["n"] == {"N": "71"}
    with pytest.raises(ClientError, match="same client token"):
        client.transact_write_items(TransactItems=[balance_update(0, 2)], ClientRequestToken="once")
    with pytest.raises(ClientError, match="cannot include multiple operations on one item"):
        client.transact_write_items(TransactItems=[balance_update(0, 1), balance_update(0, 2)])


def reordered(document: Any) -> Any:
    """Return equivalent JSON with the members of objects and sets in reverse order."""
    if isinstance(document, dict):
        members = [(name, reordered(member)) for name, member in reversed(document.items())]
        return {name: member[::-1] if name in SETS else member for name, member in members}
    return [reordered(member) for member in document] if isinstance(document, list) else document


def test_idempotency_token_matches_regardless_of_json_key_order() -> None:
    node = DynamoNode()
    create_bank(node.boto3())
    sets = {"tags": {"SS": ["b", "a"]}, "sizes": {"NS": ["10", "9.0"]}}
    more = sets | {"m": {"M": {"x": {"N": "1"}, "a": {"S": ""}}}}
    items = [balance_update(0, -30), {"Put": {"TableName": "bank", "Item": account(9) | more}}]
    statement = "UPDATE bank SET n = n + 1, m = ? WHERE id = 'account 1'"
    for operation, contents in (
        ("TransactWriteItems", {"TransactItems": items}),
        (
            "ExecuteTransaction",
            {
                "TransactStatements": [{"Statement": statement, "Parameters": [more["m"]]}],
            },
        ),
    ):
        original = {"ClientRequestToken": operation} | contents
        for body in (original, reordered(original)):
            assert node.call(operation, json.dumps(body).encode()).status == 200
    balances = [
        node.boto3().get_item(TableName="bank", Key=account(n))["Item"]["n"] for n in (0, 1)
    ]
    assert balances == [{"N": "70"}, {"N": "101"}]


def test_transaction_consumes_double_capacity_and_retry_consumes_read_capacity(client: Any) -> None:
    same = {
        "TransactItems": [balance_update(0, 1)],
        "ClientRequestToken": "once",
        "ReturnConsumedCapacity": "INDEXES",
    }
    (capacity,) = client.transact_write_items(**same)["ConsumedCapacity"]
    assert capacity["Table"]["WriteCapacityUnits"] == 2
    # One delete and one put of an index entry.
    assert capacity["GlobalSecondaryIndexes"]["by-n"]["CapacityUnits"] == 2
    assert capacity["WriteCapacityUnits"] == capacity["CapacityUnits"] == 4
    (capacity,) = client.transact_write_items(**same)["ConsumedCapacity"]
    assert capacity["ReadCapacityUnits"] == capacity["CapacityUnits"] == 2


def test_transaction_consumes_double_capacity_for_local_indexes() -> None:
    client = DynamoNode().boto3()
    indexes = [index("album", "Artist", "AlbumTitle")]
    client.create_table(
        **table("Music", "Artist SongTitle", "AlbumTitle", LocalSecondaryIndexes=indexes)
    )
    songs = [{"Artist": {"S": "Acme"}, "SongTitle": {"S": title}} for title in ("one", "two")]
    for song in songs:
        client.put_item(TableName="Music", Item=song | {"AlbumTitle": {"S": "old"}})
    update = {
        "TableName": "Music",
        "Key": songs[0],
        "UpdateExpression": "SET AlbumTitle = :new",
        "ExpressionAttributeValues": {":new": {"S": "new"}},
    }
    delete = {"TableName": "Music", "Key": songs[1]}
    (capacity,) = client.transact_write_items(
        TransactItems=[{"Update": update}, {"Delete": delete}], ReturnConsumedCapacity="INDEXES"
    )["ConsumedCapacity"]
    assert capacity["Table"]["WriteCapacityUnits"] == 4
    assert capacity["LocalSecondaryIndexes"]["album"]["WriteCapacityUnits"] == 6
    assert capacity["CapacityUnits"] == 10


def test_transaction_larger_than_4_mb_is_rejected(client: Any) -> None:
    large = {"text": {"S": "x" * 390_000}}
    puts = [{"Put": {"TableName": "bank", "Item": account(n) | large}} for n in range(11)]
    gets = [{"Get": {"TableName": "bank", "Key": account(n)}} for n in range(11)]
    refusal = "Transaction payload size cannot exceed 4MB"
    with pytest.raises(ClientError, match=refusal):
        client.transact_write_items(TransactItems=puts)
    client.transact_write_items(TransactItems=puts[:10])
    client.transact_write_items(TransactItems=puts[10:])
    with pytest.raises(ClientError, match=refusal):
        client.transact_get_items(TransactItems=gets)
    assert len(client.transact_get_items(TransactItems=gets[1:])["Responses"]) == 10


def test_key_type_mismatch_cancels_transaction(client: Any) -> None:
    wrong = {"Put": {"TableName": "bank", "Item": {"id": {"N": "1"}}}}
    with pytest.raises(ClientError, match=r"\[None, ValidationError, ValidationErr") as failure:
        client.transact_write_items(TransactItems=[balance_update(0, 1), wrong, wrong])
    assert "Type mismatch for key id" in failure.value.response["CancellationReasons"][1]["Message"]
    get = {"Get": {"TableName": "bank", "Key": account(0)}}
    other = {"Get": {"TableName": "bank", "Key": {"id": {"N": "1"}}}}
    with pytest.raises(ClientError, match=r"\[None, ValidationError, ValidationError\]"):
        client.transact_get_items(TransactItems=[get, other, other])
    with pytest.raises(ClientError, match="cannot include multiple operations on one item"):
        client.transact_get_items(TransactItems=[get, get])


def test_transaction_yields_to_event_loop_between_large_items(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = DynamoNode().boto3()
    create_bank(client)
    items = [account(number) | {"text": {"S": "x" * 390_000}} for number in range(4)]
    pauses, pause = list[float](), ApiCall.pause
    monkeypatch.setattr(
        ApiCall, "pause", lambda call, seconds: pauses.append(seconds) or pause(call, seconds)
    )
    client.transact_write_items(
        TransactItems=[{"Put": {"TableName": "bank", "Item": item}} for item in items]
    )
    # The call yields between items both while locking and while unlocking them.
    assert len(pauses) >= 2 * (len(items) - 1)


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_transaction_allows_at_most_100_items_with_one_action_each() -> None:
    client = DynamoNode().boto3(checked=False)
    put = {"Put": {"TableName": "bank", "Item": account(0)}}
    for items, refusal in (
        ([put] * 101, "Value at 'TransactItems' failed .* less than or equal to 100"),
        ([{}], "should contain Delete or Put or Update request"),
        ([put | {"Delete": {"TableName": "bank", "Key": account(1)}}], "can only contain one of"),
    ):
        with pytest.raises(ClientError, match=refusal):
            client.transact_write_items(TransactItems=items)


def test_partiql_transaction_applies_its_statements_atomically(client: Any) -> None:

    def execute(*statements: str) -> list[dict[str, Any]]:
        requests = [{"Statement": statement} for statement in statements]
        responses: list[dict[str, Any]] = client.execute_transaction(TransactStatements=requests)[
            "Responses"
        ]
        return responses

    withdraw = "UPDATE bank SET n = n - 5 WHERE id = 'account 0'"
    rich = "EXISTS(SELECT * FROM bank WHERE id = 'account 1' AND n > {})"
    insert = "INSERT INTO bank VALUE {'id': 'new', 'n': 5}"
    assert execute(withdraw, rich.format(50), insert) == []
    for wrong, reason in ((rich.format(500), "ConditionalCheckFailed"), (insert, "DuplicateItem")):
        with pytest.raises(ClientError, match=f"\\[None, {reason}\\]"):
            execute(withdraw, wrong)
    selected = execute(
        *[f"SELECT n FROM bank WHERE id = '{name}'" for name in ("account 0", "new")]
    )
    assert [response["Item"]["n"]["N"] for response in selected] == ["95", "5"]


class RandomScheduler:
    """Interleaves a node's API calls at random, and drops some to simulate coordinator crashes."""

    def __init__(self, seed: int, patch: pytest.MonkeyPatch) -> None:
        self.random = Random(seed)
        self.node = DynamoNode()
        create_bank(self.node.boto3())
        self.waiting: list[ApiCall] = []
        self.run_step = ApiCall._run_next_step
        patch.setattr(ApiCall, "_run_next_step", lambda call: self.waiting.append(call))
        self.open: list[Client] = []

    def send(self, operation: str, items: list[dict[str, Any]]) -> Client:
        client = self.node.client()
        body = json.dumps({"TransactItems": items}).encode()
        client.send(request("POST", "/", body, X_Amz_Target=f"DynamoDB_20120810.{operation}"))
        self.open.append(client)
        return client

    def run(self, crashes: int) -> None:
        """Run the calls until the node is idle, dropping up to ``crashes`` of them on the way."""
        idle = 0
        while idle < 100:
            idle = 0 if self.waiting else idle + 1
            if self.waiting:
                call = self.waiting.pop(self.random.randrange(len(self.waiting)))
                if crashes and self.random.random() < 0.03:
                    crashes -= 1
                else:
                    self.run_step(call)
            self.node.driver.end()
            if crashes and self.random.random() < 0.01:
                # Exceed the transaction timeout, so that slow transactions look abandoned.
                self.node.pass_time(25_000_000)
            if not self.waiting or self.random.random() < 0.2:
                self.node.step()
                self.node.driver.end()


def node_with_abandoned_transaction(steps: int, *changes: dict[str, Any]) -> DynamoNode:
    """Return a node on which a transaction was abandoned after ``steps`` and has timed out."""
    with pytest.MonkeyPatch.context() as patch:
        schedule = RandomScheduler(0, patch)
        schedule.send("TransactWriteItems", [*changes])
        for _ in range(steps):
            if schedule.waiting:
                schedule.run_step(schedule.waiting.pop())
            schedule.node.driver.end()
        schedule.waiting.clear()
    schedule.node.pass_time(25_000_000)
    return schedule.node


@pytest.mark.long
@pytest.mark.parametrize("steps", range(1, 12))
def test_stream_matches_table_after_transaction_coordinator_crashes(steps: int) -> None:
    node = node_with_abandoned_transaction(steps, balance_update(0, -1), balance_update(1, 1))
    streamed = replay_stream(node)
    stored = node.boto3().scan(TableName="bank")["Items"]
    assert sorted(map(str, streamed)) == sorted(map(str, stored))


@pytest.mark.parametrize("steps", range(1, 12))
def test_retried_batch_is_applied_once_despite_abandoned_locks(steps: int) -> None:
    node = node_with_abandoned_transaction(steps, balance_update(0, 1))
    updates = [f"UPDATE bank SET n = n + 5 WHERE id = 'account {number}'" for number in (0, 1)]
    body = json.dumps({"Statements": [{"Statement": update} for update in updates]}).encode()
    for attempt in (1, 2):
        node.call(
            "BatchExecuteStatement",
            body,
            Amz_Sdk_Invocation_Id="one",
            Amz_Sdk_Request=f"attempt={attempt}",
        )
    stored = node.boto3().get_item(TableName="bank", Key=account(1))["Item"]
    assert stored["n"] == {"N": str(BALANCE + 5)}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(16))
def test_transfers_preserve_total_balance_under_random_interleaving_and_crashes(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    schedule = RandomScheduler(seed, monkeypatch)
    random = schedule.random
    gets = [{"Get": {"TableName": "bank", "Key": account(number)}} for number in range(ACCOUNTS)]
    readers = []
    for _ in range(10):
        payer, payee = random.sample(range(ACCOUNTS), 2)
        amount = random.randrange(1, 60)
        schedule.send(
            "TransactWriteItems", [balance_update(payer, -amount), balance_update(payee, amount)]
        )
        readers.append(schedule.send("TransactGetItems", gets))
    schedule.run(crashes=3)
    # Let abandoned transactions time out, so that other calls can resolve them.
    schedule.node.pass_time(60_000_000)
    readers.append(schedule.send("TransactGetItems", gets))
    schedule.run(crashes=0)
    sums = []
    for reader in readers:
        for reply in parse_replies(reader.transport.written)[0]:
            items = reply.json().get("Responses", [])
            if reply.status == 200:
                sums.append(sum(int(response["Item"]["n"]["N"]) for response in items))
    assert len(sums) > 1
    assert set(sums) == {ACCOUNTS * BALANCE}
    monkeypatch.undo()
    client = schedule.node.boto3()
    stored = client.scan(TableName="bank")["Items"]
    listed = client.scan(TableName="bank", IndexName="by-n")["Items"]
    assert sum(int(item["n"]["N"]) for item in stored) == ACCOUNTS * BALANCE
    assert sorted(map(str, listed)) == sorted(map(str, stored))
    streamed = replay_stream(schedule.node)
    assert sorted(map(str, streamed)) == sorted(map(str, stored))
    client.update_item(
        TableName="bank",
        Key=account(0),
        UpdateExpression="SET n = :n",
        ExpressionAttributeValues={":n": {"N": "0"}},
    )


def test_read_omits_an_item_of_which_the_projection_matches_nothing() -> None:
    client, key = DynamoNode().boto3(), {"id": {"S": "a"}}
    client.create_table(**table("items", "id"))
    client.put_item(TableName="items", Item=key)
    get = {"TableName": "items", "Key": key, "ProjectionExpression": "absent"}
    assert client.transact_get_items(TransactItems=[{"Get": get}])["Responses"] == [{}]
    assert client.get_item(**get)["Item"] == {}
