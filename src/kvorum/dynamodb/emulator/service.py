"""The DynamoDB port of the emulator."""

import asyncio
from typing import Final

from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.exchange import FixedExchange, HttpExchange
from kvorum.api.http.headers import Headers
from kvorum.base.config import NodeConfig
from kvorum.base.counters import DynamoCounts
from kvorum.base.overrides import override
from kvorum.dynamodb.emulator.behaviors import Behavior
from kvorum.dynamodb.emulator.control import Control
from kvorum.dynamodb.emulator.routes import Emulator
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.routes import SERVICES
from kvorum.dynamodb.operations.runtime import CallbackClient
from kvorum.dynamodb.server.exchange import DynamoExchange
from kvorum.dynamodb.server.service import ORIGIN_REFUSED, DynamoApi
from kvorum.errors import CommandFailed
from kvorum.server.node_driver import NodeDriver

CONTROL_PREFIX: Final = b"/kvorum/"
TABLE_SERVICE: Final = b"DynamoDB_20120810"


class EmulatorApi(DynamoApi):
    """The DynamoDB API with the emulator's additions, and the routes that control them."""

    def __init__(
        self,
        driver: NodeDriver,
        config: NodeConfig,
        loopback: bool,
        native_address: str,
        behaviors: frozenset[Behavior],
    ) -> None:
        super().__init__(driver, config, loopback)
        self.runtime.started_as_emulator = True
        self.emulator = Emulator(self.runtime, lambda: self.clients_open)
        names = {name.decode() for operations in SERVICES.values() for name in operations}
        names.update(self.emulator.operations)
        self._control = Control(self.emulator, native_address, behaviors, names)

    @override
    def knows_host(self, host: bytes) -> bool:
        # In a container, the emulator replaces programs that are reached under any name.
        return not self.loopback or super().knows_host(host)

    async def prepare(self) -> None:
        """Switch on the initial behaviors, before the port opens. Raises ``CommandFailed``."""
        done = asyncio.Future[tuple[int, bytes]]()
        client = CallbackClient(lambda status, body: done.set_result((status, body)), "", 1)
        self.runtime.defer(ApiCall(self.state, self._control.start, client).begin)
        status, body = await done
        if status != 200:
            raise CommandFailed(f"the stored tables could not be prepared: {body.decode()}")

    @override
    def refuse(self) -> None:
        self.emulator.faults.clear()  # Delayed calls must not hold up the shutdown.
        self.emulator.explanations.clear()  # This logs those that were held back.
        super().refuse()

    def _is_only_node(self) -> bool:
        """Return whether no other node has joined. If one has, the port serves the plain API."""
        if self.runtime.is_emulator:
            return True
        if self.emulator.strict.behaviors:
            ApiCall(self.state, self._control.stop).begin()
        return False

    @override
    def operation(self, service: bytes, name: bytes) -> Operation | None:
        if not self._is_only_node():
            return super().operation(service, name)
        text = name.decode("latin-1")
        own = self.emulator.operations.get(text) if service == TABLE_SERVICE else None
        operation = own or super().operation(service, name)
        return operation and self.emulator.wrap(text, operation)

    @override
    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> HttpExchange:
        if not url.startswith(CONTROL_PREFIX) or method == b"OPTIONS" or not self._is_only_node():
            return super().exchange(connection, method, url, headers)
        # These requests need no special header, so any web page could send one without a preflight.
        origin = headers.get(b"origin", b"").decode("latin-1")
        if origin and self.config.dynamodb_cors_origin not in ("*", origin):
            return FixedExchange(connection, ORIGIN_REFUSED)
        route = (method + b" " + url).decode("latin-1").rstrip("/")
        operation = self._control.routes.get(route, self._control.unknown_route)
        return DynamoExchange(self, connection, headers, operation, DynamoCounts())
