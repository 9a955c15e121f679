"""Changes which messages a node believes that another member handles."""

from kvorum.protocol.node import Node
from kvorum.wire.capabilities import announce
from kvorum.wire.messages import ROLE_CLIENT, Hello, Message, Welcome
from kvorum.wire.messages.union import CONTROL_TYPES


def announce_all(welcome: Welcome, without: type[Message] | None = None) -> Welcome:
    """Announce every control message, apart from one, for a stand-in of a node."""
    return announce(welcome, [kind for kind in CONTROL_TYPES if kind is not without])


def learn_peer(node: Node, member: int, without: type[Message] | None = None) -> None:
    """Tell a node that a member has the same capabilities as itself, apart from one message."""
    welcome = node.handshakes.on_hello(Hello(1, 1, ROLE_CLIENT))
    assert isinstance(welcome, Welcome)
    kinds = {*node.request_handlers, *node.message_handlers}
    announce(welcome, [kind for kind in kinds if kind is not without])
    node.peer_features.learn_welcome(member, welcome)
    node.confirmation.on_handshake(member, welcome.is_blank)
