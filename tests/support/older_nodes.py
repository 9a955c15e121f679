"""Makes a client treat its nodes as those of a release that lacks some requests."""

from copy import copy

from kvorum import Client
from kvorum.wire.capabilities import announce
from kvorum.wire.messages import Message
from kvorum.wire.messages.union import CONTROL_TYPES


def withdraw_support(client: Client, *kinds: type[Message]) -> None:
    """Remove types of request from those that the connected nodes have announced."""
    for connection in client.runtime.routes.connections:
        if connection.welcome is not None:
            handled = set(filter(connection.handles, CONTROL_TYPES)) - set(kinds)
            connection._handled_tags = announce(copy(connection.welcome), handled).handles
