"""Writes what a power loss leaves in RocksDB's files, independently of the code that reads them."""

from pathlib import Path


def fragment(kind: int, data: bytes) -> bytes:
    """Return a fragment of a log or a manifest, with its header."""
    crc = 0xFFFFFFFF
    for byte in bytes([kind]) + data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    crc ^= 0xFFFFFFFF
    masked = ((crc >> 15 | crc << 17) + 0xA282EAD8) & 0xFFFFFFFF
    return masked.to_bytes(4, "little") + len(data).to_bytes(2, "little") + bytes([kind]) + data


def append_torn_commit(folder: Path) -> None:
    """Append a record to the newest log, whose end reads as zeros."""
    with max(folder.glob("*.log")).open("ab") as log:
        log.write(fragment(1, b"x" * 1000)[:400].ljust(1007, b"\0"))
