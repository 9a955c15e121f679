"""The messages with which members learn each other's load. See ``features/load/feature.py``."""

from kvorum.wire.messages import Message, NodeLoad


class LoadQuery(Message, tag=370):
    """Member to member: requests the receiver's load. The response is ``LoadResponse``."""

    request: int


class LoadResponse(Message, tag=371):
    """The response to ``LoadQuery``."""

    request: int
    load: NodeLoad
