"""Handles the requests of consumers, and connects their backlogs to this node's writes."""

from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from kvorum.base.durations import LONG_POLL, QUERY_TIMEOUT
from kvorum.base.overrides import override
from kvorum.errors import (
    CONSUMERS_UNKNOWN,
    BadRequest,
    Overloaded,
    QuorumNotMet,
    Refused,
    UnknownTable,
)
from kvorum.features.follow.backlog import COMPONENT, Backlog
from kvorum.features.follow.catalog import Catalog
from kvorum.features.follow.receipt_losses import FootprintCheck, decode_footprint, report_disk
from kvorum.features.follow.replication_wait import ReplicationWait
from kvorum.features.follow.survey import Surveys
from kvorum.features.follow.waiting import WaitingSurvey
from kvorum.features.table_activity import suits_consumers
from kvorum.features.targeted_search import TargetedSearch
from kvorum.model.consumers import ConsumerId, consumer_name_error, consumer_of
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.quorum import Resolution
from kvorum.model.records.stored_record import partition_key_of
from kvorum.model.tables import CONSUMERS, TableSettings
from kvorum.model.users import AccessLevel
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel, begin_request, end_request
from kvorum.protocol.feature import Feature, MessageHandler
from kvorum.protocol.health.synced_writes import has_synced_writes
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests, failure_frame
from kvorum.protocol.request_handlers import RequestHandler, RequiredRight, readers
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message
from kvorum.wire.messages.consumers import (
    CANDIDATES_MAX,
    CandidatesAnswer,
    CandidatesQuery,
    ConsumerAnswer,
    ConsumerDrop,
    ConsumerEntry,
    ConsumerList,
    ConsumerOpen,
    LocalCandidates,
    LocalCandidatesQuery,
    ReplicationDone,
    ReplicationQuery,
)
from kvorum.wire.messages.listing import Standing

REQUESTS_MAX: Final = 1024  # The limit on requests that are waiting for surveys.


class Consumers(Feature):
    """Serves the consumers of ``table.follow()``."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.catalog = Catalog(core, core.tables, core.peer_clocks)
        self._surveys = Surveys(core, self._serve)
        self._replication = ReplicationWait(core)
        # The backlog of each consumer, by the name of its table of receipts.
        self._backlogs: dict[str, Backlog] = {}
        self.requests = OpenRequests(core, COMPONENT)  # The requests that are waiting for surveys.
        self._has_update_failed = False
        self._update_all()

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {
            ConsumerOpen: RequestHandler(
                self._on_open, _consumers, is_counted=True, needs_time=True
            ),
            ConsumerDrop: RequestHandler(self._on_drop, _consumers),
            ConsumerList: RequestHandler(self._on_list, readers, needs_time=True),
            CandidatesQuery: RequestHandler(self._on_candidates, _workers, needs_time=True),
        }

    @override
    def message_handlers(self) -> Mapping[type[Message], MessageHandler]:
        return {
            LocalCandidatesQuery: self._serve,
            LocalCandidates: self._core.queries.on_response,
            ReplicationQuery: self._replication.on_query,
            ReplicationDone: self._core.queries.on_response,
        }

    # Events.

    @override
    def on_table(self, settings: TableSettings) -> None:
        for consumer in self.catalog.affected_by(settings):
            self._update(consumer)

    @override
    def on_partition_left(self, partition: int) -> None:
        self.on_data_lost([partition])

    @override
    def on_data_lost(self, partitions: list[int] | None) -> None:
        for backlog in self._backlogs.values():
            backlog.forget(partitions)

    @override
    def on_probe_interval(self) -> None:
        if self._has_update_failed:
            self._has_update_failed = False
            self._update_all()

    def _update_all(self) -> None:
        for table in self._core.registry.internal_tables():
            self.on_table(table)

    def _update(self, consumer: ConsumerId) -> None:
        """Adapt to a consumer's tables. If that fails, serve no consumer until a retry succeeds."""
        core = self._core
        # An exception in these two steps is not contained, because they determine what is stored.
        self.catalog.drop_if_orphaned(consumer)
        if (receipts := core.registry.by_name(consumer.receipts_table)) is not None:
            core.requests.locator.place_like(receipts.id, consumer.table_id)
        if self._has_update_failed:
            return
        try:
            self._observe_tables(consumer)
        except Exception as error:
            self.requests.fail_all(error)
            self._has_update_failed = True
            # A backlog that is not told of writes would miss changes.
            for name in list(self._backlogs):
                self._remove_backlog(name)

    def _observe_tables(self, consumer: ConsumerId) -> None:
        """Keep a backlog while a consumer exists, and have the record store report its writes."""
        core = self._core
        receipts = self.catalog.receipts_of(consumer)
        backlog = self._backlogs.get(consumer.receipts_table)
        if receipts is not None and backlog is None:
            table = core.tables.live(consumer.table_id)
            backlog = Backlog(
                core, core.records, core.peer_clocks, core.background, table, receipts.id
            )
            core.records.add_observer(table.id, backlog.note_record)
            core.records.add_observer(receipts.id, backlog.note_receipt)
            self._backlogs[consumer.receipts_table] = backlog
        elif receipts is None and backlog is not None:
            self._remove_backlog(consumer.receipts_table)

    def _remove_backlog(self, receipts_table: str) -> None:
        backlog = self._backlogs.pop(receipts_table)
        self._core.records.remove_observer(backlog.table_id, backlog.note_record)
        self._core.records.remove_observer(backlog.receipts_id, backlog.note_receipt)
        backlog.forget(None)

    # Creating, dropping and listing consumers.

    def _on_open(self, client: ClientChannel, request: ConsumerOpen) -> None:
        confirmation = self._core.confirmation
        if confirmation.is_syncing:
            begin_request(client)
            confirmation.after_sync(partial(self._open_late, client, request))
            return
        self._find(client, request, partial(self._open, client, request))

    def _open(self, client: ClientChannel, request: ConsumerOpen, consumer: ConsumerId) -> None:
        respond = partial(self._describe, request.request, [consumer])
        if self.catalog.receipts_of(consumer) is not None:
            client.send(encode(respond()))
        elif request.create and request.awaits_replication:
            begin_request(client)
            remaining = replace(request, awaits_replication=False)
            self._replication.wait_for_region(partial(self._open_late, client, remaining))
        elif request.create:
            self.catalog.create(client, request.request, consumer, respond)
        else:
            client.send(encode(self._describe(request.request, [])))

    def _open_late(self, client: ClientChannel, request: ConsumerOpen) -> None:
        """Handle a request that had to wait for the sync of this node's tables, or for writes."""
        end_request(client)
        if client.closed:
            return
        try:
            self._on_open(client, request)
        except Refused as error:
            client.refuse(request.request, error)
        except Exception as error:
            text = self.requests.contain(error)
            client.send(failure_frame(request.request, text, may_have_written=request.create))

    def _on_drop(self, client: ClientChannel, request: ConsumerDrop) -> None:
        if self._core.confirmation.is_syncing:
            raise Overloaded(CONSUMERS_UNKNOWN)
        self._find(client, request, partial(self._drop, client, request))

    def _drop(self, client: ClientChannel, request: ConsumerDrop, consumer: ConsumerId) -> None:
        if self.catalog.receipts_of(consumer) is None:
            client.send(encode(self._describe(request.request, [])))
        else:
            response = self._describe(request.request, [consumer])
            self.catalog.drop(client, request.request, consumer, lambda: response)

    def _find(
        self,
        client: ClientChannel,
        request: ConsumerOpen | ConsumerDrop,
        handle: Callable[[ConsumerId], None],
    ) -> None:
        if consumer_of(self._core.tables.live(request.table_id).name) is not None:
            raise BadRequest("the internal tables of a consumer cannot be followed")
        if problem := consumer_name_error(request.name):
            raise problem
        self.catalog.find(client, request.request, request.table_id, request.name, handle)

    def _describe(self, request: int, consumers: list[ConsumerId]) -> ConsumerAnswer:
        core = self._core
        entries = []
        for consumer in consumers:
            if (receipts := self.catalog.receipts_of(consumer)) is not None:
                table = core.tables.live(consumer.table_id)
                is_atomic = table.resolution is Resolution.ATOMIC
                entries.append(
                    ConsumerEntry(table.name, receipts.name, receipts.version[0], is_atomic)
                )
        return ConsumerAnswer(request, entries, core.env.wall, core.config.max_clock_skew_ms * 1000)

    def _on_list(self, client: ClientChannel, request: ConsumerList) -> None:
        if request.table_id:
            self._core.tables.live(request.table_id)
        response = self._describe(request.request, self.catalog.consumers(request.table_id))
        response.is_unconfirmed = self._core.confirmation.is_blank
        if (caller := client.caller) is not None:
            tables = self._core.registry.tables()
            may_list = partial(self._core.caller_policy.may_list_table, caller)
            visible = {table.name for table in tables if may_list(table)}
            response.consumers = [entry for entry in response.consumers if entry.table in visible]
        if not request.with_backlog or not response.consumers:
            client.send(encode(response))
            return
        admitted = self._admit(client, request.request)
        uncounted = {entry.receipts_table for entry in response.consumers}

        def on_counted(entry: ConsumerEntry, total: LocalCandidates) -> None:
            _fill_in(entry, total)
            uncounted.remove(entry.receipts_table)
            if not uncounted:
                admitted.respond(encode(response))

        until = self._core.env.now + QUERY_TIMEOUT.us
        for entry in response.consumers:
            self._survey_until(admitted, entry.receipts_table, 0, until, partial(on_counted, entry))

    def local_entries(self) -> list[ConsumerEntry]:
        """Describe every consumer, counting only the partitions whose first owner is this node.

        The backlogs of a region's nodes thus add up to the total while all of them are running.
        Each call also starts the comparisons that make the next result current.
        """
        ring, me = self._core.ring, self._core.me
        first = [number for number in range(ring.partitions) if me in ring.owners(number)[:1]]
        entries = self._describe(0, self.catalog.consumers()).consumers
        for entry in entries:
            query = LocalCandidatesQuery(0, entry.receipts_table, first, 0, True)
            _fill_in(entry, self._serve(me, query))
        return entries

    # Candidates.

    def _on_candidates(self, client: ClientChannel, query: CandidatesQuery) -> None:
        consumer = consumer_of(query.receipts_table)
        if consumer is None or not 1 <= query.limit <= CANDIDATES_MAX:
            raise BadRequest(f"the request needs a consumer and a limit of 1 to {CANDIDATES_MAX}")
        if self.catalog.is_dropped(consumer):
            raise UnknownTable(f"the consumer {consumer.name!r} or its table has been dropped")
        if query.receipts_table not in self._backlogs:
            raise QuorumNotMet(f"this node has not heard of the consumer {consumer.name!r} yet")
        table = self._core.tables.live(consumer.table_id).name
        receipts = self._core.tables.live(self._backlogs[query.receipts_table].receipts_id)
        footprint = decode_footprint(query.footprint)
        admitted = self._admit(client, query.request, consumer.table_id)

        def respond(total: LocalCandidates) -> None:
            response = CandidatesAnswer(
                query.request,
                total.candidates[: query.limit],
                self._core.env.wall,
                table,
                len(total.refused),
                total.is_searching or total.is_full,
                total.in_first_scan,
                suits_consumers(self._core) and not total.refused,
                has_receipts=total.has_receipts,
            )
            check = FootprintCheck(self._core, self._surveys.disks, receipts, footprint)
            response.loss = check.loss()
            response.footprint = b"" if response.loss else check.updated()
            admitted.respond(encode(response))

        until = self._core.env.now + min(query.wait_ms * 1000, LONG_POLL.us)
        self._survey_until(
            admitted,
            query.receipts_table,
            query.limit,
            until,
            respond,
            query.may_skip,
            query.confirms_end,
        )

    def _admit(self, client: ClientChannel, number: int, reads: bytes = b"") -> OpenRequest:
        self.requests.make_room(client, REQUESTS_MAX, "waiting consumers")
        return self.requests.admit(client, number, reads)

    def _survey_until(
        self,
        request: OpenRequest,
        receipts_table: str,
        limit: int,
        until: int,
        on_done: Callable[[LocalCandidates], None],
        may_skip: bool = False,
        confirms_end: bool = False,
    ) -> None:
        """Repeat a survey until it has candidates or, if ``limit`` is 0, until they are counted."""

        def is_final(total: LocalCandidates) -> bool:
            backlog = self._backlogs.get(receipts_table)
            if limit and backlog is not None and backlog.has_failed and backlog.internal_error:
                # The other owners have the same bug, so the worker could otherwise wait forever.
                request.fail(str(backlog.internal_error))
                backlog.internal_error = None
            return backlog is None or (bool(total.candidates) if limit else not total.is_searching)

        backlog = self._backlogs.get(receipts_table)
        tables = []
        if backlog is not None and limit and (may_skip or until > self._core.env.now):
            tables = [backlog.table_id, backlog.receipts_id]

        def survey(on_total: Callable[[LocalCandidates], None]) -> None:
            targeted = None
            if may_skip and tables:
                targeted = TargetedSearch(self._core, tables, receipts_table)
            self._surveys.begin(request, receipts_table, limit, targeted, on_total, confirms_end)

        WaitingSurvey(self._core, request, survey, is_final, on_done).begin(tables, until)

    def _serve(self, member: int, query: LocalCandidatesQuery) -> LocalCandidates:
        """Return this node's candidates, and describe its disk."""
        response = self._candidates(query)
        response.disk = report_disk(self._core)
        return response

    def _candidates(self, query: LocalCandidatesQuery) -> LocalCandidates:
        """Return this node's candidates in the requested partitions that it can serve."""
        core, backlog = self._core, self._backlogs.get(query.receipts_table)
        if backlog is None or backlog.has_failed:
            return LocalCandidates(query.request, query.partitions)
        served: list[int] = []
        refused: list[int] = []
        lowest = Standing.COMPLETE if query.caught_up_only else Standing.CATCHING_UP
        for number in query.partitions:
            standing = core.partitions.standing(number)
            may_serve = standing >= lowest or (
                query.confirms_end
                and standing is Standing.CATCHING_UP
                and has_synced_writes(core, number)
            )
            (served if may_serve else refused).append(number)
        try:
            response = backlog.report(served, max(0, min(query.limit, CANDIDATES_MAX)))
        except Exception as error:
            backlog.on_error(error)
            return LocalCandidates(query.request, query.partitions)
        response.request, response.refused = query.request, refused
        response.has_receipts = core.records.table_stats.of(backlog.receipts_id)[0] > 0
        if query.confirms_end and served and not response.candidates:
            self._add_unapplied(response, backlog.table_id, query.limit)
        return response

    def _add_unapplied(self, response: LocalCandidates, table_id: bytes, limit: int) -> None:
        """Offer the keys of an atomic table's writes that may be committed, but are not applied."""
        core = self._core
        kind = core.kinds.get(core.tables.live(table_id).resolution)
        if kind is None:
            return
        pending = kind.pending_writes(table_id, 0, core.ring.partitions)
        if pending is None:
            response.is_searching = True
            return
        response.candidates = [
            (partition_key_of(stored), key[SORT_KEY_OFFSET:], b"")
            for key, stored in islice(pending.records.items(), max(0, limit))
        ]


def _fill_in(entry: ConsumerEntry, total: LocalCandidates) -> None:
    entry.backlog, entry.idle_for = total.backlog, total.idle_for
    entry.is_exact = not (total.refused or total.is_searching or total.is_full)


def _consumers(shared: SharedState, request: Any) -> list[RequiredRight]:
    """Require the same rights as a named consumer of ``changes()`` needs."""
    return [RequiredRight(AccessLevel.WRITE, CONSUMERS), *readers(shared, request)]


def _workers(shared: SharedState, query: CandidatesQuery) -> list[RequiredRight]:
    """Require access to the consumer's internal table, which ``Access.refusal`` translates."""
    return [RequiredRight(AccessLevel.WRITE, query.receipts_table)]
