"""Change feeds with names that only earlier releases have accepted for a new feed."""

import json

from kvorum.client.changes import OLDEST
from kvorum.model.tables import CONSUMERS


def existing_feed(client, table, name, **options):
    """Store a position at the oldest change under this name, and return the feed."""
    client.create_table(CONSUMERS)
    client.table(CONSUMERS).set(f"{table.name}/{name}", json.dumps([OLDEST]).encode())
    return table.changes(name, **options)
