"""The state that the requests of the REST API share. ``api.py`` adds the routing to it."""

from collections import defaultdict
from functools import partial

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.server import HttpServer
from kvorum.api.rest.checkpoints import Checkpoints
from kvorum.api.rest.put_ids import PutIdGenerator
from kvorum.api.rest.responses import NodeNames, answer_problem
from kvorum.base.config import NodeConfig
from kvorum.base.overrides import override
from kvorum.model.tables import TableSettings
from kvorum.protocol.requests.call_limit import CallLimit
from kvorum.server.node_driver import NodeDriver


class RestPort(HttpServer):
    """What a request can use of the REST API, as ``self.api``."""

    def __init__(self, driver: NodeDriver, config: NodeConfig, loopback: bool) -> None:
        super().__init__(driver, config, loopback)
        self.put_ids = PutIdGenerator(driver.env.entropy)
        self.checkpoints = Checkpoints(driver)
        # Each table has its own limit, so that an unavailable table does not slow down the others.
        self.call_limits = defaultdict[bytes, CallLimit](partial(CallLimit, driver.node))
        self.names = NodeNames(self._name_of)
        self.fixed: dict[str, HttpResponse] = {}  # Responses that never change, by route.

    def _name_of(self, member: int) -> str:
        entry = self.driver.node.ring.member(member)
        return entry.name if entry is not None else str(member)

    def table_named(self, name: str) -> TableSettings | None:
        return self.driver.node.registry.by_name(name)

    def table_id(self, name: bytes) -> bytes:
        """Return the id of the named table. Raises ``HttpProblem`` if it does not exist."""
        settings = self.driver.node.registry.by_name(name.decode("latin-1"))
        if settings is None:
            shown = name[:128].decode("utf-8", "backslashreplace")
            raise HttpProblem("unknown_table", f"there is no table {shown!r}")
        return settings.id

    @override
    def answer_problem(self, problem: HttpProblem) -> HttpResponse:
        return answer_problem(
            problem.code, problem.detail, allow=problem.allow, wait_ms=problem.wait_ms
        )
