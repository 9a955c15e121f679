"""Chooses what the audit log says about a DynamoDB call that changes a table."""

from typing import Any, Final

import msgspec

# Only these parameters are logged, because others may contain items or secrets.
LOGGED: Final[tuple[str, ...]] = (
    "AttributeDefinitions", "BillingMode", "DeletionProtectionEnabled", "GlobalSecondaryIndexes",
    "GlobalSecondaryIndexUpdates", "KeySchema", "Limits", "LocalSecondaryIndexes",
    "OnDemandThroughput", "ProvisionedThroughput", "StreamSpecification", "TableClass", "TagKeys",
    "TimeToLiveSpecification", "VectorIndexes", "VectorIndexUpdates",
)  # fmt: skip


def logged_parameters(body: bytes) -> dict[str, Any]:
    """Return the parameters of a validated request that may be logged. Tags lose their values."""
    try:
        request = msgspec.json.decode(body, type=dict[str, msgspec.Raw])
        logged = {name: msgspec.json.decode(request[name]) for name in LOGGED if name in request}
        tags = msgspec.json.decode(request.get("Tags", b"null"), type=list[dict[str, Any]] | None)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        # The operation ignores parameters that it does not know, even malformed ones.
        return {"unreadable": True}
    return logged | {"Tags": [tag.get("Key") for tag in tags]} if tags else logged
