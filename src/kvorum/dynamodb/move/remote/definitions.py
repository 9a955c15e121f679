"""Reduces a table's description to the parts that decide what its requests return."""

from typing import Any, Final

KEY: Final = "key"
INDEX_KINDS: Final = {
    "GlobalSecondaryIndexes": "global index",
    "LocalSecondaryIndexes": "local index",
    "VectorIndexes": "vector index",
}


def definition_of(description: dict[str, Any], expiry_attribute: str) -> dict[str, str]:
    """Return a text for each part of a definition. Equal parts have equal texts."""
    types = {
        one["AttributeName"]: one["AttributeType"] for one in description["AttributeDefinitions"]
    }

    def attributes(schema: list[dict[str, str]], role: str = "KeyType") -> list[str]:
        return [
            f"{one['AttributeName']} ({types[one['AttributeName']]}, {one[role]})" for one in schema
        ]

    parts = {KEY: ", ".join(attributes(description["KeySchema"]))}
    for member, kind in INDEX_KINDS.items():
        for index in description.get(member, ()):
            words = attributes(index.get("KeySchema", []))
            if "VectorAttribute" in index:
                vector = index["VectorAttribute"]["AttributeName"]
                words.append(f"{vector} ({index['Dimensions']}, {index['DistanceFunction']})")
                words += sorted(
                    attributes(index.get("SearchSchema", []), "SearchSchemaElementType")
                )
            projection = index["Projection"]
            words.append(f"projection {projection['ProjectionType']}")
            words += sorted(projection.get("NonKeyAttributes", ()))
            parts[f"{kind} {index['IndexName']}"] = ", ".join(words)
    return parts | ({"time to live": expiry_attribute} if expiry_attribute else {})


def stream_of(description: dict[str, Any]) -> str:
    """Return the view type of a table's stream, or ``none``."""
    stream = description.get("StreamSpecification", {})
    return str(stream["StreamViewType"]) if stream.get("StreamEnabled") else "none"
