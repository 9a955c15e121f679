"""Tests for unsupported DynamoDB features: they can be described or disabled, but not used."""

from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.support.fakes.dynamodb import DynamoNode, index, table


@pytest.fixture(scope="module")
def client() -> Any:
    """A boto3 client for a node with a table ``tab``."""
    client = DynamoNode().boto3()
    indexes = [index("by-n", "n")]
    client.create_table(**table("tab", "id", "n", GlobalSecondaryIndexes=indexes))
    return client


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
