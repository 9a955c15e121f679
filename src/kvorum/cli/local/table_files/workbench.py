"""Converts a NoSQL Workbench model to tables with their sample items."""

from collections.abc import Iterator
from pathlib import Path

from kvorum.cli.local.table_files.documents import Document, Seed


def model_tables(file: Path, model: Document) -> Iterator[Seed]:
    """Yield each table of a model, with the items of the table itself and of its facets."""
    for table in model["DataModel"]:
        types: dict[str, str] = {}
        definition = {
            "TableName": table["TableName"],
            "KeySchema": _key_schema(table, types),
            "BillingMode": "PAY_PER_REQUEST",
        }
        for index in table.get("GlobalSecondaryIndexes") or ():
            projection = index.get("Projection") or {"ProjectionType": "ALL"}
            if projection["ProjectionType"] != "INCLUDE":
                projection.pop("NonKeyAttributes", None)
            converted = {"KeySchema": _key_schema(index, types), "Projection": projection}
            converted["IndexName"] = index["IndexName"]
            definition.setdefault("GlobalSecondaryIndexes", []).append(converted)
        definition["AttributeDefinitions"] = [
            {"AttributeName": name, "AttributeType": kind} for name, kind in types.items()
        ]
        parts = [table, *(table.get("TableFacets") or ())]
        items = [item for part in parts for item in part.get("TableData") or ()]
        yield Seed(file, definition, {}, inline_items=items)


def _key_schema(table_or_index: Document, types: dict[str, str]) -> list[Document]:
    """Return a KeySchema, and add the types of its attributes to ``types``."""
    schema = []
    for role, key_type in (("PartitionKey", "HASH"), ("SortKey", "RANGE")):
        if attribute := table_or_index["KeyAttributes"].get(role):
            name, kind = attribute["AttributeName"], attribute["AttributeType"]
            if types.setdefault(name, kind) != kind:
                raise ValueError(f"the key attribute {name} has the types {types[name]} and {kind}")
            schema.append({"AttributeName": name, "KeyType": key_type})
    return schema
