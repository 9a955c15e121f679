"""The interfaces between the DynamoDB API and the outside world.

The API is deterministic, like the node below it. ``kvorum.dynamodb.server`` implements these
interfaces with an event loop, a thread and HTTP, and the simulator does so on virtual time.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator
from typing import Any, Final, TypeAlias, TypeVar

import msgspec
from mypy_extensions import mypyc_attr, trait

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.errors import Failure
from kvorum.protocol.connections.authorization import Access
from kvorum.protocol.node import Node

T = TypeVar("T")
Steps: TypeAlias = Generator[None, None, T]
DEFAULT_REGION: Final = "us-east-1"


@mypyc_attr(allow_interpreted_subclasses=True)
class ApiRuntime(ABC):
    """Gives the API its node, timers and a thread. Jobs run inside an event loop iteration."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.started_as_emulator = False  # Set by ``kvorum dynamodb``.

    @property
    def is_emulator(self) -> bool:
        """Whether the node imitates AWS for tests. That ends when another node joins it."""
        return self.started_as_emulator and len(self.node.ring.topology.members) == 1

    @abstractmethod
    def access(self) -> Access | None:
        """Return the node's access control, or None if no authentication is required."""

    @abstractmethod
    def defer(self, job: Callable[[], None]) -> None:
        """Run ``job`` as soon as the node has finished its current work."""

    @abstractmethod
    def call_later(self, seconds: float, job: Callable[[], None]) -> None:
        """Run ``job`` in a later event loop iteration, after at least ``seconds``."""

    @abstractmethod
    def in_thread(self, work: Callable[[], Any], then: Callable[[Any], None]) -> None:
        """Run ``work`` outside the event loop, and pass its result to ``then``.

        ``work`` must not raise an exception, or touch any state that the node modifies.
        """

    @abstractmethod
    def stopwatch(self) -> float:
        """Return a time in seconds that, unlike the node's clocks, advances within an iteration."""


# Subclasses must be in compiled modules, because interpreted classes cannot inherit from a trait.
@trait
class ApiClient:
    """The sender of one call. The defaults suit background work, whose result nobody awaits."""

    __slots__ = ()

    def on_success(self, body: bytes) -> None:
        """Receive the response."""

    def on_failure(self, failure: Failure) -> None:
        """Receive the error response."""

    def send_parts(
        self, parts: list[bytes], count_work: Callable[[int], Steps[None]]
    ) -> Steps[bytes]:
        """Accept a large response in parts, and return what ``on_success`` should receive.

        ``count_work`` takes a number of processed bytes, and may yield to the event loop.
        """
        yield from ()
        return b"".join(parts)

    def invocation_id(self) -> bytes:
        """Return the id that all attempts of the call share, or empty bytes if there is none."""
        return b""

    def is_retry(self) -> bool:
        """Return whether the client has marked this request as a retry of an earlier attempt."""
        return False

    def identifies_retries(self) -> bool:
        """Return whether the client's attempts have an invocation id, and retries are marked."""
        return False

    def operation_name(self) -> str:
        """Return the name of the operation that the client has asked for."""
        return ""

    def header(self, name: bytes) -> bytes:
        """Return the HTTP header with this lowercase name, or empty bytes if there is none."""
        return b""

    def host(self) -> str:
        """Return the address to which the client sent the request."""
        return ""

    def region(self) -> str:
        """Return the AWS region for which the client signed the request."""
        return DEFAULT_REGION


class CallbackClient(ApiClient):
    """Passes the status and the body of the response to a callback."""

    def __init__(
        self, on_response: Callable[[int, bytes], None], call_id: str, attempt: int
    ) -> None:
        self._on_response = on_response
        self._call_id = call_id
        self._attempt = attempt

    @override
    def on_success(self, body: bytes) -> None:
        self._on_response(200, body)

    @override
    def on_failure(self, failure: Failure) -> None:
        self._on_response(failure.status, msgspec.json.encode(failure.document()))

    @override
    def invocation_id(self) -> bytes:
        return self._call_id.encode()

    @override
    def is_retry(self) -> bool:
        return self._attempt != 1

    @override
    def identifies_retries(self) -> bool:
        return self._call_id != ""


class NoClient(ApiClient):
    """Stands in for the client of background work, and of a call that has already responded."""


NO_CLIENT: Final = NoClient()
