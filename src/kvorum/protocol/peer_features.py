"""What other members have said of themselves in their handshakes (``members/handshake.py``).

Nodes of neighbouring releases work together, so a node asks here before it sends a member something
that an older one would not understand.
"""

from kvorum.model.quorum import KNOWN_RESOLUTIONS
from kvorum.protocol.environment import Environment
from kvorum.wire.messages import ROLE_CONTROL, Hello, Welcome


class Abilities:
    """The abilities of members, by their ids. A member that has not told its own is absent."""

    __slots__ = (
        "_env",
        "any_row",
        "commands",
        "formats",
        "ranges",
        "reports_lag",
        "resolutions",
        "volatile",
    )

    def __init__(self, env: Environment) -> None:
        self._env = env
        self.volatile: dict[int, bool] = {}  # it keeps its data in memory only
        self.formats: dict[int, int] = {}  # the newest topology format that it reads
        self.ranges: dict[int, bool] = {}  # it takes ``OP_RANGE`` and ``OP_BULK``
        self.resolutions: dict[int, int] = {}  # those that it knows, a bit for each
        self.any_row: dict[int, bool] = {}  # its change logs may begin with any row
        self.reports_lag: dict[int, bool] = {}  # it answers ``LagProbe``
        self.commands: dict[int, str] = {}  # the command that starts it again

    def learn_hello(self, hello: Hello) -> None:
        """Note what a member says that has connected to this node."""
        member = hello.member
        self.formats[member] = hello.topology_format
        self.resolutions[member] = hello.resolutions
        if member in self._env.on_call:
            self.any_row[member] = hello.any_row
        if hello.role == ROLE_CONTROL:
            self.commands[member] = hello.command

    def learn_welcome(self, member: int, welcome: Welcome) -> None:
        """Note what a member says to which this node has connected."""
        self.volatile[member] = welcome.volatile
        self.formats[member] = welcome.topology_format
        self.ranges[member] = welcome.ranges
        self.resolutions[member] = welcome.resolutions
        self.any_row[member] = welcome.any_row
        self.reports_lag[member] = welcome.reports_lag

    def resolutions_of(self, member: int) -> int:
        """Return the resolutions that a member knows; 0 if it has not said so yet.

        Members on call have no reason to. But nodes of earlier releases connect to all members, so
        a member on call that has said nothing is of this release.
        """
        unsaid = KNOWN_RESOLUTIONS if member in self._env.on_call else 0
        return self.resolutions.get(member, unsaid)
