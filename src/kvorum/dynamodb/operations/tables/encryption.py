"""The encryption of a table, which kvorum does not provide itself.

A cluster accepts and reports the setting only if its operator has declared the disks encrypted.
A description that already has the setting, from an earlier release or a backup, keeps it, and the
table works as any other. The emulator always pretends to encrypt.
"""

from typing import Any

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.schema.request_types import SSESpecification
from kvorum.dynamodb.operations.schema.request_validation import ACCOUNT
from kvorum.dynamodb.operations.store.catalog import TableRecord


def _is_encrypted(call: ApiCall) -> bool:
    return call.node.config.disk_encryption == "external" or call.api.runtime.is_emulator


def check_encryption(call: ApiCall, wanted: SSESpecification | None) -> None:
    """Raise ``Failure`` if a request asks for encryption, but the disks may have plain text."""
    if wanted is not None and wanted.enabled and not _is_encrypted(call):
        raise invalid(
            "SSESpecification is not supported by this cluster, because kvorum does not encrypt its"
            " files. Remove the parameter, or encrypt the disks of all nodes and restart them with"
            ' the setting disk_encryption = "external"'
        )


def described_encryption(call: ApiCall, record: TableRecord) -> dict[str, Any]:
    """Return the members of a TableDescription that describe the table's encryption."""
    key = record.key_arn
    if not key or not _is_encrypted(call):
        return {}
    if not key.startswith("arn:"):
        key = f"arn:aws:kms:{call.client.region()}:{ACCOUNT}:key/{key}"
    return {"SSEDescription": {"Status": "ENABLED", "SSEType": "KMS", "KMSMasterKeyArn": key}}
