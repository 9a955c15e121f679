"""The features that other members have announced in their handshakes (``members/handshake.py``).

Nodes of adjacent releases work together during an upgrade, so a node checks here before it sends a
message that an older release would not understand.
"""

from msgspec.structs import replace

from kvorum.model.quorum import KNOWN_RESOLUTIONS
from kvorum.protocol.environment import Environment
from kvorum.wire.capabilities import accepts_any_first_index, handled_tags, has_tag
from kvorum.wire.messages import ROLE_CONTROL, Hello, Message, Welcome


class PeerFeatures:
    """The announced features, by member id. A member is absent until its first handshake."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self._welcomes: dict[int, Welcome] = {}  # With ``handles`` filled in for older nodes too.
        # Whether the member keeps its data in memory only. Puts read this, so it is not a method.
        self.volatile: dict[int, bool] = {}
        # A member's ``Hello`` also reports the following, so they can be known without a Welcome.
        self.formats: dict[int, int] = {}  # The newest topology format that the member can read.
        # Bit mask of the conflict resolution modes that the member supports.
        self.resolutions: dict[int, int] = {}
        # Whether the member accepts Raft logs that begin at an arbitrary index.
        # Compatibility with 0199deb: its nodes require every log to start at index 1.
        self.any_first_index: dict[int, bool] = {}
        self.commands: dict[int, str] = {}  # The command line that restarts the member.

    def learn_hello(self, hello: Hello) -> None:
        """Record the features of a member that has connected to this node."""
        member = hello.member
        self.formats[member] = hello.topology_format
        self.resolutions[member] = hello.resolutions
        if member in self._env.on_demand:
            self.any_first_index[member] = accepts_any_first_index(hello)
        if hello.role == ROLE_CONTROL:
            self.commands[member] = hello.command

    def learn_welcome(self, member: int, welcome: Welcome) -> None:
        """Record the features of a member that this node has connected to."""
        self.volatile[member] = welcome.volatile
        self.formats[member] = welcome.topology_format
        self.resolutions[member] = welcome.resolutions
        self.any_first_index[member] = accepts_any_first_index(welcome)
        self._welcomes[member] = replace(welcome, handles=handled_tags(welcome))

    def handles(self, member: int, kind: type[Message]) -> bool:
        """Return whether a member has announced that it handles a type of message.

        The result is False until this node has connected to the member.
        """
        welcome = self._welcomes.get(member)
        return welcome is not None and has_tag(welcome.handles, kind)

    # Compatibility with 4d77673: its nodes ignore the deadlines of puts.
    def enforces_deadlines(self, member: int) -> bool:
        """Return whether a member is known to refuse a put after the put's deadline."""
        welcome = self._welcomes.get(member)
        return welcome is not None and welcome.put_deadlines

    def resolutions_of(self, member: int) -> int:
        """Return the conflict resolution modes that a member supports, or 0 if they are unknown.

        In a large cluster, a member that connects only when needed may never have announced its
        modes. Such a member is assumed to run this release, because nodes of earlier releases
        connect to all members and would have announced theirs.
        """
        default = KNOWN_RESOLUTIONS if member in self._env.on_demand else 0
        return self.resolutions.get(member, default)
