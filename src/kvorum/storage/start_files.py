"""Records a start of the node on a disk that has no room for a new identity file.

Peers remember each start, and conclude that a disk was rolled back if it does not know one of them.
A start must therefore be recorded even on a full disk. An empty file needs no block, so the fields
that the start changes in the identity become the name of such a *start file*:

    start1-<nonce of the previous start>-<nonce>-<store id>-<last position of the previous start>

The previous nonce chains the files to the identity file, and makes them obsolete as soon as that
file is written again.
"""

import re
from errno import EDQUOT, ENOSPC
from typing import Final

import msgspec

from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import Identity, for_next_start, with_previous_end, write_identity

_NAME: Final = re.compile(r"start1-([0-9a-f]{16})-([0-9a-f]{16})-([0-9a-f]{16})-([0-9]+)")


def record_start(files: FileSystem, identity: Identity) -> None:
    """Durably record a start, in the identity file if there is room. Raises `OSError`."""
    try:
        write_identity(files, identity)
    except OSError as error:
        if error.errno not in (ENOSPC, EDQUOT) or not identity.earlier:
            raise
        previous_nonce, previous_end = identity.earlier[-1], identity.ends[-1]
        file = files.create(
            f"start1-{previous_nonce}-{identity.nonce}-{identity.store}-{previous_end}"
        )
        try:
            file.sync()
        finally:
            file.close()
        files.sync_folder()
    else:
        for name in filter(_NAME.fullmatch, files.names()):
            files.remove(name)


def with_later_starts(files: FileSystem, identity: Identity) -> Identity:
    """Return the content of the identity file, updated by the start files."""
    successors = {match[1]: match for match in map(_NAME.fullmatch, files.names()) if match}
    while match := successors.pop(identity.nonce, None):
        _, nonce, store, previous_end = match.groups()
        identity = for_next_start(identity, identity.name, bytes.fromhex(nonce))
        identity = with_previous_end(identity, int(previous_end))
        identity = msgspec.structs.replace(identity, store=store)
    return identity
