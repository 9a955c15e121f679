"""Converts the tables of a CloudFormation or SAM template to the input of CreateTable.

Capacity, encryption, tags, replicas and policies are left out, because they do not change what an
application reads, and often refer to other resources.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kvorum.dynamodb.seeds.documents import VECTOR_MEMBERS, Document, Seed, text_of
from kvorum.dynamodb.seeds.intrinsics import Template

SIMPLE_TABLE: Final = "AWS::Serverless::SimpleTable"
TABLE_TYPES: Final = ("AWS::DynamoDB::Table", "AWS::DynamoDB::GlobalTable", SIMPLE_TABLE)


def template_tables(file: Path, template: Template) -> Iterator[Seed]:
    """Yield the tables whose conditions hold. Raises ``ValueError``."""
    for name, entry in template.section("Resources").items():
        if name.startswith("Fn::"):
            if name == "Fn::Transform" or any(kind in str(entry) for kind in TABLE_TYPES):
                raise ValueError(f"{name} is not supported. List each table as its own resource")
            continue
        try:
            resource = template.expand(entry) or {}
            if resource.get("Type") in TABLE_TYPES and (
                "Condition" not in resource
                or template.is_true({"Condition": resource["Condition"]})
            ):
                yield _table(file, template, name, resource)
        except KeyError as error:
            raise ValueError(f"resource {name}: {error} is missing") from None
        except ValueError as error:
            raise ValueError(f"resource {name}: {error}") from None


def _table(file: Path, template: Template, name: str, resource: Document) -> Seed:
    properties = template.shallow(resource.get("Properties")) or {}
    if "Fn::Transform" in properties:
        raise ValueError("Fn::Transform is not supported. Write the properties into the template")
    definition = template.select(properties, "TableName", "KeySchema", "AttributeDefinitions")
    definition["TableName"] = text_of(definition.get("TableName", name))
    definition["BillingMode"] = "PAY_PER_REQUEST"
    if resource["Type"] == SIMPLE_TABLE:
        key = template.deep(properties.get("PrimaryKey")) or {"Name": "id", "Type": "String"}
        attribute = {"AttributeName": key["Name"]}
        definition["KeySchema"] = [attribute | {"KeyType": "HASH"}]
        definition["AttributeDefinitions"] = [attribute | {"AttributeType": key["Type"][:1]}]
    for kind in ("GlobalSecondaryIndexes", "LocalSecondaryIndexes"):
        for entry in template.shallow(properties.get(kind)) or ():
            if index := template.select(entry, "IndexName", "KeySchema", "Projection"):
                definition.setdefault(kind, []).append(index)
    for entry in template.shallow(properties.get("VectorIndexes")) or ():
        if index := template.select(entry, *VECTOR_MEMBERS):
            # A template may give a number as text, for example through a parameter.
            index["Dimensions"] = int(text_of(index["Dimensions"]))
            definition.setdefault("VectorIndexes", []).append(index)
    if stream := template.select(properties.get("StreamSpecification"), "StreamViewType"):
        definition["StreamSpecification"] = stream | {"StreamEnabled": True}
    expiry = template.shallow(properties.get("TimeToLiveSpecification"))
    has_expiry = expiry and template.is_true(expiry.get("Enabled", True))
    return Seed(file, definition, template.select(expiry, "AttributeName") if has_expiry else {})
