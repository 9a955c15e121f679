"""The result of a scan of an atomic table or a Raft log (``features/atomic/leader_scan.py``).

The result is the value of a get response, and is encoded as a MessagePack array.
"""

from typing import Final

import msgspec


class LeaderScanResult(msgspec.Struct, array_like=True, gc=False):
    """All records of a table from the engine key ``start`` up to, but excluding, ``end``."""

    start: bytes
    end: bytes
    # The results in scan order, as pairs of a storage engine key and its value. In a scan of a Raft
    # log, the value is a log entry.
    rows: list[tuple[bytes, bytes]]
    # Used only in scans of a Raft log: the timestamp of the last entry that was examined, even if
    # that entry belongs to another table.
    time: int = 0
    # If a scan of a Raft log starts later than requested: a timestamp that no missing change of the
    # table exceeds, or 0 if none is known.
    gap_time: int = 0
    has_records: bool = False  # Unused, but keeps the positions of the later fields.
    # In a leader's scan of records: the index of the first log entry that the rows do not reflect.
    log_end: int = 0
    # In a leader's scan of the DynamoDB catalog: the hash of the Merkle leaf in which the scan
    # begins, which changes with each of the leaf's records. It is 0 if it is unknown.
    leaf_hash: int = 0


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(LeaderScanResult).decode


def encode_scan_result(result: LeaderScanResult) -> bytes:
    return _encode(result)


def decode_scan_result(data: bytes) -> LeaderScanResult:
    return _decode(data)
