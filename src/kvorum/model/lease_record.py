"""The stored form of a lease: a line of JSON that names the holder, followed by the payload."""

import json
from typing import Final, NamedTuple

# The ``renewal`` of a record that reserves the lease for a waiter. It differs from the numbers of
# that waiter's own writes, so that the reservation does not count toward their time to live.
RESERVED: Final = -1
# The next waiter reads the record at least this often, in case that it is not told of a change.
LONGEST_WAIT_US: Final = 1_000_000
# Shorter waits are not queued in the record, because a reservation costs additional writes.
QUEUE_AFTER_US: Final = 500_000


class LeaseRecord(NamedTuple):
    """The value under the key of a lease."""

    holder: str  # A random id of one acquisition, or empty if the lease has been released.
    description: str  # Describes the holder to people, for example by host name and process id.
    ttl_us: int
    payload: bytes
    # Counts the holder's writes, which tells them from those of waiters. It is 0 if the holder
    # keeps no queue of waiters.
    renewal: int = 0
    waiters: tuple[str, ...] = ()  # The ids of the acquisitions to hand the lease to, in order.

    def encode(self) -> bytes:
        header: dict[str, object] = {
            "holder": self.holder,
            "description": self.description,
            "ttl_us": self.ttl_us,
        }
        if self.renewal:
            header["n"] = self.renewal
        if self.waiters:
            header["waiters"] = self.waiters
        return json.dumps(header, separators=(",", ":")).encode() + b"\n" + self.payload

    @classmethod
    def decode(cls, data: bytes) -> "LeaseRecord | None":
        """Parse a value. Returns None if something other than a lease has written it."""
        line, _, payload = data.partition(b"\n")
        try:
            header = json.loads(line)
            return cls(
                str(header["holder"]),
                str(header["description"]),
                int(header["ttl_us"]),
                payload,
                int(header.get("n", 0)),
                tuple(map(str, header.get("waiters", ()))),
            )
        except (ValueError, TypeError, KeyError, OverflowError, RecursionError):
            return None
