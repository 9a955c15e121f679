"""Keeps a client's request open until enough members have confirmed its tables or users.

A change is sent to every member immediately. The client gets its response once the change is on
this node's disk and every connected member has confirmed it, or after one second. The response
lists the members that have not confirmed.

A creation or a drop needs a majority of the voters (``table_voters.py``). So does the response that
a table does not exist, unless this node knows that it was dropped. The revocation of a user, key or
right needs a majority in each region (``region_majorities.py``).
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial

from kvorum.base.durations import PEER_WAIT, QUERY_TIMEOUT
from kvorum.errors import QUORUM_NOT_MET, Refused
from kvorum.model.tables import TableSettings
from kvorum.model.users import AclRegister
from kvorum.protocol.environment import ClientChannel, begin_request, end_request
from kvorum.protocol.internal_errors import contain, failure_frame
from kvorum.protocol.peers.queries import NoResponse
from kvorum.protocol.shared_state import SharedState
from kvorum.protocol.tables.name_claims import NameVote
from kvorum.protocol.tables.region_majorities import regions_without_majority
from kvorum.protocol.tables.table_voters import TableVoters
from kvorum.wire.client_frames import unknown_frame
from kvorum.wire.codec import encode
from kvorum.wire.messages import Message, TablesUpdate, TablesUpdated


class _Needs(Enum):
    """The members for whose confirmations a change waits."""

    REACHABLE = auto()  # All that are reachable, for a limited time.
    REACHABLE_AND_VOTERS = auto()  # The same, but longer if a majority of the voters is missing.
    REACHABLE_AND_REGIONS = auto()  # The same, but for a majority in each region.
    VOTERS = auto()  # Only a majority of the voters, because nothing is changed.


class _State(Enum):
    STORING = auto()  # The change is not on this node's disk yet.
    STORED = auto()  # Only the confirmations of other members are missing.
    FINISHED = auto()  # The wait has ended, although confirmations may still arrive.


@dataclass(eq=False)
class _Change:
    """The progress of one change, or of one query to the voters."""

    update: TablesUpdate  # The message that is sent to the other members.
    needs: _Needs
    state: _State
    waiting: dict[int, None]  # The members that have not confirmed yet.
    # One of these ends the client's request, given the members that did not confirm in time.
    on_confirmed: Callable[[list[int]], None]
    on_no_majority: Callable[[list[int]], None]
    confirmed: set[int] = field(default_factory=set)
    vote: NameVote | None = None  # For a claim, which needs a majority of equal votes.
    # The competing settings that the members have reported in their confirmations.
    rivals: list[TableSettings] = field(default_factory=list)

    def lacks_voters(self, voters: TableVoters) -> bool:
        """Return whether the change needs a majority of the voters, and does not have it."""
        if self.vote is not None:
            return not self.vote.is_decided
        has_majority = voters.are_majority(self.confirmed, with_me=self.state is _State.STORED)
        return self.needs in (_Needs.REACHABLE_AND_VOTERS, _Needs.VOTERS) and not has_majority

    def is_ready(self, voters: TableVoters, is_reachable: Callable[[int], bool]) -> bool:
        """Return whether the change is on disk and has all confirmations that it can wait for."""
        has_enough = self.needs is _Needs.VOTERS and not self.lacks_voters(voters)
        awaits_nobody = has_enough or not any(map(is_reachable, self.waiting))
        return self.state is _State.STORED and awaits_nobody


class PendingChanges:
    """Sends changes and queries to the members, and collects their confirmations."""

    def __init__(
        self, shared: SharedState, voters: TableVoters, learn: Callable[[list[TableSettings]], None]
    ) -> None:
        self._shared = shared
        self._voters = voters
        self._learn = learn  # Merges the tables that a member reports in its confirmation.
        self.open: dict[_Change, None] = {}

    def replicate(
        self,
        client: ClientChannel,
        request: int,
        tables: list[TableSettings],
        users: list[AclRegister],
        respond: Callable[[list[int]], Message | None],
        needs_majority: bool = False,
    ) -> None:
        """Send a local change to all members, and respond to the client once they confirm it.

        ``respond`` receives the members that did not confirm. It returns the response, or else ends
        the request itself. If a needed majority is missing, the outcome is reported as unknown.
        """

        def on_confirmed(unreached: list[int]) -> None:
            if (response := respond(unreached)) is not None:
                client.answer(encode(response))

        def on_no_majority(late: list[int]) -> None:
            text = (
                "the change has not reached a majority of the voters, because these did not "
                f"store it in time: {self._voters.names(late)}. It can still take effect; repeat "
                "it when they are available"
            )
            client.answer(unknown_frame(request, text, QUORUM_NOT_MET))

        needs = _Needs.REACHABLE_AND_VOTERS if needs_majority else _Needs.REACHABLE
        update, waiting = TablesUpdate(0, tables, users), dict.fromkeys(self._shared.peer_ids)
        change = _Change(update, needs, _State.STORING, waiting, on_confirmed, on_no_majority)
        self._begin(client, change)
        self._shared.when_durable.then(partial(self._on_durable, change))

    def replicate_settings(
        self,
        client: ClientChannel,
        tables: list[TableSettings],
        limits: list[AclRegister],
        conclude: Callable[[list[TableSettings], list[int]], None],
    ) -> None:
        """Like ``replicate``, for a change that may lose to a concurrent one on another node.

        ``conclude`` ends the request. It receives the competing settings that members had when the
        change reached them, and the members that did not confirm.
        """
        rivals: list[TableSettings] = []
        end = partial(conclude, rivals)
        update, waiting = TablesUpdate(0, tables, limits), dict.fromkeys(self._shared.peer_ids)
        change = _Change(update, _Needs.REACHABLE, _State.STORING, waiting, end, end, rivals=rivals)
        self._begin(client, change)
        self._shared.when_durable.then(partial(self._on_durable, change))

    def replicate_revocation(
        self,
        client: ClientChannel,
        request: int,
        users: list[AclRegister],
        respond: Callable[[list[int]], Message],
    ) -> None:
        """Like ``replicate``, but the outcome is unknown without a majority in each region."""

        def on_confirmed(unreached: list[int]) -> None:
            client.answer(encode(respond(unreached)))

        def on_no_majority(late: list[int]) -> None:
            members = self._shared.ring.topology.members
            names = ", ".join(member.name for member in members if member.id in late)
            text = (
                "the access is revoked on the reachable nodes, but a failover or a lost disk could "
                f"bring it back, because these nodes did not store the change in time: {names}. "
                "Repeat the change when they are available, or after a failover"
            )
            client.answer(unknown_frame(request, text, QUORUM_NOT_MET))

        needs = _Needs.REACHABLE_AND_REGIONS
        update, waiting = TablesUpdate(0, [], users), dict.fromkeys(self._shared.peer_ids)
        change = _Change(update, needs, _State.STORING, waiting, on_confirmed, on_no_majority)
        self._begin(client, change)
        self._shared.when_durable.then(partial(self._on_durable, change))

    def ask_voters(
        self,
        client: ClientChannel,
        request: int,
        wanted: tuple[list[str], list[bytes]],
        handle: Callable[[], None],
        outcome: str,
    ) -> None:
        """Learn what a majority of the voters knows of some names and ids, then handle a request.

        ``handle`` may raise ``Refused``, and so may this method. ``outcome`` says in the error
        what is impossible without the voters.
        """
        retry = partial(self.ask_voters, client, request, wanted, handle, outcome)
        if not self.has_voters(client, request, outcome, retry):
            return
        if self._voters.are_majority(()):
            handle()
            return

        def resume(_: list[int]) -> None:
            self.resume(client, request, handle)

        def refuse(silent: list[int]) -> None:
            end_request(client)
            client.refuse(request, self._voters.refusal(outcome, silent))

        query, waiting = TablesUpdate(0, [], wanted=wanted), dict.fromkeys(self._voters.others)
        self._begin(client, _Change(query, _Needs.VOTERS, _State.STORED, waiting, resume, refuse))

    def claim_name(
        self, client: ClientChannel, request: int, vote: NameVote, handle: Callable[[], None]
    ) -> None:
        """Collect votes until a name is decided, and then call ``handle``, which may refuse."""
        if vote.is_decided:
            handle()
            return
        claim = vote.claim

        def resume(_: list[int]) -> None:
            self.resume(client, request, handle)

        def give_up(silent: list[int]) -> None:
            text = (
                f"a majority of the voters has not agreed to create table {claim.name}, because "
                f"these did not respond in time: {self._voters.names(silent)}. The creation can "
                "still take effect; repeat it when they are available"
            )
            client.answer(unknown_frame(request, text, QUORUM_NOT_MET))

        query = TablesUpdate(0, [], wanted=([claim.name], [claim.id]), claim=claim)
        waiting = dict.fromkeys(self._voters.others)
        change = _Change(query, _Needs.VOTERS, _State.STORED, waiting, resume, give_up, vote=vote)
        self._begin(client, change)

    def has_voters(
        self, client: ClientChannel, request: int, outcome: str, retry: Callable[[], None]
    ) -> bool:
        """Return whether a request that needs a majority of the voters can go ahead now.

        If not, ``retry`` is called after a short wait, or the request is refused with ``outcome``.
        """

        def after_wait() -> None:
            if not self._voters.are_reachable:
                raise self._voters.refusal(outcome)
            retry()

        if self._shared.confirmation.is_syncing:
            # This node may have been down when a table was created, or lost it in a power loss.
            self.postpone(client, request, retry)
            return False
        if self._voters.are_reachable:
            return True
        begin_request(client)
        resume = partial(self.resume, client, request, after_wait)
        self._shared.timers.at(self._shared.env.now + PEER_WAIT.us, resume)
        return False

    def postpone(self, client: ClientChannel, request: int, handle: Callable[[], None]) -> None:
        """Handle a request again once this node has fetched the tables after its start."""
        begin_request(client)
        self._shared.confirmation.after_sync(partial(self.resume, client, request, handle))

    def resume(self, client: ClientChannel, request: int, handle: Callable[[], None]) -> None:
        """Handle an open request again, now that this node knows more tables."""
        end_request(client)
        if client.closed:
            return
        try:
            handle()
        except Refused as error:
            client.refuse(request, error)
        except Exception as error:
            text = contain(self._shared, "a request that had waited for tables", error)
            client.send(failure_frame(request, text, may_have_written=True))

    def on_open(self, member: int) -> None:
        """Send a newly connected member the changes that the member has not confirmed yet."""
        for change in self.open:
            if member in change.waiting:
                self._send(member, change)

    def on_lost(self) -> None:
        """Finish the changes that were waiting only for members that are now unreachable."""
        for change in list(self.open):
            self._finish_if_ready(change)

    def _begin(self, client: ClientChannel, change: _Change) -> None:
        shared = self._shared
        self.open[change] = None
        begin_request(client)
        self._send_round(change, shared.env.now + shared.config.request_timeout_ms * 1000)

    def _send_round(self, change: _Change, deadline: int) -> None:
        for member in change.waiting:
            self._send(member, change)
        end = self._shared.env.now + QUERY_TIMEOUT.us
        self._shared.timers.at(end, partial(self._on_round_end, change, deadline))

    def _send(self, member: int, change: _Change) -> None:
        """Ask a member to merge a change. If it is not connected, ``on_open`` asks again."""
        on_result = partial(self._on_confirmation, member, change)
        # The response waits for the member's disk, which may take longer than one round.
        timeout_us = self._shared.config.request_timeout_ms * 1000
        self._shared.queries.ask(member, change.update, TablesUpdated, on_result, timeout_us)

    def _on_confirmation(
        self, member: int, change: _Change, result: TablesUpdated | NoResponse
    ) -> None:
        if isinstance(result, TablesUpdated):
            self._learn(result.rivals)
            change.rivals += result.rivals
            if change.vote is None or change.vote.count(member, result.vote):
                change.waiting.pop(member, None)
                change.confirmed.add(member)
            for table in (*change.update.tables, *result.rivals):
                self._voters.on_known_by(member, table.id)
            self._finish_if_ready(change)

    def _on_round_end(self, change: _Change, deadline: int) -> None:
        """Finish a change, unless it needs members that are only slow, as after a pause."""
        if change.state is _State.FINISHED:
            return
        has_time = self._shared.env.now + QUERY_TIMEOUT.us < deadline
        if self._lacks_majority(change) and has_time and self._can_get_majority(change):
            self._send_round(change, deadline)
        else:
            self._finish(change)

    def _lacks_majority(self, change: _Change) -> bool:
        if change.needs is not _Needs.REACHABLE_AND_REGIONS:
            return change.lacks_voters(self._voters)
        own = {self._shared.me} if change.state is _State.STORED else set()
        return bool(regions_without_majority(self._shared.ring.topology, change.confirmed | own))

    def _can_get_majority(self, change: _Change) -> bool:
        if change.needs is not _Needs.REACHABLE_AND_REGIONS:
            return self._voters.are_reachable
        expected = {self._shared.me, *change.confirmed, *filter(self._is_reachable, change.waiting)}
        return not regions_without_majority(self._shared.ring.topology, expected)

    def _on_durable(self, change: _Change) -> None:
        if change.state is _State.STORING:
            change.state = _State.STORED
            self._finish_if_ready(change)

    def _finish_if_ready(self, change: _Change) -> None:
        if change.is_ready(self._voters, self._is_reachable):
            self._finish(change)

    def _is_reachable(self, member: int) -> bool:
        shared = self._shared
        if member in shared.env.on_demand:
            return member not in shared.members.gone
        link = shared.env.links.get(member)
        # ``link`` is None if the member has left the cluster since the change was sent.
        return link is not None and link.connected

    def _finish(self, change: _Change) -> None:
        late = [member for member in change.waiting if self._shared.ring.member(member) is not None]
        lacks_majority = self._lacks_majority(change)
        if lacks_majority and change.state is _State.STORING:
            late.append(self._shared.me)
        change.state = _State.FINISHED
        del self.open[change]
        on_finished = change.on_no_majority if lacks_majority else change.on_confirmed
        on_finished(late)
