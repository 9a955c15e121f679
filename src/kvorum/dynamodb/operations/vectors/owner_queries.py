"""Asks one owner of each shard for its best entries, and another owner if that one fails.

A search must see every write that was acknowledged before it began. It therefore first reads from
each partition's leader where the Raft log ends, and an owner responds only if it has applied the
log up to that index (*read index*, section 6.4 of Ongaro's thesis).

The preferred leader is asked first. It normally has applied the whole log, and a shard's vectors
then stay in the memory of only one node.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.vectors.feature import VectorSearch
from kvorum.dynamodb.operations.vectors.requirements import NEEDS_NUMPY, SEARCH_TIMEOUTS
from kvorum.features.atomic.feature import AtomicTables
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.timers import Timer
from kvorum.wire.messages.vectors import VectorQuery, VectorResponse
from kvorum.wire.scan_result import decode_scan_result

WATCH_INTERVAL_US: Final = 100_000  # How often a search checks that its owner is still reachable.
RETRY_SECONDS: Final = 0.05  # The pause after all owners of a shard have declined.


def ask_owners(
    call: ApiCall, table_id: bytes, queries: list[VectorQuery]
) -> Steps[list[VectorResponse]]:
    """Return the response to each query. ``table_id`` is that of the items. Raises ``Failure``."""
    timeout_us = call.node.config.request_timeout_ms * 1000
    deadline = call.env.now + timeout_us
    responses: dict[bytes, VectorResponse] = {}
    while pending := [query for query in queries if query.prefix not in responses]:
        pending = yield from _with_log_ends(call, table_id, pending)
        attempts: list[_Attempt] = yield from call.wait_for(partial(_attempt_all, call, pending))
        for attempt in attempts:
            if attempt.response is not None:
                responses[attempt.query.prefix] = attempt.response
            elif attempt.lacks_numpy:
                raise invalid(f"Node {attempt.lacks_numpy} {NEEDS_NUMPY}")
            elif call.env.now >= deadline:
                raise Failure(
                    "ServiceUnavailable",
                    f"No replica of the vector index can be searched: {attempt.report}. Try again",
                )
        if len(responses) < len(queries):
            yield from call.pause(RETRY_SECONDS)
    return [responses[query.prefix] for query in queries]


def _with_log_ends(
    call: ApiCall, table_id: bytes, queries: list[VectorQuery]
) -> Steps[list[VectorQuery]]:
    """Scan an empty range on each leader, because the result says where the Raft log ends.

    All tables share the logs. The scans name the table of the items, so that its rate limits admit
    or refuse the search before any vector is scored.
    """
    ring = call.node.ring
    starts = [ring.partition_range(ring.partition_of_engine_key(one.prefix))[0] for one in queries]
    results = yield from call.send_all(
        [call.scan_request(table_id, start, start + b"\0", False) for start in starts]
    )
    return [
        replace(query, log_end=decode_scan_result(result or b"").log_end)
        for query, result in zip(queries, results, strict=True)
    ]


def _attempt_all(
    call: ApiCall, queries: list[VectorQuery], on_done: Callable[[list["_Attempt"]], None]
) -> None:
    ended: list[_Attempt] = []

    def on_end(attempt: _Attempt) -> None:
        ended.append(attempt)
        if len(ended) == len(queries):
            on_done(ended)

    for query in queries:
        _Attempt(call, query, on_end).ask_next()


class _Attempt:
    """Asks the owners of one shard in turn, until one of them has responded with its entries."""

    def __init__(
        self, call: ApiCall, query: VectorQuery, on_end: Callable[["_Attempt"], None]
    ) -> None:
        self._node = node = call.node
        self._on_end = on_end
        self.query = query
        self.response: VectorResponse | None = None
        self.lacks_numpy = ""  # The name of an owner that has declined for this reason.
        self._problems: list[str] = []
        partition = node.ring.partition_of_engine_key(query.prefix)
        groups = node.feature(AtomicTables).groups
        leads = [node.me] if partition in groups.leaders else []
        owners = dict.fromkeys([*leads, *groups.primary_region.owners(partition)])
        self._names = {one.id: one.name for one in node.ring.topology.members if one.id in owners}
        self._untried = sorted(owners, key=lambda one: one != node.me and not node.env.prefers(one))
        self._asked: int | None = None  # The owner whose response is awaited.
        self._watch = Timer(node.timers, self._check_reachable)

    @property
    def report(self) -> str:
        return ", ".join(self._problems)

    def ask_next(self) -> None:
        node = self._node
        if not self._untried:
            self._on_end(self)
            return
        owner = self._asked = self._untried.pop(0)
        on_result = partial(self._on_result, owner)
        timeout_us = SEARCH_TIMEOUTS * node.config.request_timeout_ms * 1000
        if owner == node.me:
            node.feature(VectorSearch).owner.search(self.query, on_result)
        elif node.peer_features.lacks(owner, VectorQuery):
            self._on_problem(owner, "runs a release without vector search")
        elif node.queries.ask(owner, self.query, VectorResponse, on_result, timeout_us):
            self._watch.start(WATCH_INTERVAL_US)
        else:
            self._on_problem(owner, "is unreachable")

    def _check_reachable(self) -> None:
        """Give up on a frozen owner long before the timeout, which must allow for a slow search."""
        assert self._asked is not None
        if self._node.env.reaches(self._asked):
            self._watch.start(WATCH_INTERVAL_US)
        else:
            self._on_problem(self._asked, "is unreachable")

    def _on_result(self, owner: int, result: VectorResponse | NoResponse) -> None:
        if owner != self._asked:
            return
        if isinstance(result, NoResponse):
            self._on_problem(owner, f"has {result.value}")
        elif result.refusal:
            if result.refusal == NEEDS_NUMPY:
                self.lacks_numpy = self._names[owner]
            self._on_problem(owner, result.refusal)
        else:
            self._watch.stop()
            self.response = result
            self._on_end(self)

    def _on_problem(self, owner: int, problem: str) -> None:
        self._watch.stop()
        self._asked = None
        self._problems.append(f"node {self._names[owner]} {problem}")
        self.ask_next()
