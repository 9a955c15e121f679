"""The metadata that a session fetches on its own: table ids and the topology.

Applications refer to tables by name, but requests carry table ids. The first request for a name
triggers a lookup, and later requests wait for the same response.

Nodes report their topology epoch in the handshake and whenever it changes. The client fetches the
topology itself at most once a second, because it is large, and a joining node causes several
changes per second.
"""

from __future__ import annotations

from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Final

from kvorum.client.ops.control_requests import (
    ControlRequest,
    make_table_request,
    make_topology_request,
)
from kvorum.client.ops.requests import Put, Request
from kvorum.errors import BadRequest, KvorumError, QuorumNotMet, UnknownTable
from kvorum.model.cluster.topology import decode_topology
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE, DEFAULT_TABLE_ID
from kvorum.wire.client_frames import TOMBSTONE
from kvorum.wire.messages import TableAnswer, TableDrop, TableQuery, TableSet, TopologyAnswer
from kvorum.wire.messages.base import ClientAnswer
from kvorum.wire.messages.membership_changes import JoinAnswer, MemberChanged

if TYPE_CHECKING:
    from kvorum.client.core.session import ClientSession

COUNTER_WITH_CONTEXT: Final = (
    "a counter cannot be deleted with a context or by update(), because later additions would be "
    "removed too; nothing was written. Subtract the amount that you have read, or reset the "
    "counter with a delete that has no context"
)

LEADER_HEDGE_DELAY_US: Final = 1_000_000
CONNECTION_RECHECK_US: Final = 50_000
# The minimum time between two fetches of the topology. An outdated topology is harmless, because a
# partition's former owners forward requests to the new owners.
REFRESH_INTERVAL_US: Final = 1_000_000
# The clients of one process share the most recently decoded topology.
_decode: Final = lru_cache(maxsize=1)(decode_topology)


def _ignore_earlier_attempts(request: Request[Any]) -> None:
    """Stop waiting for the attempts with an outdated table id, because they will be refused too."""
    failures = request.own_failures()
    for connection, number in failures.numbers.items():
        if connection.in_flight.get(number) is request:
            connection.in_flight[number] = None
    failures.timed_out = []


class TableNames:
    """A client's cache of table ids, and the requests that are waiting for a lookup."""

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        self.ids: dict[str, bytes] = {DEFAULT_TABLE: DEFAULT_TABLE_ID, "": b""}
        self._atomic = session.routes.atomic  # The ids of the known atomic tables.
        self._resolutions: dict[bytes, Resolution] = {}  # Those of the known tables, by id.
        self._waiting: dict[str, list[Request[Any]]] = {}
        self._lookups: dict[str, Request[Any]] = {}  # The open lookups, by table name.

    def resolve(self, request: Request[Any]) -> bool:
        """Set a request's table id. Returns False if it must wait for a lookup, or has failed."""
        table_id = self.ids.get(request.table)
        if table_id is None:
            self._look_up_table(request)
            return False
        request.table_id = table_id
        if not isinstance(request, Put):
            return True
        resolution = request.resolution = self._resolutions.get(table_id, Resolution.SIBLINGS)
        if resolution is Resolution.COUNTER and request.context and request.flags == TOMBSTONE:
            self._session.fail_request(request, BadRequest(COUNTER_WITH_CONTEXT))
            return False
        request.retries_by_default = resolution is Resolution.LWW and request.options.retry is None
        if table_id in self._atomic:
            # A put to an atomic table can be retried on any node, because the Raft leader
            # deduplicates puts. Wait longer than usual before retrying, so that the first node has
            # time to find a new leader. An early retry has a cost: once two nodes have the put, a
            # refusal by one node no longer proves that the put was not applied.
            request.repeatable = request.is_idempotent = True
            request.hedge_delay_us = LEADER_HEDGE_DELAY_US
        return True

    def resolution_of(self, table: str) -> Resolution:
        """Return the type of a table that a request has just used."""
        return self._resolutions.get(self.ids.get(table, b""), Resolution.SIBLINGS)

    def learn_from(self, answer: ClientAnswer) -> None:
        """Update the cache from a response, if it describes tables."""
        if not isinstance(answer, TableAnswer):
            return
        for entry in sorted(answer.tables, key=lambda entry: entry.id, reverse=True):
            # If two tables have the same name, the lowest id wins, as it does on the nodes.
            if entry.dropped:
                self.ids.pop(entry.name, None)
            else:
                self.ids[entry.name] = entry.id
                self._resolutions[entry.id] = Resolution(entry.resolution)
                if entry.resolution == Resolution.ATOMIC:
                    self._atomic[entry.id] = None
                    continue
                self._session.routes.own_writes.note_read_quorum(entry.id, entry.r)

    def note_coordinator(self, request: Request[Any], member: int) -> None:
        """Remember ``member`` as the Raft leader if it has served a request for an atomic table."""
        if request.table_id in self._atomic:
            self._session.routes.learn_leader(request, member)

    def _look_up_table(self, request: Request[Any]) -> None:
        waiting = self._waiting.get(request.table)
        if waiting is not None:
            waiting.append(request)
            return
        self._waiting[request.table] = [request]
        lookup = self._lookups[request.table] = make_table_request(request.table)
        lookup.own_failures().tried = list(request.failures.tried)
        lookup.on_done = partial(self._on_lookup_done, request.table, lookup)
        self._session.submit(lookup)

    def _on_lookup_done(self, name: str, lookup: ControlRequest[TableAnswer]) -> None:
        """Dispatch or fail the requests that were waiting for this table's id."""
        waiting = self._waiting.pop(name, [])
        self._lookups.pop(name, None)
        error = lookup.error
        if error is None and name not in self.ids:
            error = UnknownTable(f"there is no table {name!r}")
        for request in waiting:
            if request.done:
                continue
            if error is None:
                self._session.dispatch(request)
            else:
                self._session.fail_request(request, error)

    def refusal_for(self, request: Request[Any]) -> KvorumError | None:
        """Return the last refusal of the lookup for which a request is waiting, if any."""
        lookup = None if request.table_id else self._lookups.get(request.table)
        refusal = None if lookup is None else lookup.failures.refusal
        # An open lookup has yet to confirm that a table does not exist.
        return None if isinstance(refusal, UnknownTable) else refusal

    def forget_waiting(self) -> None:
        """Abandon all table id lookups. Waiting requests start new lookups when they are resent."""
        self._waiting = {}

    def doubt_id(self, request: Request[Any], text: str) -> QuorumNotMet | None:
        """React to a final "unknown table" refusal. Return a temporary error to use instead.

        If the refusal concerns an id that this client has looked up, the name may have a table all
        the same. Only the next lookup can tell.
        """
        # Text as a code: only the refusal's text says what is unknown.
        if not (request.table and request.table_id and request.table_id.hex() in text):
            return None
        if request.table != DEFAULT_TABLE:
            self.ids.pop(request.table, None)
        return QuorumNotMet(
            f"the nodes disagree about the table {request.table!r}, because some have not heard "
            "that it was created or dropped; retry"
        )

    def may_retry_unknown_table(self, request: Request[Any]) -> bool:
        """Return whether to retry a request that was refused because its table is unknown.

        One retry is allowed. The node might not have learned of a new table yet, or the table might
        have been recreated with another id.
        """
        if request.table_retried or (request.in_doubt and request.is_write):
            return False
        request.table_retried = True
        if request.table and request.table != DEFAULT_TABLE:
            self.ids.pop(request.table, None)
            request.table_id = b""
            _ignore_earlier_attempts(request)
            return True
        names_a_table = isinstance(request, ControlRequest) and isinstance(
            request.query, TableQuery | TableSet | TableDrop
        )
        session = self._session
        return names_a_table and session.routes.choose(request, session.io.now) is not None


class TopologyUpdates:
    """Tracks the newest topology version (epoch) that nodes report, and fetches that topology."""

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        self._newest_epoch = 0
        self._requested_at = -REFRESH_INTERVAL_US
        self._request: ControlRequest[TopologyAnswer] | None = None
        # True from when a region is declared lost until all connections that were opened before
        # that moment have been closed.
        self._must_check_connections = False

    def make_request(self) -> ControlRequest[TopologyAnswer]:
        """Return a request for the topology. No automatic refresh starts while it is pending."""
        self._requested_at = self._session.io.now
        self._request = make_topology_request()
        return self._request

    def note_epoch(self, epoch: int) -> None:
        """Record a topology version (epoch) that a node reported, and fetch it if it is new."""
        self._newest_epoch = max(self._newest_epoch, epoch)
        self.refresh()

    def on_welcome(self, epoch: int) -> None:
        """Record the topology version (epoch) from a handshake. If it is new, fetch it immediately.

        The usual delay between fetches is skipped, because members may have moved to other
        addresses.
        """
        self._requested_at = -REFRESH_INTERVAL_US
        self.note_epoch(epoch)

    def learn_from(self, message: ClientAnswer) -> None:
        """Process a response if it contains a topology or a topology version (epoch)."""
        if isinstance(message, TopologyAnswer | JoinAnswer):
            routes = self._session.routes
            before = routes.removals
            known, topology = routes.topology, _decode(message.document)
            routes.learn(topology)
            if routes.topology is not known:
                self._session.observer.on_topology(topology)
            self.refresh()
            if routes.removals != before:
                # Check the connections later, because the check may close the connection that is
                # being read right now.
                self._must_check_connections = True
                self._session.wake_by(self._session.io.now)
        elif isinstance(message, MemberChanged):
            self.note_epoch(message.epoch)

    def advance(self) -> None:
        """Close connections that the topology has made obsolete, and fetch a newer
        topology if due.
        """
        if self._must_check_connections:
            self._must_check_connections = self._session.close_outdated_connections()
            if self._must_check_connections:
                self._session.wake_by(self._session.io.now + CONNECTION_RECHECK_US)
        self.refresh()

    def refresh(self) -> None:
        """Request the topology if a newer one exists and no such request is pending."""
        session = self._session
        if self._newest_epoch <= session.routes.epoch:
            return
        now = session.io.now
        due = self._requested_at + REFRESH_INTERVAL_US
        if now < due and session.routes.epoch:
            session.wake_by(due)
        elif self._request is None or self._request.done:
            session.submit(self.make_request())
