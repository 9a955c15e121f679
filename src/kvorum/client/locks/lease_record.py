"""The stored form of a lease: a line of JSON that names the holder, followed by the payload."""

import json
from typing import NamedTuple


class LeaseRecord(NamedTuple):
    """The value under the key of a lease."""

    holder: str  # A random id of one acquisition, or empty if the lease has been released.
    description: str  # Describes the holder to people, for example by host name and process id.
    ttl_us: int
    payload: bytes

    def encode(self) -> bytes:
        header = {"holder": self.holder, "description": self.description, "ttl_us": self.ttl_us}
        return json.dumps(header, separators=(",", ":")).encode() + b"\n" + self.payload

    @classmethod
    def decode(cls, data: bytes) -> "LeaseRecord | None":
        """Parse a value. Returns None if something other than a lease has written it."""
        line, _, payload = data.partition(b"\n")
        try:
            header = json.loads(line)
            return cls(
                str(header["holder"]), str(header["description"]), int(header["ttl_us"]), payload
            )
        except (ValueError, TypeError, KeyError):
            return None
