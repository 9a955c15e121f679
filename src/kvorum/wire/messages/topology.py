"""Messages by which a client learns the topology, so that it can send requests to the owners."""

from kvorum.wire.messages.base import ClientAnswer, ReadRequest


class TopologyQuery(ReadRequest, tag=21):
    """Client to node: requests the topology. The response is ``TopologyAnswer``."""

    request: int
    format: int = 1  # The newest topology format that the sender can read.


class TopologyAnswer(ClientAnswer, tag=22):
    """The response to ``TopologyQuery``."""

    request: int
    document: bytes  # The topology, in the format of the topology file.


class TopologyNews(ClientAnswer, tag=100):
    """Node to client: announces a newer topology, so that the client can update its routing."""

    request: int  # Always 0, because this message is not a response.
    epoch: int  # The version (epoch) of the newer topology.
