"""Messages that make retries safe, and that slow down bulk calls."""

from kvorum.wire.messages import Message


class PutIdQuery(Message, tag=251):
    """Node to node: asks whether the receiver has coordinated a put."""

    request: int
    client_id: bytes
    counter: int


class PutIdResponse(Message, tag=252):
    """The response to ``PutIdQuery``."""

    request: int
    is_known: bool  # The node has written the put, or knows that its client has an outcome.


class Contention(Message, tag=253):
    """Node to client: other clients are waiting behind this client's batches of requests."""

    request: int  # Always 0, because this message is not a response.


RetryMessage = PutIdQuery | PutIdResponse | Contention
