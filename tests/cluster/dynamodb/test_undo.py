"""``kvorum undo`` on DynamoDB tables, which only real nodes serve on their native port."""

import time
from contextlib import closing

import boto3
import pytest

from kvorum.backup.continuous.base_schedule import BaseSchedule
from kvorum.backup.repository import now_in_utc
from kvorum.cli.backup.undo.dynamodb_items import ItemUndo
from tests.support import leaks
from tests.support.command_line import kvorum
from tests.support.fakes import vectors
from tests.support.fakes.dynamodb import index, table
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.undo import Incident
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def node():
    with running_cluster(1, ON_DISK, partitions=4, dynamodb=True) as cluster:
        leaks.spared.append(cluster.processes["a"])
        yield cluster
        leaks.spared.remove(cluster.processes["a"])


def client_of(node, service):
    return boto3.client(
        service,
        endpoint_url=f"http://{node.processes['a'].dynamodb}",
        region_name="eu-west-1",
        aws_access_key_id="any",
        aws_secret_access_key="any",
    )


@pytest.fixture
def api(node):
    with closing(client_of(node, "dynamodb")) as client:
        yield client


@pytest.fixture
def incident(node, tmp_path, monkeypatch):
    monkeypatch.setenv("KVORUM_NODES", node.addresses[0])
    with node.connect() as client, closing(Incident(client, tmp_path, now_in_utc, 100_000)) as made:
        yield made


def key(at):
    return {"user": {"B": b"ann"}, "at": {"N": str(at)}}


def item(at, state, **more):
    return key(at) | {"state": {"S": state}} | more


def create(api, name, **options):
    indexes = [index("by-state", "state")]
    request = table(name, "user:B at:N", "state", GlobalSecondaryIndexes=indexes, **options)
    return api.create_table(**request)["TableDescription"]


def items(api, name):
    """Return the items of a table, after checking that its index has the same ones."""
    scanned = api.scan(TableName=name)["Items"]
    indexed = api.scan(TableName=name, IndexName="by-state")["Items"]
    assert sorted(indexed, key=lambda found: float(found["at"]["N"])) == scanned
    return scanned


def test_undo_reaches_a_vector_index(api, incident):
    api.create_table(**table("docs", "id", VectorIndexes=[vectors.vector_index()]))
    api.put_item(TableName="docs", Item=vectors.item("good", (3, 4)))
    with incident.period():
        for name in ("good", "bad"):
            api.put_item(TableName="docs", Item=vectors.item(name, (0, 1)))
    assert incident.undo("dynamodb.docs") == {"good": "restored", "bad": "deleted"}
    assert vectors.found(api.search_vectors(**vectors.search_request((0, 0)))) == [("good", 5)]


def test_undo_of_a_transaction_reaches_the_index_and_the_stream(node, api, incident):
    stream = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
    arn = create(api, "carts", StreamSpecification=stream)["LatestStreamArn"]
    # The leader passes an item with this many values to a thread.
    large = {"L": [{"N": "1"}] * 20_000}
    good = [item(1.5, "good", tags={"SS": ["é"]}), item(2, "good", large=large), item(3, "good")]
    for attributes in good:
        api.put_item(TableName="carts", Item=attributes)
    with incident.period():
        puts = [{"Put": {"TableName": "carts", "Item": item(at, "bad")}} for at in (1.5, 3, 4)]
        delete = {"Delete": {"TableName": "carts", "Key": key(2)}}
        api.transact_write_items(TransactItems=[*puts, delete])
    api.put_item(TableName="carts", Item=item(3, "newer"))

    one_item = ("--key", "ann", "--sort-key", "1.50")
    assert incident.undo("dynamodb.carts", *one_item) == {"ann/1.5": "restored"}
    before = items(api, "carts")
    assert incident.run("-t", "dynamodb.carts", "--yes").code == 1
    assert items(api, "carts") == before
    assert incident.undo("dynamodb.carts", "--prefix", "an", "--skip-conflicts") == {
        "ann/1.5": "already_reverted",
        "ann/2": "restored",
        "ann/3": "conflict",
        "ann/4": "deleted",
    }
    assert items(api, "carts") == [*good[:2], item(3, "newer")]
    assert incident.undo("dynamodb.carts", "--overwrite")["ann/3"] == "overwritten"
    assert items(api, "carts") == good

    with closing(client_of(node, "dynamodbstreams")) as streams:
        iterators = [
            streams.get_shard_iterator(
                StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
            )["ShardIterator"]
            for shard in streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
        ]
        events = {}

        def has_all_events():
            for number, iterator in enumerate(iterators):
                page = streams.get_records(ShardIterator=iterator)
                iterators[number] = page["NextShardIterator"]
                for record in page["Records"]:
                    at = record["dynamodb"]["Keys"]["at"]["N"]
                    events.setdefault(at, []).append(record["eventName"])
            return sum(map(len, events.values())) >= 12

        wait_until(has_all_events, "the stream lacks events")
    assert events == {
        "1.5": ["INSERT", "MODIFY", "MODIFY"],
        "2": ["INSERT", "REMOVE", "INSERT"],
        "3": ["INSERT", "MODIFY", "MODIFY", "MODIFY"],
        "4": ["INSERT", "REMOVE"],
    }


def test_attribute_that_is_added_during_the_undo_survives(api, incident, monkeypatch):
    build = ItemUndo.write_request
    newer = [item(at, "bad", note={"S": "new"}) for at in (1, 2, 3)]

    def race(self, change, read, wall):
        api.put_item(TableName="raced", Item=newer[int(change.sort_key) - 1])
        return build(self, change, read, wall)

    api.create_table(**table("raced", "user:B at:N"))
    for at in (1, 2):
        api.put_item(TableName="raced", Item=item(at, "good"))
    with incident.period():
        api.delete_item(TableName="raced", Key=key(1))
        for at in (2, 3):
            api.put_item(TableName="raced", Item=item(at, "bad"))
    monkeypatch.setattr(ItemUndo, "write_request", race)
    assert list(incident.undo("dynamodb.raced", "--skip-conflicts").values()) == ["conflict"] * 3
    assert api.scan(TableName="raced")["Items"] == newer


def test_wrongly_expired_item_returns_and_rightly_expired_item_does_not(api, incident):
    def expiring(at, seconds):
        return item(at, "open", ends={"N": str(int(time.time()) + seconds)})

    create(api, "sessions")
    ttl = {"Enabled": True, "AttributeName": "ends"}
    api.update_time_to_live(TableName="sessions", TimeToLiveSpecification=ttl)
    lasting = expiring(1, 9000)
    api.put_item(TableName="sessions", Item=lasting)
    api.put_item(TableName="sessions", Item=expiring(2, 3))
    with incident.period():
        api.put_item(TableName="sessions", Item=expiring(1, 2))
    wait_until(lambda: not api.scan(TableName="sessions")["Items"], "the items do not expire")
    assert incident.undo("dynamodb.sessions") == {"ann/1": "restored"}
    assert items(api, "sessions") == [lasting]


def test_recreated_table_internal_table_and_invalid_key_are_refused(api, incident):
    create(api, "again")
    with incident.period():
        api.delete_table(TableName="again")
        create(api, "again")
        api.put_item(TableName="again", Item=item(1, "new"))
    refusals = {
        "dynamodb.again": "kvorum restore",
        "dynamodb.missing": "kvorum restore",
        "again": "dynamodb.again",
        "dynamodb": "dynamodb.NAME",
        "dynamodb.again --key ann --sort-key twelve": "twelve",
    }
    for options, named in refusals.items():
        result = incident.run("--yes", "--table", *options.split())
        assert (result.code, named in result.err) == (2, True), result
    assert items(api, "again") == [item(1, "new")]


@pytest.mark.long
def test_item_that_has_its_damaged_contents_again_is_a_conflict(api, incident):
    create(api, "accounts")
    for at in (1, 2, 3):
        api.put_item(TableName="accounts", Item=item(at, "good"))
    with incident.period():
        api.delete_item(TableName="accounts", Key=key(1))
        for at in (2, 3):
            api.put_item(TableName="accounts", Item=item(at, "bad"))
    assert 'state="good"\tstate="bad"' in incident.run("-t", "dynamodb.accounts", "--dry-run").out
    for at, state in [(1, "new"), (2, "new"), (2, "bad")]:
        api.put_item(TableName="accounts", Item=item(at, state))
    api.delete_item(TableName="accounts", Key=key(1))
    check = {
        "TableName": "accounts",
        "Key": key(3),
        "ConditionExpression": "attribute_not_exists(x)",
    }
    put = {"TableName": "accounts", "Item": item(4, "new")}
    api.transact_write_items(TransactItems=[{"ConditionCheck": check}, {"Put": put}])
    outcomes = incident.undo("dynamodb.accounts", "--skip-conflicts")
    assert outcomes == {"ann/1": "conflict", "ann/2": "conflict", "ann/3": "restored"}
    lines = incident.history("-t", "dynamodb.accounts", "--key", "ann", "--sort-key", "1.0")
    states = [[each["item"]["state"]["S"] for each in line["contents"]] for line in lines]
    assert states == [["good"], [], ["new"], []]
    assert {line["sort_key"] for line in lines} == {"1"}


@pytest.mark.long
def test_wrong_time_to_live_fails_the_undo_until_it_is_disabled(api, incident, monkeypatch):
    create(api, "events")
    old, new, deleted = (item(at, "a", made={"N": str(int(time.time()) - 99)}) for at in (1, 2, 3))
    api.put_item(TableName="events", Item=old)
    with incident.period():
        # A later base would not have the expired items.
        monkeypatch.setattr(BaseSchedule, "is_due", lambda *_: False)
        ttl = {"Enabled": True, "AttributeName": "made"}
        api.update_time_to_live(TableName="events", TimeToLiveSpecification=ttl)
        api.put_item(TableName="events", Item=new)
        api.put_item(TableName="events", Item=deleted | {"made": {"N": "4000000000"}})
        api.delete_item(TableName="events", Key=key(3))
        wait_until(lambda: not api.scan(TableName="events")["Items"], "the items do not expire")
    restore = "restore", str(incident.folder), "-t", "dynamodb.events", "--ignore-expiry"
    assert kvorum(*restore, "--as", "recovered").code == 0
    assert items(api, "recovered") == [old, new]
    assert "made" not in str(api.describe_time_to_live(TableName="recovered"))
    refused = incident.run("-t", "dynamodb.events", "--yes")
    assert (refused.code, "--ttl 0" in refused.err) == (1, True)
    assert kvorum("table", "set", "dynamodb.events", "--ttl", "0").code == 0
    assert incident.undo("dynamodb.events") == {"ann/1": "restored"}
    assert items(api, "events") == [old]
