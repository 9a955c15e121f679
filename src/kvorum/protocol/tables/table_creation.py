"""Creates a table, or returns the existing table if it has the requested settings.

**One name is one table.** Several nodes can create a name at once. They all derive the same id from
the name, the resolution and the number of such tables that were dropped before, and the earliest
settings win. A member that confirms a creation also reports what it knows under that name. The
client is then answered as if the winning table had already existed, so it gets an error if it asked
for other settings.

The resolution is part of the id, because one table cannot hold the records of two resolutions. The
voters therefore choose one id before any node stores it (``name_claims.py``). If a name gets two
tables nevertheless, as it can if the voters restart, the table that loses is dropped if it is still
empty. Otherwise it is hidden (``hidden_tables.py``).
"""

from functools import partial

from msgspec.structs import replace

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.errors import Refused
from kvorum.model.tables import is_created_near
from kvorum.protocol.environment import ClientChannel, end_request
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables import table_rules
from kvorum.protocol.tables.name_claims import NameVote
from kvorum.protocol.tables.table_service import Tables
from kvorum.wire.codec import encode
from kvorum.wire.messages import TableCreate


def create_table(
    shared: SharedState, tables: Tables, client: ClientChannel, create: TableCreate
) -> None:
    """Handle a client's request. Raises ``Refused``."""
    _Creation(shared, tables, client, create).begin()


class _Creation:
    """One attempt to serve a ``TableCreate``."""

    def __init__(
        self, shared: SharedState, tables: Tables, client: ClientChannel, create: TableCreate
    ) -> None:
        self._shared = shared
        self._tables = tables
        self._client = client
        self._create = create
        self._wanted = wanted = table_rules.requested_table(shared, create)
        limits = tables.new_limits(wanted.id, create.limits)
        self._limits = [replace(limit, version=wanted.version) for limit in limits]
        self._began_at = shared.env.wall
        self._retry = partial(create_table, shared, tables, client, create)
        self._replicate = partial(tables.changes.replicate, client, create.request)

    def begin(self) -> None:
        client, create, tables = self._client, self._create, self._tables
        current = self._shared.registry.by_name(create.name)
        # An unconfirmed or recent creation may be unfinished, and may lose to one on another node.
        if current is None:
            self._create_new()
        elif not tables.voters.is_confirmed(current.id):
            outcome = f"the creation of table {create.name} cannot be completed"
            if tables.changes.has_voters(client, create.request, outcome, self._retry):
                self._replicate([current], [], self._conclude, needs_majority=True)
        elif is_created_near(current, self._began_at, 2 * QUERY_TIMEOUT.us):
            self._replicate([current], [], self._conclude)
        else:
            table_rules.check_equal(current, self._wanted, create, tables.users)
            client.send(encode(tables.described(client, create.request, [current])))

    def _create_new(self) -> None:
        shared, tables, create, wanted = self._shared, self._tables, self._create, self._wanted
        table_rules.check_new_table(shared, wanted)
        if shared.confirmation.is_syncing:
            tables.changes.postpone(self._client, create.request, self._retry)
            return
        table_rules.check_members_know(shared, wanted, create.options)
        table_rules.check_settings(shared, wanted)
        tables.check_writable()
        outcome = f"table {create.name} was not created"
        if not tables.changes.has_voters(self._client, create.request, outcome, self._retry):
            return
        vote = NameVote(shared, tables.voters, tables.claims, wanted)
        tables.changes.claim_name(self._client, create.request, vote, partial(self._on_vote, vote))

    def _on_vote(self, vote: NameVote) -> None:
        """Store the requested table if it has won the name, and otherwise start again."""
        self._tables.check_writable()
        current = self._shared.registry.by_name(self._wanted.name)
        winner = vote.winner if vote.is_open else current
        if winner is not None and winner.id == self._wanted.id:
            self._store()
            return
        if winner is not None:
            self._tables.learn([winner])
        self._retry()

    def _store(self) -> None:
        self._tables.adopt(self._wanted)
        self._tables.learn([], self._limits)
        self._replicate([self._wanted], self._limits, self._on_created, needs_majority=True)

    def _on_created(self, unreached: list[int]) -> None:
        """Withdraw the new table if it has lost its name and is certainly empty. Then respond."""
        shared = self._shared
        # Records are counted in this region only.
        if self._wanted.id in shared.registry.hidden_ids and len(shared.ring.topology.regions) == 1:
            self._tables.counting.count(partial(self._drop_if_empty, unreached))
        else:
            self._conclude(unreached)

    def _drop_if_empty(self, unreached: list[int]) -> None:
        tables, created, counting = self._tables, self._wanted, self._tables.counting
        is_empty = counting.sizes_of([created]) == [(created.id, 0, 0)]
        if is_empty and not counting.is_estimate and created.id in self._shared.registry.hidden_ids:
            dropped, limits = tables.as_dropped(created)
            tables.adopt(dropped)
            tables.learn([], limits)
            end_request(self._client)
            self._replicate([dropped], limits, lambda _: self._conclude(unreached))
        else:
            self._conclude(unreached)

    def _conclude(self, unreached: list[int]) -> None:
        """Respond with the table that has the name, now that the members have reported theirs."""
        client, create, tables, wanted = self._client, self._create, self._tables, self._wanted
        registry = self._shared.registry
        current, merged = registry.by_name(create.name), registry.by_id(wanted.id)
        if current is None and (merged is None or merged.version[0] < self._began_at):
            # This node had missed a drop, so the request has not created a table yet.
            tables.changes.resume(client, create.request, self._retry)
            return
        # Otherwise, a missing table was dropped or renamed during this request.
        table = current or wanted
        try:
            if current is not None:
                table_rules.check_equal(current, wanted, create, tables.users)
        except Refused as error:
            end_request(client)
            client.refuse(create.request, error)
        else:
            client.answer(encode(tables.described(client, create.request, [table], unreached)))
