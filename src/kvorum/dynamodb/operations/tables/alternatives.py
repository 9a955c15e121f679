"""What to use in place of the operations and parameters of AWS that a cluster does not support."""

from typing import Final

_BACKUP: Final = "Use kvorum backup to back up the cluster"
_POLICY: Final = "Use kvorum user to grant rights on tables"
_KINESIS: Final = "Use kvorum trigger to process a table's changes"
_REGIONS: Final = "Use kvorum serve --region to add nodes in another region"
ALTERNATIVES: Final = {
    "ContributorInsights": "Use kvorum top to find the busiest keys",
    "CreateBackup": _BACKUP,
    "CreateGlobalTable": _REGIONS,
    "DeleteBackup": "Use kvorum backup --keep to remove old backups",
    "DescribeBackup": "Use kvorum backup list",
    "DescribeExport": "Use kvorum export",
    "DescribeImport": "Use kvorum import",
    "DisableKinesisStreamingDestination": _KINESIS,
    "EnableKinesisStreamingDestination": _KINESIS,
    "ExportTableToPointInTime": "Use kvorum export",
    "GlobalTableSourceArn": _REGIONS,
    "GlobalTableWitnessUpdates": _REGIONS,
    "ImportTable": "Use kvorum import",
    "PutResourcePolicy": _POLICY,
    "ReplicaUpdates": _REGIONS,
    "ResourcePolicy": _POLICY,
    "RestoreTableFromBackup": "Use kvorum restore",
    "RestoreTableToPointInTime": (
        f"{_BACKUP} with --continuous, and kvorum restore --at TIME to restore a table"
    ),
    "StartBulkPutItems": "Use kvorum import",
    "UpdateGlobalTable": _REGIONS,
    "UpdateKinesisStreamingDestination": _KINESIS,
}


def not_supported(name: str) -> str:
    """Return the message that refuses an operation or a parameter.

    Test suites for DynamoDB recognize a missing feature by the words "is not supported".
    """
    text = f"{name} is not supported by kvorum"
    return f"{text}. {ALTERNATIVES[name]}" if name in ALTERNATIVES else text
