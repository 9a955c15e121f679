"""Tests for unsupported DynamoDB features: they can be described or disabled, but not used."""

from typing import Any

import pytest
from botocore.exceptions import ClientError

from kvorum.wire.messages import RestorablePeriod
from kvorum.wire.messages.backup import HashesAnswer, HashesQuery
from tests.support.fakes.dynamodb import DynamoNode, index, table


@pytest.fixture(scope="module")
def client() -> Any:
    """A boto3 client for a node with a table ``tab``."""
    client = DynamoNode().boto3()
    indexes = [index("by-n", "n")]
    client.create_table(**table("tab", "id", "n", GlobalSecondaryIndexes=indexes))
    return client


def test_point_in_time_recovery_setting_is_reported_without_restorable_times(client: Any) -> None:
    for specification, days in (
        ({"PointInTimeRecoveryEnabled": True}, 35),
        ({"PointInTimeRecoveryEnabled": True, "RecoveryPeriodInDays": 7}, 7),
        ({"PointInTimeRecoveryEnabled": False}, None),
    ):
        response = client.update_continuous_backups(
            TableName="tab", PointInTimeRecoverySpecification=specification
        )["ContinuousBackupsDescription"]
        description = client.describe_continuous_backups(TableName="tab")[
            "ContinuousBackupsDescription"
        ]
        assert response == description
        recovery = {"PointInTimeRecoveryStatus": "DISABLED"}
        if days is not None:
            recovery = {"PointInTimeRecoveryStatus": "ENABLED", "RecoveryPeriodInDays": days}
        assert description["PointInTimeRecoveryDescription"] == recovery


def test_restorable_times_are_those_that_the_backup_service_reported() -> None:
    node = DynamoNode()
    client = node.boto3()
    created = client.create_table(**table("tab", "id"))["TableDescription"]["CreationDateTime"]
    now = int(created.timestamp())

    def recovery(*reported: int) -> Any:
        if reported:
            query = HashesQuery(1, [], restorable=RestorablePeriod(*reported))
            node.one.answer_to(query, HashesAnswer)
        response = client.describe_continuous_backups(TableName="tab")
        return response["ContinuousBackupsDescription"]["PointInTimeRecoveryDescription"]

    assert recovery() == {"PointInTimeRecoveryStatus": "DISABLED"}
    assert recovery(now - 90, now - 10) == {"PointInTimeRecoveryStatus": "ENABLED"}
    times = recovery(now - 90, now + 30)
    assert now < times["EarliestRestorableDateTime"].timestamp() <= now + 3
    assert times["LatestRestorableDateTime"].timestamp() == now + 30
    client.update_continuous_backups(
        TableName="tab", PointInTimeRecoverySpecification={"PointInTimeRecoveryEnabled": False}
    )
    assert recovery() == {"PointInTimeRecoveryStatus": "DISABLED"}


def test_describing_or_disabling_unsupported_feature_succeeds(client: Any) -> None:
    arn = client.describe_table(TableName="tab")["Table"]["TableArn"]
    assert client.list_backups(TableName="tab")["BackupSummaries"] == []
    for name in ({}, {"IndexName": "by-n"}):
        response = client.describe_contributor_insights(TableName="tab", **name)
        assert response["ContributorInsightsStatus"] == "DISABLED"
        assert response.get("IndexName") == name.get("IndexName")
    client.update_contributor_insights(TableName="tab", ContributorInsightsAction="DISABLE")
    client.delete_resource_policy(ResourceArn=arn)
    destinations = client.describe_kinesis_streaming_destination(TableName="tab")
    assert destinations["KinesisDataStreamDestinations"] == []


ARN = "arn:aws:dynamodb:eu-west-1:000000000000:table/"
PITR = {"PointInTimeRecoverySpecification": {"PointInTimeRecoveryEnabled": True}}
REFUSED: list[tuple[str, dict[str, Any], str]] = [
    (
        "create_backup",
        {"TableName": "tab", "BackupName": "one"},
        "ContinuousBackupsUnavailableException.* Use kvorum backup to",
    ),
    ("describe_backup", {"BackupArn": ARN}, "UnknownOperation.* kvorum backup list"),
    ("delete_backup", {"BackupArn": ARN}, "UnknownOperation.* kvorum backup --keep"),
    ("restore_table_from_backup", {"BackupArn": ARN, "TargetTableName": "two"}, "kvorum restore"),
    ("restore_table_to_point_in_time", {"TargetTableName": "two"}, "kvorum restore --at"),
    ("create_backup", {"TableName": "none", "BackupName": "one"}, "TableNotFoundException"),
    ("describe_continuous_backups", {"TableName": "none"}, "TableNotFoundException.*: none"),
    ("update_continuous_backups", {"TableName": "none"} | PITR, "TableNotFoundException.*: none"),
    (
        "restore_table_to_point_in_time",
        {"SourceTableName": "tab", "TargetTableName": "two"},
        "PointInTimeRecoveryUnavailableException.* Use kvorum backup to",
    ),
    ("describe_contributor_insights", {"TableName": "none"}, "ResourceNotFoundException"),
    (
        "describe_contributor_insights",
        {"TableName": "tab", "IndexName": "none"},
        "ResourceNotFoundException",
    ),
    (
        "update_contributor_insights",
        {"TableName": "tab", "ContributorInsightsAction": "ENABLE"},
        "ValidationException.* is not supported.* kvorum top",
    ),
    (
        "put_resource_policy",
        {"ResourceArn": f"{ARN}tab", "Policy": "{}"},
        "ValidationException.* kvorum user to grant rights",
    ),
    (
        "enable_kinesis_streaming_destination",
        {"TableName": "tab", "StreamArn": ARN},
        "is not supported.* kvorum trigger",
    ),
    (
        "update_table",
        {"TableName": "tab", "ReplicaUpdates": [{"Create": {"RegionName": "us-east-1"}}]},
        "is not supported.* kvorum serve --region",
    ),
    ("get_resource_policy", {"ResourceArn": f"{ARN}tab"}, "PolicyNotFoundException"),
    ("get_resource_policy", {"ResourceArn": f"{ARN}none"}, "ResourceNotFoundException"),
]


@pytest.mark.parametrize(("operation", "request_", "text"), REFUSED)
def test_operation_that_needs_unsupported_feature_is_rejected(
    client: Any, operation: str, request_: dict[str, Any], text: str
) -> None:
    with pytest.raises(ClientError, match=text) as caught:
        getattr(client, operation)(**request_)
    assert "NotFound" in text or "is not supported" in str(caught.value)
