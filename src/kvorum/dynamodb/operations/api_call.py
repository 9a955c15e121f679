"""Runs one DynamoDB API call, from the request body to the response.

An operation is a generator. It sends requests to the local node (``node_call.py``), waits for their
responses with ``yield from``, and returns the body of the response. Operations therefore read like
sequential code, although they never block the event loop. If an operation raises ``Failure``, the
client receives that failure as an error response.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeAlias, TypeVar

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.api_state import ApiState
from kvorum.dynamodb.operations.audit import logged_parameters
from kvorum.dynamodb.operations.errors import Failure, RateLimited
from kvorum.dynamodb.operations.hooks import Hooks
from kvorum.dynamodb.operations.node_call import NodeCall
from kvorum.dynamodb.operations.runtime import NO_CLIENT, ApiClient, Steps
from kvorum.dynamodb.operations.throttling import throttled
from kvorum.model.users import MONITOR, AccessLevel
from kvorum.protocol.connections.audit import AuditedChange
from kvorum.protocol.internal_errors import contain
from kvorum.protocol.request_handlers import RequiredRight
from kvorum.protocol.requests.call_limit import OVERLOADED_TEXT

T = TypeVar("T")
Operation: TypeAlias = Callable[["ApiCall"], Steps[bytes]]
CLOCK_POLL_SECONDS: Final = 0.02
# Access rights refer to a DynamoDB table by its name with this prefix.
RIGHTS_PREFIX: Final = "dynamodb."
WEIGHED_BYTES: Final = 256 << 10  # How much of a body is searched to estimate the call's cost.
INTERNAL_ERROR_MESSAGE: Final = (
    "The request failed because of an internal error. See the node's log for details"
)


class ApiCall(NodeCall):
    """Admits a call, runs its operation with the caller's rights, and responds to the client."""

    __slots__ = (
        "_change", "_cleanups", "_is_uninterruptible", "_last_level", "_last_table", "_operation",
        "_steps", "api", "hooks",
    )  # fmt: skip

    def __init__(
        self,
        api: ApiState,
        operation: Operation,
        client: ApiClient = NO_CLIENT,
        body: bytes = b"",
    ) -> None:
        super().__init__(api.runtime, client, body, api.stalls.possible_wait())
        self.api = api
        self.hooks: Hooks | None = None
        self._operation = operation
        self._is_uninterruptible = False
        self._change: AuditedChange | None = None
        self._steps: Steps[bytes] | None = None
        self._cleanups: list[Steps[Any]] = []
        # The table that the operation has opened last, and for what.
        self._last_table = ""
        self._last_level = AccessLevel.READ

    def begin(self, steps: Steps[bytes] | None = None) -> None:
        """Start the operation, or ``steps``, which prepare the call and then run the operation."""
        self._steps = self._operation(self) if steps is None else steps
        if self.node.peer_clocks.is_waiting:
            self._steps = self._after_clock_check(self._steps)
        self._run_next_step()

    def _after_clock_check(self, steps: Steps[bytes]) -> Steps[bytes]:
        """Wait until the node knows the time, with which calls date their locks and tokens."""
        while self.node.peer_clocks.is_waiting:
            yield from self.pause(CLOCK_POLL_SECONDS)
        return (yield from steps)

    def begin_when_admitted(self, steps: Steps[bytes] | None = None) -> None:
        """Like ``begin``, but wait or fail with a throttling error if the node is overloaded."""
        # Estimate the writes of a batch or transaction without parsing a call that may be refused.
        # Three writes in a batch cost about as much as a call of their own.
        head = self.body[:WEIGHED_BYTES]
        writes = head.count(b'"Item"') + head.count(b'"Key"') + head.count(b'"Statement"')
        weight = 1 + min(writes, 100) // 3
        if self.api.call_limit.try_start(self, weight):
            self.begin(steps)
        else:
            self.begin(self._after_admission(steps, weight))

    def _after_admission(self, steps: Steps[bytes] | None, weight: int) -> Steps[bytes]:
        wait = partial(self.api.call_limit.wait, self, weight=weight, tenant=self.tenant)
        may_start: bool = yield from self.wait_for(wait)
        if not may_start:
            raise Failure("ThrottlingException", OVERLOADED_TEXT.capitalize())
        return (yield from (self._operation(self) if steps is None else steps))

    @override
    def check(self, level: AccessLevel, table: str) -> None:
        self._last_table, self._last_level = table, level
        if self.caller is None:
            return
        access = self._runtime.access()
        assert access is not None
        name = table if table == MONITOR else f"{RIGHTS_PREFIX}{table}"
        if refusal := access.public_refusal(self.caller, RequiredRight(level, name)):
            raise Failure("AccessDeniedException", str(refusal))
        if level == AccessLevel.ADMIN and self._change is None:
            what, parameters = self._operation.__name__, logged_parameters(self.body)
            self._change = access.audit.begin(self.caller, what, name, parameters)

    @override
    def may_list(self, table: str) -> bool:
        caller = self.caller
        return caller is None or self.node.caller_policy.may_list(caller, RIGHTS_PREFIX + table)

    @override
    def _run_next_step(self) -> None:
        if self._steps is None:
            self._responses.clear()
            return  # The client has disconnected in the meantime.
        try:
            next(self._steps)
        except StopIteration as end:
            self._end(end.value)
        except Failure as failure:
            self._end(self.as_in_aws(failure))
        except Exception as error:
            contain(self.node, "a DynamoDB call", error)
            self._end(Failure("InternalServerError", INTERNAL_ERROR_MESSAGE))

    def as_in_aws(self, failure: Failure, table_name: str = "") -> Failure:
        """Replace the refusal of a table's rate limit with the error that AWS has for that table.

        The table defaults to the one that was opened last. Native clients, which send no operation
        name, keep getting ThrottlingException, because they know no other throttling error.
        """
        if not isinstance(failure, RateLimited) or not self.client.operation_name():
            return failure
        table = self.api.catalog.cached(table_name or self._last_table)
        if table is None or table.id not in self.node.rate_limiter.limited_tables:
            return failure
        return throttled(table.record, self.client.region(), self._last_level != AccessLevel.READ)

    def _end(self, result: bytes | Failure) -> None:
        """Respond to the client, and start the next cleanup."""
        client, self.client = self.client, NO_CLIENT
        self._steps = None
        self.body = b""
        self._respond(client, result)
        if self._cleanups:
            self._steps = _without_result(self._cleanups.pop(0))
            self._run_next_step()
            return
        self.api.call_limit.finish(self)
        if self._is_uninterruptible:
            self.api.uninterruptible_calls -= 1

    def _respond(self, client: ApiClient, result: bytes | Failure) -> None:
        if isinstance(result, Failure):
            if self._change is not None:
                self._change.end("refused" if result.status < 500 else "unknown", result.name)
            client.on_failure(result)
        else:
            if self._change is not None:
                self._change.end("ok")
            client.on_success(result)

    def after_response(self, cleanup: Steps[Any]) -> None:
        """Run ``cleanup`` after the response and after the cleanups that were added before.

        A crash loses the cleanup, so the results of later calls must not depend on it.
        """
        self.outlive_connection()
        self._cleanups.append(self.unthrottled(cleanup))

    @override
    def outlive_connection(self) -> None:
        if not self._is_uninterruptible:
            self._is_uninterruptible = True
            self.api.uninterruptible_calls += 1

    @override
    def run_in_background(self, operation: Callable[[NodeCall], Steps[bytes]]) -> None:
        ApiCall(self.api, operation).begin()

    def on_disconnect(self) -> None:
        """Stop the operation, unless it has called ``outlive_connection``."""
        if not self._is_uninterruptible:
            self.api.call_limit.forget(self)
            if self._change is not None:
                self._change.on_disconnect()
            self.closed = True
            self._steps = None
            self._leave_queue()

    def run_exclusively(self, steps: Steps[T]) -> Steps[T]:
        """Run ``steps`` while no other API call on this node is inside this method.

        Calls wait in the order of their arrival.
        """
        queue = self.api.exclusive_calls
        queue.append(self)
        try:
            if queue[0] is not self:
                yield
            return (yield from steps)
        finally:
            self._leave_queue()

    def _leave_queue(self) -> None:
        """Remove this call from the queue of exclusive calls, and resume the next waiting call."""
        queue = self.api.exclusive_calls
        if self not in queue:
            return
        was_first = queue[0] is self
        queue.remove(self)
        if was_first and queue:
            queue[0].resume()


def _without_result(steps: Steps[Any]) -> Steps[bytes]:
    yield from steps
    return b""
