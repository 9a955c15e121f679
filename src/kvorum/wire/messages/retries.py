"""Messages that make retries safe or needless, and that slow down bulk calls."""

from kvorum.wire.messages.base import ClientAnswer, Message


class PutIdQuery(Message, tag=251):
    """Node to node: asks whether the receiver has coordinated a put."""

    request: int
    client_id: bytes
    counter: int


class PutIdResponse(Message, tag=252):
    """The response to ``PutIdQuery``."""

    request: int
    is_known: bool  # The node has written the put, or knows that its client has an outcome.
    # For how many microseconds back the node can rule out that it wrote the put. This is the time
    # since its start, or 0 if it is about to write the put.
    certain_us: int = 0


class Contention(ClientAnswer, tag=253):
    """Node to client: other clients are waiting behind this client's batches of requests."""

    request: int  # Always 0, because this message is not a response.


class Progress(ClientAnswer, tag=420):
    """Node to the client or node that opened the connection: a frame is still arriving.

    It is sent only if the ``Hello`` has asked for it (see ``wire/progress.py``).
    """

    request: int  # Always 0, because this message is not a response.
    bytes_per_second: int
