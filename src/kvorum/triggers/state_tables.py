"""Start-up checks for the tables in which a trigger keeps its state."""

import re
from typing import Final

from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, NotAllowed, QuorumNotMet, UnknownTable
from kvorum.model.quorum import Resolution

# Names become parts of keys, in which "/" and "#" are separators.
TRIGGER_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,128}")
PROBE_KEY: Final = "#probe"  # A key that never has a value.


def check_name(name: str) -> None:
    """Raise ``BadRequest`` unless this is a valid name for a trigger."""
    if not isinstance(name, str) or TRIGGER_NAME.fullmatch(name) is None:
        raise BadRequest(
            "the name of a trigger must be 1 to 128 ASCII letters, digits, underscores, periods "
            f"or hyphens, not {name!r}"
        )


def prepare_table(client: Client, name: str, purpose: str) -> None:
    """Create an atomic table if it is missing, and check that the user may write to it.

    Without this check, a missing right would be noticed only at the first failure or failover.
    """
    table = client.table(name)
    try:
        try:
            found = table.get(PROBE_KEY)
        except UnknownTable:
            client.create_table(name, resolution="atomic", ttl_seconds=0)
            found = table.get(PROBE_KEY)
        if found.resolution is not Resolution.ATOMIC:
            raise BadRequest(
                f"a trigger stores {purpose} in an atomic table named {name}, but an ordinary "
                "table has that name. Move the ordinary table's records to another table, and "
                "then drop the ordinary table"
            )
        table.touch(PROBE_KEY, 1)  # This needs write access, and writes nothing.
    except UnknownTable:
        # The table exists by now, so a network partition must be keeping it from some node.
        raise QuorumNotMet(
            f"a trigger stores {purpose} in the table {name}, which some nodes have not heard of "
            "yet. Try again when they are reachable"
        ) from None
    except NotAllowed as error:
        raise NotAllowed(f"a trigger stores {purpose} in the table {name}, but {error}") from None
