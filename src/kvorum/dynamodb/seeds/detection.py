"""Recognizes templates and NoSQL Workbench models by their contents, and reads their tables."""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kvorum.base.file_errors import using
from kvorum.dynamodb.seeds.cloudformation import TABLE_TYPES, template_tables
from kvorum.dynamodb.seeds.documents import Document, Seed, read_document
from kvorum.dynamodb.seeds.intrinsics import Parameters, Template
from kvorum.dynamodb.seeds.serverless import Service
from kvorum.errors import CommandFailed, SettingsInvalid

SUFFIXES: Final = (".json", ".yaml", ".yml", ".template")
SEARCHED_BYTES: Final = 4 << 20  # Larger than any template, and a model starts with its tables.


def may_define_tables(file: Path) -> bool:
    """Return whether a file looks like a template or a model with tables, without parsing it."""
    if file.suffix not in SUFFIXES or not file.is_file():
        return False
    with using(file), file.open("rb") as stream:
        content = stream.read(SEARCHED_BYTES).replace(b"\0", b"")  # The file may be in UTF-16.
    markers = (*TABLE_TYPES, '"DataModel"')
    return file.stem == "serverless" or any(marker.encode() in content for marker in markers)


def read_templates(files: list[Path], parameters: Parameters) -> dict[Path, list[Seed]]:
    """Return the tables of each file. Raises ``SettingsInvalid``."""
    included: set[Path] = set()
    # A serverless.yml comes first, because the files that it includes are not read on their own.
    return {
        file: [] if file.resolve() in included else _read(file, parameters, included)
        for file in sorted(files, key=lambda file: file.stem != "serverless")
    }


def _read(file: Path, parameters: Parameters, included: set[Path]) -> list[Seed]:
    try:
        document = read_document(file)
        if not isinstance(document, dict):
            return []
        if "DataModel" in document:
            return list(model_tables(file, document))
        if "resources" not in document:
            return list(template_tables(file, Template(document, parameters)))
        service = Service(file, document, parameters)
        seeds = list(template_tables(file, service.template()))
        included.update(service.included)
        return seeds
    except (ValueError, CommandFailed) as error:
        cause = str(error)
    except KeyError as error:
        cause = f"{error} is missing"
    except RecursionError:
        cause = "a variable or a condition refers to itself"
    except (TypeError, AttributeError, IndexError) as error:
        cause = f"this is not a valid template or NoSQL Workbench model ({error})"
    raise SettingsInvalid(f"{file}: {cause}")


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
