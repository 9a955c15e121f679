"""A node's entry in the topology. ``topology.py`` validates it and exports it too."""

from typing import Literal

import msgspec


class Member(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node's entry in the topology. Member ids are never reused, and names are for display."""

    id: int
    name: str
    host: str
    port: int
    zone: str = ""
    weight: int = 1  # The member's share of the data, relative to the other members.
    # The hexadecimal id of the member's data directory, or empty if it is not known yet. The id has
    # the prefix ``VOLATILE`` if the data is not stored on a disk.
    disk: str = ""
    # A "leaving" member is handing over its data. A "lost" member was declared permanently gone.
    state: Literal["", "leaving", "lost"] = ""
    region: str = ""  # Empty for the default region, which is displayed as "home".

    @property
    def address(self) -> str:
        """The address as ``host:port``, with an IPv6 host in brackets."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"
