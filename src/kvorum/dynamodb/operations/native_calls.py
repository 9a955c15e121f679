"""Runs DynamoDB operations for clients of the native port (see ``native_port.py``)."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from kvorum.dynamodb.operations import tool_operations
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.api_state import ApiState
from kvorum.dynamodb.operations.routes import OPERATIONS
from kvorum.dynamodb.operations.runtime import ApiRuntime, CallbackClient, Steps
from kvorum.dynamodb.operations.store.catalog import TableRecord
from kvorum.dynamodb.operations.streams import consumer_calls
from kvorum.dynamodb.operations.tables.deleted_tables import list_deleted_tables
from kvorum.dynamodb.operations.tool_operations import DESCRIPTIONS_AT_ONCE
from kvorum.errors import TOO_MANY_IN_FLIGHT, BadRequest, Overloaded, QuorumNotMet, Refused
from kvorum.protocol.connections.authorization import Caller
from kvorum.protocol.connections.inbound import InboundSession
from kvorum.protocol.environment import ClientChannel, begin_request, end_request
from kvorum.protocol.tables.long_names import CatalogNames
from kvorum.wire.codec import encode
from kvorum.wire.messages import TableDrop
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery

NATIVE_OPERATIONS: Final = OPERATIONS | consumer_calls.OPERATIONS | tool_operations.OPERATIONS
# A callback that receives the HTTP status and the body of a response.
OnResponse = Callable[[int, bytes], None]


class NativeCalls:
    """The DynamoDB operations that one node is running for native clients."""

    def __init__(self, runtime: ApiRuntime) -> None:
        self._runtime = runtime
        self.api = ApiState(runtime)
        self.api.stalls.start()
        self.open_count = 0
        self._body_bytes = Counter[str]()  # The size of the open calls' requests, by tenant.

    @staticmethod
    def is_api(client: ClientChannel) -> bool:
        """Return whether a request comes from a DynamoDB operation of this node."""
        return isinstance(client, ApiCall)

    def answer(self, client: ClientChannel, query: DynamoQuery) -> None:
        """Run the operation that ``query`` names and send the response. Raises ``Refused``."""
        name = query.operation.encode()
        operation = NATIVE_OPERATIONS.get(name)
        if operation is None:
            raise BadRequest(f"this node has no DynamoDB operation {query.operation!r}")
        caller = _caller_of(client)
        access = self._runtime.access()
        if access is not None and caller is not None:
            if throttled := access.count(caller):
                raise throttled
            access.count_bytes(caller, len(query.body))

        def respond(status: int, body: bytes) -> None:
            client.send(encode(DynamoAnswer(query.request, status, body)))

        self._run(client, operation, query.body, caller, respond, query.call_id, query.attempt)

    def drop_if_unused(
        self,
        client: ClientChannel,
        request: TableDrop,
        drop: Callable[[ClientChannel, TableDrop], None],
    ) -> None:
        """Call ``drop`` unless the native table stores the data of an existing DynamoDB table.

        An interrupted DeleteTable or restore can leave an unused native table behind.
        """

        def on_checked(status: int, body: bytes) -> None:
            try:
                if status != 200:
                    message = msgspec.json.decode(body).get("message", "")
                    raise (BadRequest if status < 500 else QuorumNotMet)(
                        f"table {request.name!r} was not dropped: {message}"
                    )
                drop(client, request)
            except Refused as error:
                client.refuse(request.request, error)

        # The caller's right to drop the table has been checked already.
        self._run(client, tool_operations.check_unused, request.name.encode(), None, on_checked)

    def read_names(self, then: Callable[[CatalogNames], None]) -> None:
        """Read the names of all tables, and of the deleted ones whose streams are readable."""

        def read(call: ApiCall) -> Steps[bytes]:
            records: list[TableRecord] = []
            catalog, after = self.api.catalog, ""
            while page := (yield from catalog.records(call, after, DESCRIPTIONS_AT_ONCE)):
                records += page
                after = page[-1].name
            records += yield from list_deleted_tables(call, None)
            names.extend((record.stored_in, record.name) for record in records)
            return b""

        names: list[tuple[str, str]] = []
        client = CallbackClient(lambda status, _: then(names if status == 200 else None), "", 1)
        ApiCall(self.api, read, client).begin()

    def _run(
        self,
        client: ClientChannel,
        operation: Operation,
        body: bytes,
        caller: Caller | None,
        on_response: OnResponse,
        call_id: str = "",
        attempt: int = 1,
    ) -> None:
        node = self._runtime.node
        held, limit = self._body_bytes, node.config.http_body_bytes_max
        if client.in_flight >= node.config.requests_in_flight_per_client_max or (
            held.total() + len(body) > limit
            and not node.shared_limits.allows_excess_body(
                "native", limit, held, client.tenant, len(body)
            )
        ):
            node.env.counters.overloads += 1
            raise Overloaded(TOO_MANY_IN_FLIGHT)
        begin_request(client)
        self.open_count += 1
        held[client.tenant] += len(body)
        finish = partial(self._finish, client, Counter({client.tenant: len(body)}), on_response)
        call = ApiCall(self.api, operation, CallbackClient(finish, call_id, attempt), body)
        # The connection is already authenticated, so the call needs no signature.
        if caller is not None:
            call.set_caller(caller)
        call.tenant = client.tenant
        call.begin_when_admitted()

    def _finish(
        self,
        client: ClientChannel,
        held: Counter[str],
        on_response: OnResponse,
        status: int,
        body: bytes,
    ) -> None:
        self._body_bytes -= held
        end_request(client)
        self.open_count -= 1
        if not client.closed:
            on_response(status, body)


def _caller_of(client: ClientChannel) -> Caller | None:
    """Return the user of a native connection, or None if it needs no authentication."""
    session = getattr(client, "session", None)
    if not isinstance(session, InboundSession):
        # Access rights cannot be checked, because the connection has no session, and only the
        # session records who the user is.
        raise Overloaded("this node cannot run DynamoDB operations at the moment; try again")
    return session.caller
