"""A cluster accepts and reports encryption only if its disks are declared to be encrypted."""

import json
from typing import Any

import pytest
from msgspec.structs import replace

from kvorum.base.config import NodeConfig, check_config
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.runtime import CallbackClient
from kvorum.dynamodb.operations.tool_operations import finish_restore
from kvorum.errors import SettingsInvalid
from tests.support.fakes.dynamodb import DynamoNode, refused, table
from tests.support.fakes.emulator import EmulatorNode
from tests.support.mentions import assert_mentions

ON, OFF = ({"SSESpecification": {"Enabled": enabled}} for enabled in (True, False))
TAB = {"TableName": "tab"}


def declare(node: DynamoNode, encryption: str) -> None:
    node.one.node.config = replace(node.one.node.config, disk_encryption=encryption)


def encryption_of(client: Any) -> Any:
    return client.describe_table(**TAB)["Table"].get("SSEDescription")


def test_encryption_is_refused_on_plain_disks() -> None:
    client = DynamoNode().boto3()
    refusal = refused(client.create_table, **table("tab", "id", **ON))
    assert_mentions(refusal, "ValidationException", "disk_encryption")
    client.create_table(**table("tab", "id", **OFF))
    assert "disk_encryption" in refused(client.update_table, **TAB, **ON)
    client.update_table(**TAB, **OFF)
    assert encryption_of(client) is None


@pytest.mark.parametrize("is_emulator", [False, True])
def test_encryption_is_reported_on_encrypted_disks_and_by_the_emulator(is_emulator: bool) -> None:
    node = EmulatorNode() if is_emulator else DynamoNode()
    declare(node, "" if is_emulator else "external")
    client = node.boto3()
    reported = client.create_table(**table("tab", "id", **ON))["TableDescription"]["SSEDescription"]
    assert reported["Status"] == "ENABLED"
    assert reported["KMSMasterKeyArn"].startswith(f"arn:aws:kms:{client.meta.region_name}:")
    assert encryption_of(client) == reported
    client.update_table(**TAB, **OFF)
    assert encryption_of(client) is None


def test_table_from_a_backup_with_both_protections_works_and_is_described_truthfully() -> None:
    node = DynamoNode()
    description = {"name": "tab", "id": "old", "created": 1.0, "definitions": {"id": "S"}}
    settings = {"keys": ["id"], "key_arn": "alias/orders", "recovery_days": 35}
    restoring = {"description": description | settings, "token": "backup"}
    statuses: list[int] = []
    caller = CallbackClient(lambda status, _: statuses.append(status), "", 1)
    body = json.dumps(TAB | {"Restoring": restoring}).encode()
    node.api.runtime.defer(ApiCall(node.api.state, finish_restore, caller, body).begin)
    node.run_for(0.05)
    assert statuses == [200]

    client = node.boto3()
    client.put_item(**TAB, Item={"id": {"S": "a"}})
    client.update_table(**TAB, DeletionProtectionEnabled=True)
    assert encryption_of(client) is None
    backups = client.describe_continuous_backups(**TAB)["ContinuousBackupsDescription"]
    assert backups["PointInTimeRecoveryDescription"] == {"PointInTimeRecoveryStatus": "DISABLED"}
    declare(node, "external")
    assert encryption_of(client)["KMSMasterKeyArn"].endswith("alias/orders")


def test_unknown_declaration_is_refused() -> None:
    with pytest.raises(SettingsInvalid, match="disk_encryption"):
        check_config(NodeConfig(disk_encryption="false"))
