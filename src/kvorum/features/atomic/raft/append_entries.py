"""The encoding of AppendEntries requests and responses (Raft paper, figure 2).

A request travels as one operation in a batch (``wire/batch_client.py``). The operation's key begins
with the partition's position on the ring, and its body has these little-endian fields:

    u64 term              the leader's term, which includes the leader's member id
    u64 prev_index        the index of the entry that precedes the new ones
    u64 prev_term         the term of that entry
    u64 commit_index      the leader's commit index
    u64 min_match_index   the highest index that every replica is known to have
    u8  flags             IN_SYNC, LOG_START, HAS_CHECKS and HAS_SAVED_IDS
    with HAS_CHECKS:      u32 length, then the checks (``cross_checks.py``)
    for each entry:       u32 length, then the entry (``entry.py``)

The response ``OK`` means that the receiver accepts this leader, has all entries up to the last one
in the request, and may be counted in a quorum. The Raft rejections have this payload:

    u8  reason            STALE_TERM, LOG_MISMATCH, NON_VOTING, READS_DIFFER or READS_UNCHECKED
    u64 term              the receiver's current term
    u64 index             the receiver's last index that may match the leader's log
"""

from struct import Struct
from struct import error as StructError
from typing import Final

from librt.strings import BytesWriter
from mypy_extensions import i64

from kvorum.model.binary import u32, u64, write_u32, write_u64
from kvorum.wire.framing import FrameInvalid

# Request flag: the request includes everything up to the leader's last entry, so a receiver that
# accepts it has the leader's entire log. Entries whose reads are still unconfirmed do not count.
IN_SYNC: Final = 1
# Request flag: these are the oldest entries that the leader can send. If they do not follow on from
# the receiver's log, the receiver discards its log and starts a new one with these entries.
LOG_START: Final = 2
# The request flag 4 is retired, and must not be reused.
# Request flag: checks of the leader's reads take the place of the first entry.
HAS_CHECKS: Final = 8
# Request flag, with LOG_START: the puts of some earlier entries can still be retried, so a receiver
# that skips those entries must copy their ids (``saved_put_ids.py``).
HAS_SAVED_IDS: Final = 16

STALE_TERM: Final = 1  # Rejection: the receiver is in a higher term than the sender.
# Rejection: the receiver has no entry that matches ``prev_index`` and ``prev_term``.
LOG_MISMATCH: Final = 2
# Rejection: the receiver has stored the entries, but must not be counted in a quorum yet, because
# it is still catching up, for example after losing its disk.
NON_VOTING: Final = 3
# Rejections: the receiver's records differ from what the leader has read, or the receiver cannot
# compare them. In both cases, it has stored none of the entries.
READS_DIFFER: Final = 4
READS_UNCHECKED: Final = 5

HEAD_BYTES: Final = 41
LENGTH_BYTES: Final = 4
_rejection: Final = Struct("<BQQ")
encode_rejection: Final = _rejection.pack


def encode_append_entries(
    term: int,
    prev_index: int,
    prev_term: int,
    commit_index: int,
    min_match_index: int,
    flags: int,
    entries: list[bytes],
) -> bytes:
    """Return the body of an AppendEntries request."""
    writer = BytesWriter()
    write_u64(writer, term)
    write_u64(writer, prev_index)
    write_u64(writer, prev_term)
    write_u64(writer, commit_index)
    write_u64(writer, min_match_index)
    writer.append(flags)
    for entry in entries:
        write_u32(writer, len(entry))
        writer.write(entry)
    return writer.getvalue()


def decode_append_entries(body: bytes) -> tuple[int, int, int, int, int, int, list[bytes]]:
    """Decode a request body into the values that were passed to ``encode_append_entries``.

    Raises ``FrameInvalid`` if the body is truncated.
    """
    entries: list[bytes] = []
    position: i64 = HEAD_BYTES
    size: i64 = len(body)
    if size < position:
        raise FrameInvalid(
            "another node sent an invalid replication request (the header of a Raft "
            "AppendEntries request is truncated); check that all nodes run compatible kvorum "
            "versions"
        )
    while position + LENGTH_BYTES <= size:
        start = position + LENGTH_BYTES
        position = start + u32(body, position)
        entries.append(body[start:position])
    if position != size:
        raise FrameInvalid(
            "another node sent an invalid replication request (the entries of a Raft "
            "AppendEntries request are truncated); check that all nodes run compatible "
            "kvorum versions"
        )
    return (
        u64(body, 0),
        u64(body, 8),
        u64(body, 16),
        u64(body, 24),
        u64(body, 32),
        body[40],
        entries,
    )


def decode_rejection(payload: bytes) -> tuple[int, int, int]:
    """Return the reason, term and index of a rejection, or zeros if it is malformed."""
    try:
        reason, term, index = _rejection.unpack(payload)
    except StructError:
        return 0, 0, 0
    return reason, term, index
