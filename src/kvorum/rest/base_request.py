"""What all requests of the REST API have in common that the node answers."""

from abc import abstractmethod
from typing import Any

from kvorum.http.exchange import HttpExchange
from kvorum.http.headers import accepts_gzip
from kvorum.overrides import override
from kvorum.rest.responses import answer_failure, answer_problem, problem_code
from kvorum.rest.url_parsing import Head
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.union import Control


class NodeRequest(HttpExchange):
    """A request about one table, for which the node is asked as by a native client."""

    __slots__ = ("_head", "_number", "_table", "api")

    def __init__(self, head: Head) -> None:
        super().__init__(head.connection)
        self.api = head.api
        self._head = head
        self.gzip = accepts_gzip(head.headers.get(b"accept-encoding"))
        self._table: bytes  # its id, once it is the request's turn
        self._number = 0  # of the last question

    @override
    def begin(self) -> None:
        self._table = self.api.table_id(self._head.table)
        self._ask()

    @abstractmethod
    def _ask(self) -> None:
        """Ask the node the next question of this request."""

    def _send(self, question: Any) -> None:
        """Ask the node by a control message, whose ``request`` is set here."""
        connection = self.connection
        question.request = self._number = connection.number_request(self)
        connection.turns.node.on_client(connection, encode(question)[LENGTH_BYTES:])

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        """Answer with a refusal: only one for a limit comes as if to a get."""
        self.finish(answer_failure(frame, "", ""))

    @override
    def on_message(self, message: Control) -> None:
        """Answer with the reason why the node refuses."""
        if isinstance(message, ControlRefused):
            self.finish(answer_problem(problem_code(message.code), message.text))
        else:
            super().on_message(message)
