"""Tests for creating, describing, updating and deleting DynamoDB tables."""

import json
from typing import Any

import pytest

from tests.support.fakes.dynamodb import DynamoNode, index, refused

HASH = [{"AttributeName": "id", "KeyType": "HASH"}]
BOTH = [*HASH, {"AttributeName": "at", "KeyType": "RANGE"}]
ID = {"AttributeName": "id", "AttributeType": "S"}
AT = {"AttributeName": "at", "AttributeType": "N"}


@pytest.fixture(scope="module")
def node() -> DynamoNode:
    return DynamoNode()


@pytest.fixture(scope="module")
def client(node: DynamoNode) -> Any:
    return node.boto3(checked=False)


def create(client: Any, name: str, **options: Any) -> Any:
    definition = {"KeySchema": HASH, "AttributeDefinitions": [ID], "BillingMode": "PAY_PER_REQUEST"}
    return client.create_table(**({"TableName": name} | definition | options))["TableDescription"]


def test_recreated_table_has_no_items_of_deleted_table(client: Any) -> None:
    first = create(client, "again")
    client.put_item(TableName="again", Item={"id": {"S": "one"}})
    assert "Table already exists: again" in refused(create, client=client, name="again")
    deleted = client.delete_table(TableName="again")["TableDescription"]
    assert deleted["TableStatus"] == "DELETING"
    assert "KeySchema" not in deleted
    assert "Requested resource not found" in refused(client.scan, TableName="again")
    protect = {"TableName": "again", "DeletionProtectionEnabled": True}
    assert "not found" in refused(client.update_table, **protect)
    second = create(client, "again")
    assert second["TableId"] != first["TableId"]
    assert client.scan(TableName="again")["Count"] == 0


def test_table_list_is_paginated_in_name_order(client: Any) -> None:
    names = [f"listed.{'x' * length}" for length in (200, 248, 1, 2)]
    for name in names:
        create(client, name)
    pages = client.get_paginator("list_tables").paginate(PaginationConfig={"PageSize": 2})
    listed = [name for page in pages for name in page["TableNames"] if name.startswith("listed")]
    assert listed == sorted(names)
    client.get_waiter("table_exists").wait(TableName=names[0])


def test_retried_table_creation_creates_only_one_table(node: DynamoNode) -> None:
    definition = {"TableName": "once", "KeySchema": HASH, "AttributeDefinitions": [ID]}
    body = json.dumps(definition | {"BillingMode": "PAY_PER_REQUEST"}).encode()
    replies = node.call_twice("CreateTable", body, Amz_Sdk_Invocation_Id="once")
    first, second = [reply.json()["TableDescription"]["TableId"] for reply in replies]
    assert first == second


def test_table_settings_and_tags_are_validated_and_stored(client: Any) -> None:
    arn = create(client, "settings", Tags=[{"Key": "a", "Value": "1"}])["TableArn"]
    client.tag_resource(ResourceArn=arn, Tags=[{"Key": "b", "Value": "2"}])
    client.untag_resource(ResourceArn=arn, TagKeys=["a"])
    many = [{"Key": str(number), "Value": ""} for number in range(50)]
    for tags, text in (
        ([{"Key": "aws:a", "Value": "1"}], "are reserved"),
        ([{"Key": "ä +-=._:/1", "Value": "a!"}], "but not '!'"),
        (many, "at most 50"),
    ):
        assert text in refused(client.tag_resource, ResourceArn=arn, Tags=tags)
    assert client.list_tags_of_resource(ResourceArn=arn)["Tags"] == [{"Key": "b", "Value": "2"}]
    ttl = {"Enabled": True, "AttributeName": "expires"}
    client.update_time_to_live(TableName="settings", TimeToLiveSpecification=ttl)
    reported = client.describe_time_to_live(TableName="settings")["TimeToLiveDescription"]
    assert reported == {"TimeToLiveStatus": "ENABLED", "AttributeName": "expires"}
    other = {"TableName": "settings", "TimeToLiveSpecification": ttl | {"AttributeName": "x"}}
    assert "current AttributeName is expires" in refused(client.update_time_to_live, **other)
    client.update_table(TableName="settings", DeletionProtectionEnabled=True)
    assert "currently protected against deletion" in refused(
        client.delete_table, TableName="settings"
    )
    units = {"ReadCapacityUnits": 5, "WriteCapacityUnits": 6}
    client.update_table(
        TableName="settings", BillingMode="PROVISIONED", ProvisionedThroughput=units
    )
    description = client.describe_table(TableName="settings")["Table"]
    raised = description["ProvisionedThroughput"].pop("LastIncreaseDateTime")
    assert description["ProvisionedThroughput"] == units | {"NumberOfDecreasesToday": 0}
    assert "will not change" in refused(
        client.update_table, TableName="settings", ProvisionedThroughput=units
    )
    less = {"ReadCapacityUnits": 5, "WriteCapacityUnits": 1}
    client.update_table(TableName="settings", ProvisionedThroughput=less)
    reported = client.describe_table(TableName="settings")["Table"]["ProvisionedThroughput"]
    assert reported.pop("LastDecreaseDateTime") >= reported["LastIncreaseDateTime"] == raised
    assert reported == less | {"NumberOfDecreasesToday": 1, "LastIncreaseDateTime": raised}


def test_resource_policy_and_replica_updates_are_rejected_as_unsupported(client: Any) -> None:
    assert "ResourcePolicy is not supported" in refused(
        create, client=client, name="guarded", ResourcePolicy="{}"
    )
    create(client, "local")
    updates = [{"Create": {"RegionName": "eu-west-1"}}]
    assert "ReplicaUpdates is not supported" in refused(
        client.update_table, TableName="local", ReplicaUpdates=updates
    )


def test_response_to_a_table_update_shows_the_previous_provisioned_throughput(client: Any) -> None:
    def units(reads: int) -> dict[str, dict[str, int]]:
        return {"ProvisionedThroughput": {"ReadCapacityUnits": reads, "WriteCapacityUnits": 1}}

    index = {"IndexName": "all", "KeySchema": HASH, "Projection": {"ProjectionType": "ALL"}}
    indexes = [index | units(1)]
    create(client, "few", BillingMode="PROVISIONED", GlobalSecondaryIndexes=indexes, **units(1))
    updates = [{"Update": {"IndexName": "all"} | units(2)}]
    reported = client.update_table(TableName="few", GlobalSecondaryIndexUpdates=updates, **units(3))
    now = client.describe_table(TableName="few")
    for description, state, reads in (
        (reported["TableDescription"], "UPDATING", (1, 1)),
        (now["Table"], "ACTIVE", (3, 2)),
    ):
        (index_description,) = description["GlobalSecondaryIndexes"]
        assert (description["TableStatus"], index_description["IndexStatus"]) == (state, state)
        read_units = [
            resource["ProvisionedThroughput"]["ReadCapacityUnits"]
            for resource in (description, index_description)
        ]
        assert tuple(read_units) == reads
    client.update_table(TableName="few", BillingMode="PAY_PER_REQUEST")
    reported = client.update_table(
        TableName="few", BillingMode="PROVISIONED", GlobalSecondaryIndexUpdates=updates, **units(4)
    )
    assert reported["TableDescription"]["ProvisionedThroughput"]["ReadCapacityUnits"] == 4


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_on_demand_table_accepts_throughput_limits(client: Any) -> None:
    limits = {"MaxReadRequestUnits": 5, "MaxWriteRequestUnits": 6}
    assert create(client, "limited", OnDemandThroughput=limits)["OnDemandThroughput"] == limits
    less = {"MaxReadRequestUnits": -1}
    client.update_table(TableName="limited", OnDemandThroughput=less)
    reported = client.describe_table(TableName="limited")["Table"]
    assert reported["OnDemandThroughput"] == {"MaxWriteRequestUnits": 6}
    text = "Requested MaxReadRequestUnits for OnDemandThroughput for table is outside"
    assert text in refused(create, client=client, name="wrong", OnDemandThroughput=less)
    units = {"ReadCapacityUnits": 5, "WriteCapacityUnits": 6}
    provisioned = {"TableName": "limited", "BillingMode": "PROVISIONED"}
    assert "ProvisionedThroughput must be" in refused(client.update_table, **provisioned)
    reported = client.update_table(**provisioned, ProvisionedThroughput=units)["TableDescription"]
    assert "OnDemandThroughput" not in reported
    assert "cannot be specified when the table BillingMode" in refused(
        client.update_table, TableName="limited", OnDemandThroughput=limits
    )


@pytest.mark.wording("the messages of Amazon DynamoDB")
def test_warm_throughput_can_only_increase(client: Any) -> None:
    def warm(reads: int) -> dict[str, int]:
        return {"ReadUnitsPerSecond": reads, "WriteUnitsPerSecond": 4000}

    reported = create(client, "hot", WarmThroughput=warm(13_000))["WarmThroughput"]
    assert reported == warm(13_000) | {"Status": "UPDATING"}
    create(client, "warm")
    client.update_table(TableName="warm", WarmThroughput=warm(13_000))
    reported = client.describe_table(TableName="warm")["Table"]["WarmThroughput"]
    assert reported == warm(13_000) | {"Status": "ACTIVE"}
    text = refused(client.update_table, TableName="warm", WarmThroughput=warm(12_500))
    assert "lower than current WarmThroughput" in text
    units = {"ReadCapacityUnits": 5, "WriteCapacityUnits": 5}
    provisioned = {"BillingMode": "PROVISIONED", "ProvisionedThroughput": units}
    create(client, "tepid", **provisioned, WarmThroughput=warm(5))
    text = refused(create, client=client, name="cold", **provisioned, WarmThroughput=warm(4))
    assert "for table is lower than ReadCapacityUnits of ProvisionedThroughput" in text
    text = refused(create, client=client, name="cold", WarmThroughput=warm(11_999))
    assert "for table is lower than initial throughput for OnDemand" in text


def test_items_expire_only_while_ttl_is_enabled(node: DynamoNode, client: Any) -> None:
    create(client, "brief")
    now = node.one.env.wall // 1_000_000
    times = {"early": now + 100.5, "late": now + 5000, "never": now - 10**9}

    def put(prefix: str) -> None:
        for name, time in times.items():
            item = {"id": {"S": f"{prefix} {name}"}, "expires": {"N": str(time)}}
            client.put_item(TableName="brief", Item=item)

    def left() -> list[str]:
        return sorted(item["id"]["S"] for item in client.scan(TableName="brief")["Items"])

    put("before")
    ttl = {"Enabled": True, "AttributeName": "expires"}
    client.update_time_to_live(TableName="brief", TimeToLiveSpecification=ttl)
    put("after")
    item = {"id": {"S": "missed"}, "expires": {"N": str(now - 1)}}
    client.put_item(TableName="brief", Item=item)
    assert client.get_item(TableName="brief", Key={"id": item["id"]})["Item"] == item
    node.pass_time(200_000_000)
    assert left() == ["after late", "after never", "before late", "before never"]
    assert "Item" not in client.get_item(TableName="brief", Key={"id": {"S": "after early"}})
    off = {"TableName": "brief", "TimeToLiveSpecification": ttl | {"Enabled": False}}
    assert "modified multiple times" in refused(client.update_time_to_live, **off)
    node.pass_time(3_600_000_000)
    client.update_time_to_live(**off)
    node.pass_time(5_000_000_000)
    assert left() == ["after late", "after never", "before late", "before never"]


@pytest.mark.wording("the messages of Amazon DynamoDB")
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"KeySchema": [], "TableName": "a!!"}, "Value 'a!!' at 'tableName'"),
        ({"KeySchema": HASH * 2}, "Invalid KeySchema: Some index key attribute have no definition"),
        ({"KeySchema": BOTH}, "Invalid KeySchema: Some index key attribute have no definition"),
        ({"AttributeDefinitions": [AT]}, "Keys: [id], AttributeDefinitions: [at]"),
        ({"AttributeDefinitions": [ID, AT]}, "Number of attributes in KeySchema does not exactly"),
        (
            {"KeySchema": BOTH[1:], "AttributeDefinitions": [AT]},
            "The first KeySchemaElement is not a HASH key type",
        ),
        ({"BillingMode": "PROVISIONED"}, "must both be specified when BillingMode is PROVISIONED"),
        ({"KeySchema": []}, "Value '[]' at 'keySchema' failed to satisfy constraint"),
        ({"KeySchema": HASH * 3}, "Value '[KeySchemaElement(attributeName=id, keyType=HASH), Key"),
        ({"ProvisionedThroughput": {}}, "Value null at 'provisionedThroughput.writeCapacityUnits'"),
        ({"AttributeDefinitions": [ID, ID]}, "Attribute Name is duplicated: id"),
        (
            {
                "GlobalSecondaryIndexes": [
                    index("twice", "id", ProjectionType="INCLUDE", NonKeyAttributes=["a", "a"])
                ]
            },
            "Duplicate attribute in NonKeyAttributes: a",
        ),
        ({"BillingMode": "X"}, "enum value set: [PROVISIONED, PAY_PER_REQUEST]"),
    ],
)
def test_invalid_table_definition_is_rejected(
    client: Any, options: dict[str, Any], text: str
) -> None:
    assert text in refused(create, client=client, name="wrong", **options)


def test_tag_may_contain_an_email_address_but_its_key_must_be_unique(client: Any) -> None:
    tags = [{"Key": "Owner", "Value": "team@example.com"}]
    create(client, "owned", Tags=tags)
    created = client.describe_table(TableName="owned")["Table"]
    assert client.list_tags_of_resource(ResourceArn=created["TableArn"])["Tags"] == tags
    assert "Duplicate" in refused(
        client.tag_resource, ResourceArn=created["TableArn"], Tags=tags * 2
    )
