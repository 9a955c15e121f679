"""What a Merkle leaf's hash still proves after the engine has lost or altered its records."""

from kvorum.model.merkle import entry_hash, leaf_of


class WrongLeaf:
    """A leaf whose hash is right, together with the rows that the damaged engine returns for it."""

    def __init__(self, number: int, expected_hash: int, rows: list[tuple[bytes, bytes]]) -> None:
        self._number = number
        self._hashes = {key: entry_hash(key, stored) for key, stored in rows}
        # The XOR of the hashes of all records that are missing, and of all that should not exist.
        self.surplus = expected_hash
        for found in self._hashes.values():
            self.surplus ^= found

    def covers(self, key: bytes) -> bool:
        return leaf_of(key) == self._number

    def was_written(self, key: bytes, stored: bytes) -> bool:
        """Return whether this record is among the rows, or is the one record that they lack."""
        difference = self._hashes.get(key, 0) ^ entry_hash(key, stored)
        return self.covers(key) and difference in (0, self.surplus)
