"""Serves ``LocalKeysQuery``, which asks for the keys of a single range."""

# Compatibility with 4d77673: its nodes send this query to a member whose handshake they have not
# seen yet, which is common in a large cluster. This whole module serves them.
# Text as a code: they recognize ``Standing.CATCHING_UP`` only by the error text ``CATCHING_UP``.

from kvorum.features.listing.key_scans import NOT_SERVED, KeyScans
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.protocol.core import Core
from kvorum.wire.messages.listing import (
    CATCHING_UP,
    KeyScanQuery,
    KeyScanResponse,
    LocalKeysQuery,
    LocalKeysResponse,
    Standing,
)


def serve_older_node(core: Core, scans: KeyScans, member: int, query: LocalKeysQuery) -> None:
    """Scan a range for an older node, or refuse if the result would silently lack keys."""

    def refuse(text: str) -> None:
        core.env.send(member, LocalKeysResponse(query.request, [], query.start, text))

    def translate(response: KeyScanResponse) -> None:
        scanned = response.ranges[0] if response.ranges else None
        if scanned is None:
            refuse(response.text)
        elif scanned.standing < Standing.CATCHING_UP or scanned.damaged:
            refuse(NOT_SERVED)
        elif scanned.standing is Standing.CATCHING_UP and query.caught_up_only:
            refuse(CATCHING_UP)
        else:
            core.env.send(member, LocalKeysResponse(query.request, scanned.keys, scanned.end))

    ranges = [(max(query.start, SPACE_RECORDS), min(query.end, SPACE_HINTS))]
    scan = KeyScanQuery(0, query.table_id, query.prefix, ranges, query.limit, core.ring.epoch)
    scans.admit(scan, translate)
