"""The stored description of an on-demand backup, and the forms in which the API reports it."""

from typing import Final

import msgspec

from kvorum.dynamodb.emulator.item_calls import Document
from kvorum.dynamodb.operations.errors import invalid
from kvorum.dynamodb.operations.schema.request_validation import table_arn
from kvorum.dynamodb.operations.store.catalog import IndexRecord, TableRecord
from kvorum.dynamodb.operations.tables.index_definitions import described_keys, described_projection
from kvorum.dynamodb.operations.tables.throughput import ON_DEMAND
from kvorum.dynamodb.operations.tables.vector_definitions import vector_definition

GLOBAL: Final = "GlobalSecondaryIndexes"
LOCAL: Final = "LocalSecondaryIndexes"
VECTOR: Final = "VectorIndexes"


class Backup(msgspec.Struct):
    """The stored description of a backup."""

    path: str  # The end of the ARN, as in ``carts/backup/01700000000000-0123abcd``.
    name: str
    created: float  # In seconds since 1970.
    table: TableRecord
    items: int
    size: int
    chunks: int  # The number of records that store the items.

    def details(self, region: str, status: str = "AVAILABLE") -> Document:
        return {
            "BackupArn": table_arn(region, self.path),
            "BackupName": self.name,
            "BackupSizeBytes": self.size,
            "BackupStatus": status,
            "BackupType": "USER",
            "BackupCreationDateTime": self.created,
        }

    def summary(self, region: str) -> Document:
        return self._source(region) | self.details(region)

    def description(self, region: str, status: str = "AVAILABLE") -> Document:
        table = self.table
        source = self._source(region) | _throughput(table)
        source |= {
            "TableSizeBytes": self.size,
            "KeySchema": described_keys(table.keys),
            "TableCreationDateTime": table.created,
            "ItemCount": self.items,
            "BillingMode": table.billing,
        }
        features: Document = _indexes(table)
        if table.streams and not table.streams[-1].ended:
            view = table.streams[-1].view
            features["StreamDescription"] = {"StreamEnabled": True, "StreamViewType": view}
        if table.expiry:
            expiry = {"TimeToLiveStatus": "ENABLED", "AttributeName": table.expiry}
            features["TimeToLiveDescription"] = expiry
        return {
            "BackupDetails": self.details(region, status),
            "SourceTableDetails": source,
            "SourceTableFeatureDetails": features,
        }

    def restore_summary(self, region: str) -> Document:
        return {
            "SourceBackupArn": table_arn(region, self.path),
            "SourceTableArn": table_arn(region, self.table.name),
            "RestoreDateTime": self.created,
            "RestoreInProgress": False,
        }

    def _source(self, region: str) -> Document:
        name = self.table.name
        return {"TableName": name, "TableId": self.table.id, "TableArn": table_arn(region, name)}


def restored_definition(table: TableRecord, name: str, overrides: Document) -> Document:
    """Return the CreateTable request for a restore, given the members that the caller overrides.

    As in AWS, the new table has no tags, stream, time to live or deletion protection.
    """
    definition: Document = {
        "TableName": name,
        "KeySchema": described_keys(table.keys),
        "BillingMode": table.billing,
        "SSESpecification": {"Enabled": bool(table.key_arn), "KMSMasterKeyId": table.key_arn},
    }
    original = _indexes(table)
    definition |= _throughput(table) | original
    for part in (definition, *definition.get(GLOBAL, ())):
        is_on_demand = overrides.get("BillingMode", table.billing) == ON_DEMAND
        part.pop("ProvisionedThroughput" if is_on_demand else "OnDemandThroughput", None)
        if table.billing == ON_DEMAND:
            part.pop("ProvisionedThroughput", None)
    definition |= overrides
    used = {*table.keys}
    for kind in (GLOBAL, LOCAL):
        keys = {index["IndexName"]: index["KeySchema"] for index in original.get(kind, ())}
        definition[kind] = definition.get(kind) or None
        for index in definition[kind] or ():
            if keys.get(index["IndexName"]) != index["KeySchema"]:
                raise invalid(f"The backup has no index {index['IndexName']} with these keys")
            used |= {key["AttributeName"] for key in index["KeySchema"]}
    for index in definition.get(VECTOR, ()):
        if index not in original.get(VECTOR, ()):
            raise invalid(f"The backup has no vector index {index['IndexName']} of this definition")
        used |= {element["AttributeName"] for element in index.get("SearchSchema", ())}
    definition["AttributeDefinitions"] = [
        {"AttributeName": key, "AttributeType": table.definitions[key]} for key in sorted(used)
    ]
    return definition


def _throughput(record: TableRecord | IndexRecord) -> Document:
    units = {"ReadCapacityUnits": record.read_units, "WriteCapacityUnits": record.write_units}
    limits = {"OnDemandThroughput": record.on_demand} if record.on_demand else {}
    return {"ProvisionedThroughput": units, **limits}


def _indexes(table: TableRecord) -> dict[str, list[Document]]:
    indexes: dict[str, list[Document]] = {}
    for index in table.indexes:
        if index.vector is not None:
            indexes.setdefault(VECTOR, []).append(vector_definition(index))
            continue
        described = {
            "IndexName": index.name,
            "KeySchema": described_keys(index.keys, index.hashes),
            "Projection": described_projection(index),
            **(_throughput(index) if index.is_global else {}),
        }
        indexes.setdefault(GLOBAL if index.is_global else LOCAL, []).append(described)
    return indexes
