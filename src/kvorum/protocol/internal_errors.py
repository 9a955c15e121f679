"""Limits an unexpected exception to the request or background task in which it occurs.

All nodes run the same code, so a request that stops one node would stop each node that it is sent
to.

A request that is served at once needs nothing from this module, because ``Node.on_client`` catches
its exceptions. A feature that responds later keeps its requests in an ``OpenRequests``, and does
all work for a request in a ``with`` block:

    request = self.requests.admit(client, query.request)
    ...
    with request:  # An exception fails this request only.
        request.respond(frame)

The feature must stay usable wherever such a block ends. For example, take a request off its queue
before the block, and put it back as the last step of the block.

**A node stops only if its stored state or the invariants of a protocol are in doubt.** The result
of an exception depends on where it occurs:

- A failed ``assert``, except in the admin API: The node exits with code 70, and recovers from its
  write-ahead log at the next start. Never use ``assert`` to check a request.
- In a timer, disk callback or background task of the core protocol, Raft, rebalancing or the
  removal of tombstones: The same, because this work changes stored state in several steps.
- In the handler of a client's request, or in later work for a backup, restore, listing, range read,
  wait, trace, change feed or consumer: That request fails with ``InternalError``, or with an
  unknown outcome if it may have written.
- In a consumer's search for changed keys, or in the maintenance of a DynamoDB table: The task
  discards its progress, and is repeated later.
- Elsewhere in the processing of a connection's input, including a peer's messages: That connection
  is closed.

A restore or a listing of records whose bulk request has failed continues with single puts or gets,
which run other code.
"""

from types import TracebackType

from kvorum.errors import (
    HAD_INTERNAL_ERROR,
    INTERNAL_ERROR,
    InternalError,
    NotAllowed,
    Overloaded,
    Refused,
)
from kvorum.protocol.environment import ClientChannel, begin_request, end_request, refused
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.client_frames import unknown_frame


def contain(shared: SharedState, component: str, error: Exception) -> str:
    """Call ``report_error``, unless the exception is a broken invariant, which stops the node."""
    if isinstance(error, AssertionError):
        raise error
    return report_error(shared, component, error)


def report_error(shared: SharedState, component: str, error: Exception) -> str:
    """Log and count an unexpected exception, and return the error message for clients.

    In the simulator and in unit tests, the exception is raised again instead.
    """
    shared.env.on_internal_error(component, error)
    shared.env.counters.internal_errors += 1
    # The exception's text is left out, because it could quote data that the client may not read.
    return (
        f"node {shared.name} {HAD_INTERNAL_ERROR} ({type(error).__name__} in {component}). This "
        "is a bug in kvorum; please report it with the event internal_error and the traceback "
        "from that node's log"
    )


def failure_frame(number: int, text: str, may_have_written: bool) -> bytes:
    """Return the response to a control request that has ended in an internal error."""
    if may_have_written:
        return unknown_frame(number, text, INTERNAL_ERROR)
    return refused(number, InternalError(text))


class OpenRequests:
    """The client requests to which one feature has not responded yet."""

    def __init__(self, shared: SharedState, component: str, in_flight: bool = False) -> None:
        """``component`` names the feature in logs and errors.

        With ``in_flight``, the requests are counted as described at ``begin_request``.
        """
        self.shared = shared
        self.component = component
        self.in_flight = in_flight
        self.open: dict[OpenRequest, None] = {}
        self.by_tenant: dict[str, dict[OpenRequest, None]] = {}

    def __len__(self) -> int:
        return len(self.open)

    def make_room(self, client: ClientChannel, limit: int, resource: str) -> None:
        """Ensure that the client's request fits within ``limit``, or raise ``Overloaded``.

        At the limit, the largest tenant's newest request is refused instead
        (``tenancy/tenants.py``), so this suits only requests that write nothing. ``resource`` names
        the requests in messages.
        """
        if len(self.open) < limit:
            return
        self.shared.env.counters.overloads += 1
        text = f"this node has reached its limit of {limit} {resource}; retry later"
        if largest := max(self.by_tenant.values(), key=len, default=None):
            newest = next(reversed(largest))
            peer = newest.client.peer_name()
            self.shared.shared_limits.note(resource, limit, newest.tenant, len(largest), peer)
            # Requests that other members relay have no tenant, and count as one tenant here.
            own = len(self.by_tenant.get(client.tenant, ()))
            if not client.tenant:
                own = len(self.open) - sum(map(len, self.by_tenant.values()))
            if len(largest) > own + 1:
                newest.refuse(Overloaded(text))
                return
        raise Overloaded(text)

    def admit(self, client: ClientChannel, number: int, reads: bytes = b"") -> "OpenRequest":
        """Add the client's request with this request number.

        If the response will contain keys or records, ``reads`` must be the id of their table, so
        that ``CallerPolicy.review`` applies.
        """
        request = OpenRequest(self, client, number, reads)
        self.open[request] = None
        if request.tenant:
            self.by_tenant.setdefault(request.tenant, {})[request] = None
        if self.in_flight:
            begin_request(client)
        return request

    def contain(self, error: Exception) -> str:
        """Call ``contain`` for an exception in this feature, without failing a request."""
        return contain(self.shared, self.component, error)

    def fail_all(self, error: Exception) -> None:
        """Contain an exception in work that all open requests depend on, and fail them."""
        text = self.contain(error)
        for request in list(self.open):
            request.fail(text)


class OpenRequest:
    """A client's request, which gets at most one response. Further responses are discarded."""

    __slots__ = ("_number", "_reads", "_requests", "client", "may_have_written", "tenant")

    def __init__(
        self, requests: OpenRequests, client: ClientChannel, number: int, reads: bytes
    ) -> None:
        self._requests = requests
        self._reads = reads
        self._number = number
        self.client = client
        # The tenant is copied, because an HTTP connection can change its tenant later.
        self.tenant = client.tenant
        # Set this before the first write, so that a failure is reported as an unknown outcome.
        self.may_have_written = False

    @property
    def is_open(self) -> bool:
        """Whether the request has been neither responded to nor abandoned."""
        return self in self._requests.open

    @property
    def is_awaited(self) -> bool:
        """Whether the request is open and its client is still connected."""
        return self.is_open and not self.client.closed

    def abandon(self) -> None:
        """End the request without a response."""
        if self.is_open:
            del self._requests.open[self]
            if self.tenant:
                by_tenant = self._requests.by_tenant
                del by_tenant[self.tenant][self]
                if not by_tenant[self.tenant]:
                    del by_tenant[self.tenant]
            if self._requests.in_flight:
                end_request(self.client)

    def respond(self, frame: bytes) -> None:
        is_awaited, caller = self.is_awaited, self.client.caller
        if is_awaited and caller is not None and self._reads:
            table_id, self._reads = self._reads, b""  # If the review fails, report that unreviewed.
            try:
                frame = self._requests.shared.caller_policy.review(caller, table_id, frame)
            except (NotAllowed, Overloaded) as error:
                frame = refused(self._number, error)
        self.abandon()
        if is_awaited:
            self.client.send(frame)

    def refuse(self, error: Refused) -> None:
        self.respond(refused(self._number, error))

    def fail(self, text: str) -> None:
        """Respond with an internal error. ``text`` is the result of ``contain``."""
        self.respond(failure_frame(self._number, text, self.may_have_written))

    def __enter__(self) -> "OpenRequest":
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool:
        if not isinstance(error, Exception):
            return False
        self.fail(self._requests.contain(error))
        return True
