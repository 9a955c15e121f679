"""Settings without effect and on-demand backups, which only the emulator accepts."""

import json
from random import Random

import pytest
from structlog.testing import capture_logs

from kvorum.dynamodb.emulator import backups
from tests.support.fakes.dynamodb import DynamoNode, index, refused, table
from tests.support.fakes.emulator import EmulatorNode, item
from tests.support.fakes.http_node import request

THINGS = {"TableName": "things"}
ARN = "arn:aws:dynamodb:eu-west-1:000000000000:table/things"
KINESIS = "arn:aws:kinesis:eu-west-1:000000000000:stream/audit"


@pytest.fixture
def node():
    return EmulatorNode()


def test_cluster_node_has_no_control_routes():
    node = DynamoNode()
    assert node.answer_to(node.client().send(request("PUT", "/kvorum/strict", b""))).status == 400


def test_policy_is_stored_with_a_revision_and_logged_once(node):
    db, resource = node.db, {"ResourceArn": ARN}
    with capture_logs() as logs:
        first = db.put_resource_policy(**resource, Policy="{}", ExpectedRevisionId="NO_POLICY")
        second = db.put_resource_policy(**resource, Policy='{"Id": "b"}')["RevisionId"]
    assert [line["event"] for line in logs] == ["dynamodb_setting_without_effect"]
    outdated = {"ExpectedRevisionId": first["RevisionId"]}
    assert "PolicyNotFound" in refused(db.delete_resource_policy, **resource, **outdated)
    assert "Validation" in refused(db.put_resource_policy, **resource, Policy="{")
    node.open_port()  # As after a restart.
    assert db.get_resource_policy(**resource)["Policy"] == '{"Id": "b"}'
    assert db.delete_resource_policy(**resource)["RevisionId"] == second
    assert "PolicyNotFound" in refused(db.get_resource_policy, **resource)


def test_policy_of_a_new_table_is_deleted_with_the_table(node):
    db = node.db
    db.delete_table(**THINGS)
    db.create_table(**table("things", "pk"), ResourcePolicy="{}")
    assert db.get_resource_policy(ResourceArn=ARN)["Policy"] == "{}"
    db.delete_table(**THINGS)
    db.create_table(**table("things", "pk"))
    assert "PolicyNotFound" in refused(db.get_resource_policy, ResourceArn=ARN)


def test_insights_are_stored_for_each_index(node):
    db, of_index = node.db, THINGS | {"IndexName": "by-email"}
    mode = {"ContributorInsightsMode": "THROTTLED_KEYS"}
    db.update_contributor_insights(**of_index, ContributorInsightsAction="ENABLE", **mode)
    assert db.describe_contributor_insights(**THINGS)["ContributorInsightsStatus"] == "DISABLED"
    enabled = of_index | mode | {"ContributorInsightsStatus": "ENABLED"}
    assert db.list_contributor_insights()["ContributorInsightsSummaries"] == [enabled]
    db.update_contributor_insights(**of_index, ContributorInsightsAction="DISABLE")
    assert db.list_contributor_insights(**THINGS)["ContributorInsightsSummaries"] == []


def test_kinesis_destination_is_stored(node):
    db, destination = node.db, THINGS | {"StreamArn": KINESIS}
    precision = {"ApproximateCreationDateTimePrecision": "MICROSECOND"}
    assert "Validation" in refused(db.disable_kinesis_streaming_destination, **destination)
    db.enable_kinesis_streaming_destination(**destination)
    db.update_kinesis_streaming_destination(
        **destination, UpdateKinesisStreamingConfiguration=precision
    )
    for status in ("ACTIVE", "DISABLED"):
        listed = db.describe_kinesis_streaming_destination(**THINGS)
        expected = {"StreamArn": KINESIS, "DestinationStatus": status} | precision
        assert listed["KinesisDataStreamDestinations"] == [expected]
        if status == "ACTIVE":
            db.disable_kinesis_streaming_destination(**destination)


def test_replica_is_described_until_it_is_deleted(node):
    def update(action):
        return node.db.update_table(
            **THINGS, ReplicaUpdates=[{action: {"RegionName": "us-west-2"}}]
        )

    assert "not found" in refused(update, action="Delete")
    update("Create")
    (replica,) = node.db.describe_table(**THINGS)["Table"]["Replicas"]
    assert (replica["RegionName"], replica["ReplicaStatus"]) == ("us-west-2", "ACTIVE")
    assert "already" in refused(update, action="Create")
    assert "Replicas" not in update("Delete")["TableDescription"]


def test_replica_has_its_own_recovery_protection_and_tags(node):
    node.db.update_table(**THINGS, ReplicaUpdates=[{"Create": {"RegionName": "us-west-2"}}])
    expected = {node.db: True, node.boto3(region="us-west-2"): False}
    for db, is_on in expected.items():
        arn = db.describe_table(**THINGS)["Table"]["TableArn"]
        recovery = {"PointInTimeRecoveryEnabled": is_on}
        db.update_continuous_backups(**THINGS, PointInTimeRecoverySpecification=recovery)
        db.update_table(**THINGS, DeletionProtectionEnabled=is_on)
        db.tag_resource(ResourceArn=arn, Tags=[{"Key": "on", "Value": str(is_on)}])
    for db, is_on in expected.items():
        described = db.describe_table(**THINGS)["Table"]
        assert described["DeletionProtectionEnabled"] == is_on
        assert ("RecoveryPeriodInDays" in str(db.describe_continuous_backups(**THINGS))) == is_on
        tags = db.list_tags_of_resource(ResourceArn=described["TableArn"])["Tags"]
        assert tags == [{"Key": "on", "Value": str(is_on)}]


def back_up(node, name="first"):
    return node.db.create_backup(**THINGS, BackupName=name)["BackupDetails"]["BackupArn"]


def test_backup_outlives_its_table_and_the_expiry_of_its_items(node, monkeypatch):
    monkeypatch.setattr(backups, "CHUNK_BYTES", 500)
    db, ends = node.db, node.one.node.env.wall // 1_000_000 + 5
    db.update_time_to_live(
        **THINGS, TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"}
    )
    for number in range(130):
        node.put(str(number), email=Random(number).randbytes(9).hex(), ends=ends, text="a\nb\0")
    items, arn = node.items(IndexName="by-email"), back_up(node)
    db.delete_table(**THINGS)
    node.run_in_background(20)
    assert db.describe_backup(BackupArn=arn)["BackupDescription"]["SourceTableDetails"][
        "ItemCount"
    ] == len(items)
    db.restore_table_from_backup(BackupArn=arn, TargetTableName="things")
    assert sorted(map(str, node.items(IndexName="by-email"))) == sorted(map(str, items))
    assert db.describe_table(**THINGS)["Table"]["RestoreSummary"]["SourceBackupArn"] == arn
    again = refused(db.restore_table_from_backup, BackupArn=arn, TargetTableName="things")
    assert "TableAlreadyExists" in again
    db.delete_backup(BackupArn=arn)
    assert "BackupNotFound" in refused(db.describe_backup, BackupArn=arn)


def test_restore_can_leave_out_indexes_and_change_the_billing_mode(node):
    units = {"ReadCapacityUnits": 3, "WriteCapacityUnits": 4}
    restore = {"BackupArn": back_up(node), "TargetTableName": "copy"}
    unknown = {"GlobalSecondaryIndexOverride": [index("by-city", "city")]}
    assert "by-city" in refused(node.db.restore_table_from_backup, **restore, **unknown)
    copy = node.db.restore_table_from_backup(
        **restore,
        GlobalSecondaryIndexOverride=[],
        BillingModeOverride="PROVISIONED",
        ProvisionedThroughputOverride=units,
    )["TableDescription"]
    assert ("GlobalSecondaryIndexes" in copy, "LocalSecondaryIndexes" in copy) == (False, True)
    assert copy["ProvisionedThroughput"].items() >= units.items()


def test_backups_are_listed_in_pages(node):
    arns = [node.pass_time(1000) or back_up(node, name) for name in ("one", "two", "three")]
    pages = node.db.get_paginator("list_backups").paginate(
        **THINGS, PaginationConfig={"PageSize": 2}
    )
    listed = [[one["BackupArn"] for one in page["BackupSummaries"]] for page in pages]
    assert listed == [arns[:2], arns[2:]]
    assert node.db.list_backups(TableName="thing")["BackupSummaries"] == []


@pytest.mark.parametrize("head_start_ms", [1, 2, 3])
def test_backup_contains_a_concurrent_transaction_whole_or_not_at_all(node, head_start_ms):
    def transaction(names, version):
        puts = [{"Put": THINGS | {"Item": item("a", name, version=version)}} for name in names]
        return node.sent("TransactWriteItems", json.dumps({"TransactItems": puts}).encode())

    # The backup needs several reads to get from the first item to the last.
    for hundred in "123":
        node.answer_to(transaction([f"{hundred}{number:02}" for number in range(100)], 0))
    backup = node.sent("CreateBackup", json.dumps(THINGS | {"BackupName": "one"}).encode())
    node.run_for(head_start_ms / 1000)
    assert node.answer_to(transaction(["100", "399"], 1)).status == 200
    arn = node.answer_to(backup).json()["BackupDetails"]["BackupArn"]
    node.db.delete_table(**THINGS)
    node.db.restore_table_from_backup(BackupArn=arn, TargetTableName="things")
    assert node.get("a", "100")["version"] == node.get("a", "399")["version"]
